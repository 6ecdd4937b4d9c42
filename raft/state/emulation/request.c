/*
 * Encodes and decodes emulation requests: u8 operation, u8 database, u64 time, then the request ID (ROLLBACK), or u16
 * argc and each argument with a u32 length (RUN). RUN can end with u8 length, user name, u32 total
 * quota, u32 user quota.
 */
#include <string.h>

#include "raft/state/bytes.h"
#include "raft/state/emulation/emulation.h"

/* Upper bound on timestamps, so that adding a TTL cannot overflow. */
#define TIME_MAX (UINT64_C(1) << 53)

void kw_emulation_request_write(struct kw_str *out, const struct kw_emulation_request *request) {
    kw_str_append_number(out, 1, request->op);
    kw_str_append_number(out, 1, request->db);
    kw_str_append_number(out, 8, request->now_ms);
    if (request->op == KW_EMULATION_ROLLBACK) kw_str_append(out, request->id, sizeof(request->id));
    if (request->op != KW_EMULATION_RUN) return;
    kw_str_append_number(out, 2, request->argc);
    for (unsigned i = 0; i < request->argc; i++) {
        kw_str_append_number(out, 4, request->argv[i].len);
        kw_str_append(out, request->argv[i].data, request->argv[i].len);
    }
    if (request->user.len == 0) return;
    kw_str_append_number(out, 1, request->user.len);
    kw_str_append(out, request->user.data, request->user.len);
    kw_str_append_number(out, 4, request->quota.total_bytes);
    kw_str_append_number(out, 4, request->quota.user_bytes);
}

static void read_quota(struct kw_emulation_request *request, struct kw_reader *reader) {
    size_t len = (size_t)kw_reader_number(reader, 1);
    request->user = (struct kw_arg){(const char *)kw_reader_take(reader, len), len};
    request->quota.total_bytes = kw_reader_number(reader, 4);
    request->quota.user_bytes = kw_reader_number(reader, 4);
    if (len == 0) reader->bad = true;
}

static void read_args(struct kw_emulation_request *request, struct kw_reader *reader) {
    request->argc = (unsigned)kw_reader_number(reader, 2);
    if (request->argc == 0 || request->argc > KW_EMULATION_ARGS_MAX) reader->bad = true;
    for (unsigned i = 0; i < request->argc && !reader->bad; i++) {
        size_t len = (size_t)kw_reader_number(reader, 4);
        request->argv[i] = (struct kw_arg){(const char *)kw_reader_take(reader, len), len};
    }
    if (!reader->bad && kw_reader_left(reader) > 0) read_quota(request, reader);
}

bool kw_emulation_request_read(struct kw_emulation_request *request, const void *bytes, size_t len) {
    struct kw_reader reader = {bytes, (const unsigned char *)bytes + len, len > KW_EMULATION_BYTES_MAX};
    request->op = (enum kw_emulation_op)kw_reader_number(&reader, 1);
    request->db = (unsigned)kw_reader_number(&reader, 1);
    request->now_ms = kw_reader_number(&reader, 8);
    request->argc = 0;
    request->user = (struct kw_arg){0};
    request->quota = (struct kw_emulation_usage){0};
    memset(request->id, 0, sizeof(request->id));
    if (request->op < KW_EMULATION_RUN || request->op > KW_EMULATION_TICK) return false;
    if (request->op == KW_EMULATION_RUN) read_args(request, &reader);
    if (request->op == KW_EMULATION_ROLLBACK) {
        const unsigned char *id = kw_reader_take(&reader, sizeof(request->id));
        if (id) memcpy(request->id, id, sizeof(request->id));
    }
    return !reader.bad && kw_reader_left(&reader) == 0 && request->db < KW_EMULATION_DATABASES && request->now_ms > 0 &&
           request->now_ms < TIME_MAX;
}
