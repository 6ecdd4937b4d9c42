/*
 * The keyway-meta protocol. A connection starts with HELLO 3, so the first byte distinguishes pushes from replies.
 * Replies arrive in request order, and a ring buffer holds their tags. An incomplete reply is buffered in `partial`.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/reply_scanner.h"
#include "bench/load/load.h"
#include "bench/load_meta/link.h"

enum { RING_FIRST = 64 };

#define TAG_HELLO UINT64_MAX

struct resp {
    struct kw_reply_scanner scan;
    struct kw_str partial;
    uint64_t *tags; /* owned; a ring buffer */
    unsigned head, count, cap;
};

static void tag_push(struct resp *resp, uint64_t tag) {
    if (resp->count == resp->cap) {
        unsigned cap = resp->cap ? resp->cap * 2 : RING_FIRST;
        uint64_t *tags = kw_malloc(cap * sizeof(*tags));
        for (unsigned i = 0; i < resp->count; i++) tags[i] = resp->tags[(resp->head + i) % resp->cap];
        kw_free(resp->tags);
        resp->tags = tags;
        resp->head = 0;
        resp->cap = cap;
    }
    resp->tags[(resp->head + resp->count++) % resp->cap] = tag;
}

static uint64_t tag_pop(struct meta_link *link) {
    struct resp *resp = link->state;
    if (resp->count == 0)
        load_die("%s:%u sent an unsolicited reply", link->address->host, (unsigned)link->address->port);
    uint64_t tag = resp->tags[resp->head];
    resp->head = (resp->head + 1) % resp->cap;
    resp->count--;
    return tag;
}

static void open_resp(struct meta_link *link) {
    link->state = kw_calloc(1, sizeof(struct resp));
    const char *const argv[] = {"HELLO", "3", "AUTH", "default", link->secret};
    size_t count = link->secret[0] ? KW_ARRAY_LEN(argv) : 2;
    kw_str_resp_array(&link->out, count);
    for (size_t i = 0; i < count; i++) kw_str_resp_text(&link->out, argv[i]);
    tag_push(link->state, TAG_HELLO);
}

static void close_resp(struct meta_link *link) {
    struct resp *resp = link->state;
    kw_str_deinit(&resp->partial);
    kw_free(resp->tags);
    kw_free(resp);
}

/* Encodes LOCK ACQUIRE or LOCK RELEASE. These locks need no lease, so META_LEASE is sent as a PING. */
static void lock_resp(struct meta_link *link, enum meta_request request, const struct kw_str *key) {
    struct kw_str *out = &link->out;
    char owner[32];
    snprintf(owner, sizeof(owner), "client-%llu", (unsigned long long)link->number);
    kw_str_append_text(out, request == META_LOCK ? "*7\r\n$4\r\nLOCK\r\n$7\r\nACQUIRE\r\n"
                                                 : "*5\r\n$4\r\nLOCK\r\n$7\r\nRELEASE\r\n");
    kw_str_resp_bulk(out, key->data, key->len);
    kw_str_resp_text(out, "OWNER");
    kw_str_resp_text(out, owner);
    if (request == META_LOCK) kw_str_append_text(out, "$2\r\nPX\r\n$6\r\n600000\r\n");
}

static void request_resp(struct meta_link *link, enum meta_request request, const struct kw_str *key,
                         const struct kw_str *value, uint64_t tag) {
    struct kw_str *out = &link->out;
    tag_push(link->state, tag);
    if (request == META_LOCK || request == META_UNLOCK) {
        lock_resp(link, request, key);
    } else if (request == META_PING || request == META_LEASE) {
        kw_str_append_text(out, "*1\r\n$4\r\nPING\r\n");
    } else {
        kw_str_append_text(out, request == META_PUT ? "*5\r\n$6\r\nKEYWAY\r\n$3\r\nPUT\r\n"
                                                    : "*5\r\n$6\r\nKEYWAY\r\n$6\r\nLINEAR\r\n$3\r\nGET\r\n");
        kw_str_resp_text(out, link->table);
        kw_str_resp_bulk(out, key->data, key->len);
        if (request == META_PUT) kw_str_resp_bulk(out, value->data, value->len);
    }
}

void meta_link_command(struct meta_link *link, const char *const *argv, const size_t *lens, size_t count,
                       uint64_t tag) {
    link->pending++;
    tag_push(link->state, tag);
    kw_str_resp_array(&link->out, count);
    for (size_t i = 0; i < count; i++) kw_str_resp_bulk(&link->out, argv[i], lens ? lens[i] : strlen(argv[i]));
}

/* Dispatches a complete reply or push. */
static void dispatch(struct meta_link *link, const char *bytes, size_t len) {
    if (bytes[0] == '>') {
        if (link->callbacks->on_push) link->callbacks->on_push(link, bytes, len);
        return;
    }
    struct meta_link_reply reply = {
        .tag = tag_pop(link), .failed = bytes[0] == '-', .missing = bytes[0] == '_', .text = bytes + 1, .len = len - 3};
    if (reply.tag == TAG_HELLO) {
        if (reply.failed) load_die("%.*s", (int)reply.len, reply.text);
        return;
    }
    link->pending--;
    link->callbacks->on_reply(link, &reply);
}

static void feed_resp(struct meta_link *link, const char *bytes, size_t len) {
    struct resp *resp = link->state;
    while (len > 0 && !link->dead) {
        size_t used = 0;
        enum kw_reply_result result = kw_reply_scanner_feed(&resp->scan, bytes, len, &used);
        if (result == KW_REPLY_ERROR) {
            load_die("%s:%u sent invalid RESP", link->address->host, (unsigned)link->address->port);
        }
        if (result == KW_REPLY_MORE) {
            kw_str_append(&resp->partial, bytes, used);
            return;
        }
        if (resp->partial.len > 0) {
            kw_str_append(&resp->partial, bytes, used);
            dispatch(link, resp->partial.data, resp->partial.len);
            kw_str_clear(&resp->partial);
        } else {
            dispatch(link, bytes, used);
        }
        bytes += used;
        len -= used;
    }
}

const struct meta_protocol meta_protocol_resp = {"keyway", open_resp, close_resp, request_resp, feed_resp};
