/*
 * What the nodes of a shard tell each other about seals and blocking pops. Fields are as in base/seal_wire.h.
 *
 * A primary's message travels as the argument of a PING, like a mark. It has a magic text, the fields below, and the
 * hashes of any number of keys.
 */
#pragma once

#include "base/hash.h"
#include "base/seal_wire.h"
#include "module/lib/text.h"

#define KW_SEAL_STREAM_MAGIC "KWS1"

enum kw_streamed_kind {
    KW_STREAMED_SEAL,     /* its keys are settled: every pop from them so far is followed by its link's seal */
    KW_STREAMED_WAITER,   /* the link's open batch is a blocking pop from these keys, and has taken nothing so far */
    KW_STREAMED_UNSERVED, /* that link has closed, and has taken nothing */
    KW_STREAMED_LOST,     /* it has closed, and may have taken an element */
    KW_STREAMED_SETTLED,  /* all keys are settled */
    KW_STREAMED_KINDS,
};

struct kw_streamed {
    enum kw_streamed_kind kind;
    uint64_t epoch;
    uint64_t link, mark;     /* 0 for KW_STREAMED_SETTLED */
    uint64_t worker, number; /* of a seal */
    const char *keys;        /* borrowed; their hashes, which kw_seal_wire_get() reads */
    size_t key_count;
};

enum {
    KW_STREAMED_KIND,
    KW_STREAMED_EPOCH,
    KW_STREAMED_LINK,
    KW_STREAMED_MARK,
    KW_STREAMED_WORKER,
    KW_STREAMED_NUMBER,
    KW_STREAMED_FIELDS,
};

enum {
    KW_SEAL_STREAM_MAGIC_LEN = sizeof(KW_SEAL_STREAM_MAGIC) - 1,
    KW_SEAL_STREAM_HEAD_LEN = KW_SEAL_STREAM_MAGIC_LEN + KW_STREAMED_FIELDS * sizeof(uint64_t),
};

static inline uint64_t kw_seal_stream_hash_key(struct kw_text key) {
    return kw_fnv1a64_bytes(KW_FNV1A64_INIT, key.data, key.len);
}

static inline size_t kw_seal_stream_len(const struct kw_streamed *message) {
    return KW_SEAL_STREAM_HEAD_LEN + message->key_count * sizeof(uint64_t);
}

/* `text` must have room for kw_seal_stream_len() bytes. */
static inline void kw_seal_stream_print(const struct kw_streamed *message, char *text) {
    char *fields = mempcpy(text, KW_SEAL_STREAM_MAGIC, KW_SEAL_STREAM_MAGIC_LEN);
    kw_seal_wire_put(fields, KW_STREAMED_KIND, message->kind);
    kw_seal_wire_put(fields, KW_STREAMED_EPOCH, message->epoch);
    kw_seal_wire_put(fields, KW_STREAMED_LINK, message->link);
    kw_seal_wire_put(fields, KW_STREAMED_MARK, message->mark);
    kw_seal_wire_put(fields, KW_STREAMED_WORKER, message->worker);
    kw_seal_wire_put(fields, KW_STREAMED_NUMBER, message->number);
    if (message->key_count > 0)
        memcpy(text + KW_SEAL_STREAM_HEAD_LEN, message->keys, message->key_count * sizeof(uint64_t));
}

/* Returns false if the text is no such message. */
static inline bool kw_seal_stream_parse(struct kw_text text, struct kw_streamed *message) {
    if (text.len < KW_SEAL_STREAM_HEAD_LEN || !kw_text_skip(&text, KW_SEAL_STREAM_MAGIC)) return false;
    uint64_t kind = kw_seal_wire_get(text.data, KW_STREAMED_KIND);
    if (text.len % sizeof(uint64_t) != 0 || kind >= KW_STREAMED_KINDS) return false;
    *message = (struct kw_streamed){.kind = (enum kw_streamed_kind)kind,
                                    .epoch = kw_seal_wire_get(text.data, KW_STREAMED_EPOCH),
                                    .link = kw_seal_wire_get(text.data, KW_STREAMED_LINK),
                                    .mark = kw_seal_wire_get(text.data, KW_STREAMED_MARK),
                                    .worker = kw_seal_wire_get(text.data, KW_STREAMED_WORKER),
                                    .number = kw_seal_wire_get(text.data, KW_STREAMED_NUMBER),
                                    .keys = text.data + KW_STREAMED_FIELDS * sizeof(uint64_t),
                                    .key_count = text.len / sizeof(uint64_t) - KW_STREAMED_FIELDS};
    return true;
}

/* The type of the message on the cluster bus that carries a replica's report. It follows those of the lease. */
enum { KW_SEAL_REPORT_MESSAGE = 187, KW_SEAL_REPORT_LEN = KW_REPORT_FIELDS * sizeof(uint64_t) };
