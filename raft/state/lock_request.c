/*
 * Encodes and validates the value of a LOCK record: the numeric fields (numbers.h), u8 name count, u8 end count, u8
 * owner length, owner; per name, u16 length and name; per end, u8 session, u64 ID, u64 version.
 */
#include <string.h>

#include "base/base.h"
#include "raft/state/lock_internal.h"
#include "raft/state/numbers.h"

#define AT(member) offsetof(struct kw_lock_request, member)
static const struct kw_numbers layout = {10,
                                         {AT(op), AT(kind), AT(limit), AT(ttl_ms), AT(wait_ms), AT(session),
                                          AT(queue_max), AT(release_all), AT(attempt), AT(user)}};
#undef AT

void kw_lock_request_write(struct kw_str *out, const struct kw_lock_request *request) {
    kw_numbers_write(out, &layout, request);
    kw_str_append_number(out, 1, request->name_count);
    kw_str_append_number(out, 1, request->end_count);
    kw_str_append_number(out, 1, request->owner.len);
    if (request->owner.len) kw_str_append(out, request->owner.data, request->owner.len);
    for (unsigned i = 0; i < request->name_count; i++) {
        kw_str_append_number(out, 2, request->names[i].len);
        kw_str_append(out, request->names[i].data, request->names[i].len);
    }
    for (unsigned i = 0; i < request->end_count; i++) {
        kw_str_append_number(out, 1, request->ends[i].session);
        kw_str_append_number(out, 8, request->ends[i].id);
        kw_str_append_number(out, 8, request->ends[i].version);
    }
}

static void read_text(struct kw_reader *reader, struct kw_arg *text, size_t len) {
    *text = (struct kw_arg){(const char *)kw_reader_take(reader, len), len};
}

static void read_lists(struct kw_reader *reader, struct kw_lock_request *request) {
    request->name_count = (unsigned)kw_reader_number(reader, 1);
    request->end_count = (unsigned)kw_reader_number(reader, 1);
    read_text(reader, &request->owner, (size_t)kw_reader_number(reader, 1));
    if (request->name_count > KW_LOCK_NAMES_MAX || request->end_count > KW_LOCK_ENDS_MAX) reader->bad = true;
    for (unsigned i = 0; i < request->name_count && !reader->bad; i++) {
        read_text(reader, &request->names[i], (size_t)kw_reader_number(reader, 2));
    }
    for (unsigned i = 0; i < request->end_count && !reader->bad; i++) {
        uint64_t session = kw_reader_number(reader, 1);
        request->ends[i].session = session == 1;
        request->ends[i].id = kw_reader_number(reader, 8);
        request->ends[i].version = kw_reader_number(reader, 8);
        if (session > 1) reader->bad = true;
    }
}

/* The fields that each operation takes. */
static const struct {
    unsigned char names, owner, ends, session, ttl; /* 0: forbidden, 1: required, 2: optional */
} needs[] = {
    [KW_LOCK_ACQUIRE] = {1, 1, 0, 2, 2}, [KW_LOCK_RENEW] = {1, 1, 0, 0, 2},    [KW_LOCK_RELEASE] = {1, 1, 0, 0, 0},
    [KW_LOCK_CANCEL] = {1, 1, 0, 0, 0},  [KW_LOCK_FORCE] = {1, 0, 0, 0, 0},    [KW_LOCK_END] = {0, 0, 1, 0, 0},
    [KW_SESSION_OPEN] = {0, 0, 0, 0, 1}, [KW_SESSION_KEEP] = {0, 0, 0, 1, 2},  [KW_SESSION_CLOSE] = {0, 0, 0, 1, 0},
    [KW_LOCK_CHECK] = {1, 1, 0, 0, 0},   [KW_LOCK_WITHDRAW] = {0, 0, 1, 0, 0},
};

static bool meets_rule(unsigned need, uint64_t value) {
    return need == 2 || (value != 0) == need;
}

static bool names_are_valid(const struct kw_lock_request *request) {
    for (unsigned i = 0; i < request->name_count; i++) {
        const struct kw_arg *name = &request->names[i];
        if (name->len == 0 || name->len > KW_LOCK_NAME_MAX) return false;
        for (unsigned j = 0; j < i; j++) {
            if (kw_bytes_equal(name, request->names[j].data, request->names[j].len)) return false;
        }
    }
    return true;
}

static bool is_valid(const struct kw_lock_request *request) {
    if (request->op == 0 || request->op >= KW_ARRAY_LEN(needs)) return false;
    bool limited = request->kind == KW_LOCK_COUNTING;
    return meets_rule(needs[request->op].names, request->name_count) &&
           meets_rule(needs[request->op].owner, request->owner.len) && request->owner.len <= KW_LOCK_OWNER_MAX &&
           meets_rule(needs[request->op].ends, request->end_count) &&
           meets_rule(needs[request->op].session, request->session) &&
           meets_rule(needs[request->op].ttl, request->ttl_ms) && request->kind <= KW_LOCK_COUNTING &&
           limited == (request->limit > 0) && request->release_all <= 1 && names_are_valid(request);
}

bool kw_lock_request_read(struct kw_lock_request *request, const void *bytes, size_t len) {
    struct kw_reader reader = kw_reader_of(bytes, len);
    kw_numbers_read(&reader, &layout, request);
    read_lists(&reader, request);
    return !reader.bad && kw_reader_left(&reader) == 0 && is_valid(request);
}
