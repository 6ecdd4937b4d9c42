/*
 * Fuzzes the parsing of replies that the proxy interprets instead of forwarding. Any complete RESP2 reply must parse to
 * the same tree whether or not it is fragmented. The first byte seeds the fragment sizes.
 */
#include <stdint.h>
#include <string.h>

#include <hiredis/hiredis.h>

#include "base/base.h"
#include "base/outq.h"
#include "base/resp/reply_scanner.h"
#include "base/str.h"
#include "proxy/session/gather.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static struct redisReply *parse(struct kw_pool *pool, const char *bytes, size_t len, size_t piece_max, uint32_t seed) {
    struct kw_outq queue = {0};
    for (size_t at = 0; at < len;) {
        seed = seed * 1664525 + 1013904223;
        size_t piece = 1 + (seed >> 8) % piece_max;
        if (piece > len - at) piece = len - at;
        struct kw_chunk *chunk = kw_chunk_new_try(pool, piece);
        KW_ASSERT(chunk);
        memcpy(chunk->data, bytes + at, piece);
        chunk->len = piece;
        KW_ASSERT(kw_outq_ref_try(&queue, pool, chunk, 0, piece) == 0);
        kw_chunk_unref(chunk);
        at += piece;
    }
    struct redisReply *reply = kw_gather_parse_reply(&queue);
    kw_outq_clear(&queue, pool);
    return reply;
}

/* Serializes the tree, reading every byte that it references. */
static void print(const struct redisReply *reply, struct kw_str *out) {
    kw_str_printf(out, "%d %lld %zu ", reply->type, reply->type == REDIS_REPLY_INTEGER ? reply->integer : 0,
                  kw_redis_reply_len(reply));
    if (reply->type == REDIS_REPLY_STRING || reply->type == REDIS_REPLY_STATUS || reply->type == REDIS_REPLY_ERROR) {
        kw_str_append(out, reply->str, reply->len);
    }
    for (size_t i = 0; i < kw_redis_reply_len(reply); i++) {
        KW_ASSERT(kw_redis_reply_at_of(reply, i, reply->element[i]->type) == reply->element[i]);
        print(reply->element[i], out);
    }
    KW_ASSERT(!kw_redis_reply_at_of(reply, kw_redis_reply_len(reply), REDIS_REPLY_STRING));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size < 1) return 0;
    const char *bytes = (const char *)data + 1;
    struct kw_reply_scanner scan = {0};
    size_t len = 0;
    if (kw_reply_scanner_feed(&scan, bytes, size - 1, &len) != KW_REPLY_DONE) return 0;
    struct kw_pool *pool = kw_pool_new();
    struct kw_str texts[2] = {0};
    for (int i = 0; i < 2; i++) {
        struct redisReply *reply = parse(pool, bytes, len, i ? 1 + data[0] % 32U : SIZE_MAX, data[0]);
        if (!reply) continue;
        print(reply, &texts[i]);
        freeReplyObject(reply);
    }
    KW_ASSERT(texts[0].len == texts[1].len &&
              (!texts[0].len || memcmp(texts[0].data, texts[1].data, texts[0].len) == 0));
    for (int i = 0; i < 2; i++) kw_str_deinit(&texts[i]);
    kw_pool_free(pool);
    return 0;
}
