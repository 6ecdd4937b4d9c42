/*
 * u8 operation, u8 database, u64 time; TAKE_BACK: the request's id; RUN: u16 words, each with u32 bytes before it.
 * From format level 6, RUN can end with u8 length, user name, u32 total quota, u32 user quota.
 */
#include <string.h>

#include "raft/state/bytes.h"
#include "raft/state/emulation/emulation.h"

/* Nothing can be later: times are added to it. */
#define TIME_MAX (UINT64_C(1) << 53)

void kw_recipe_request_write(struct kw_str *out, const struct kw_recipe_request *request) {
    kw_str_append_number(out, 1, request->op);
    kw_str_append_number(out, 1, request->db);
    kw_str_append_number(out, 8, request->now_ms);
    if (request->op == KW_RECIPE_TAKE_BACK) kw_str_append(out, request->id, sizeof(request->id));
    if (request->op != KW_RECIPE_RUN) return;
    kw_str_append_number(out, 2, request->count);
    for (unsigned i = 0; i < request->count; i++) {
        kw_str_append_number(out, 4, request->words[i].len);
        kw_str_append(out, request->words[i].data, request->words[i].len);
    }
    if (request->user.len == 0) return;
    kw_str_append_number(out, 1, request->user.len);
    kw_str_append(out, request->user.data, request->user.len);
    kw_str_append_number(out, 4, request->quota.total_bytes);
    kw_str_append_number(out, 4, request->quota.user_bytes);
}

static void read_quota(struct kw_recipe_request *request, struct kw_reader *reader) {
    size_t len = (size_t)kw_reader_number(reader, 1);
    request->user = (struct kw_arg){(const char *)kw_reader_take(reader, len), len};
    request->quota.total_bytes = kw_reader_number(reader, 4);
    request->quota.user_bytes = kw_reader_number(reader, 4);
    if (len == 0) reader->bad = true;
}

static void read_words(struct kw_recipe_request *request, struct kw_reader *reader) {
    request->count = (unsigned)kw_reader_number(reader, 2);
    if (request->count == 0 || request->count > KW_RECIPE_WORDS_MAX) reader->bad = true;
    for (unsigned i = 0; i < request->count && !reader->bad; i++) {
        size_t len = (size_t)kw_reader_number(reader, 4);
        request->words[i] = (struct kw_arg){(const char *)kw_reader_take(reader, len), len};
    }
    if (!reader->bad && kw_reader_left(reader) > 0) read_quota(request, reader);
}

bool kw_recipe_request_read(struct kw_recipe_request *request, const void *bytes, size_t len) {
    struct kw_reader reader = {bytes, (const unsigned char *)bytes + len, len > KW_RECIPE_BYTES_MAX};
    request->op = (enum kw_recipe_op)kw_reader_number(&reader, 1);
    request->db = (unsigned)kw_reader_number(&reader, 1);
    request->now_ms = kw_reader_number(&reader, 8);
    request->count = 0;
    request->user = (struct kw_arg){0};
    request->quota = (struct kw_recipe_usage){0};
    memset(request->id, 0, sizeof(request->id));
    if (request->op < KW_RECIPE_RUN || request->op > KW_RECIPE_TICK) return false;
    if (request->op == KW_RECIPE_RUN) read_words(request, &reader);
    if (request->op == KW_RECIPE_TAKE_BACK) {
        const unsigned char *id = kw_reader_take(&reader, sizeof(request->id));
        if (id) memcpy(request->id, id, sizeof(request->id));
    }
    return !reader.bad && kw_reader_left(&reader) == 0 && request->db < KW_RECIPE_DATABASES && request->now_ms > 0 &&
           request->now_ms < TIME_MAX;
}
