/*
 * Fuzzes what a metadata node sends to a client: pushes (including maps and diffs), member lists, redirects and RESP2
 * conversion. Each value and its prefixes are copied to exactly sized buffers. Parsed fields must point into the value,
 * the node list must stay bounded and keep the configured nodes, and RESP2 conversion must be idempotent.
 */
#include <stdint.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/log.h"
#include "base/resp/reply_scanner.h"
#include "base/resp/resp.h"
#include "meta/client/meta_frame.h"
#include "meta/client/meta_nodes.h"
#include "meta/state/map_internal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { INPUT_MAX = 64 * 1024, PREFIX_MAX = 64, CONFIGURED = 2 };

struct value {
    const char *data;
    size_t len;
};

static void assert_within(const struct value *value, const char *data, size_t len) {
    if (len == 0) return;
    KW_ASSERT(data >= value->data && len <= value->len && (size_t)(data - value->data) <= value->len - len);
}

/* ---- pushes */

static void update_map(struct kw_map **map, const struct kw_meta_push *push) {
    struct kw_map *next = NULL;
    int err = push->kind == KW_META_PUSH_MAP ? kw_map_codec_decode(&next, push->bytes.data, push->bytes.len)
              : *map                         ? kw_map_codec_patch(&next, *map, push->bytes.data, push->bytes.len)
                                             : KW_EINVALID;
    if (err) return;
    KW_ASSERT(next && kw_map_valid(next));
    kw_map_unref(*map);
    *map = next;
}

static void read_push(const struct value *value, struct kw_map **map, struct kw_meta_nodes *nodes) {
    struct kw_meta_push push;
    int err = kw_meta_frame_parse_push(&push, value->data, value->len);
    KW_ASSERT(err == 0 || err == KW_EPROTOCOL);
    if (err) return;
    assert_within(value, push.bytes.data, push.bytes.len);
    assert_within(value, push.leader.data, push.leader.len);
    if (push.kind == KW_META_PUSH_ALIVE) {
        kw_meta_nodes_learn(nodes, push.leader);
    } else if (push.kind == KW_META_PUSH_MAP || push.kind == KW_META_PUSH_DIFF) {
        update_map(map, &push);
    }
}

/* ---- replies */

static void on_member(void *ctx, const char *address, size_t len) {
    assert_within(ctx, address, len);
}

static void read_members(struct value *value, struct kw_meta_nodes *nodes) {
    struct kw_meta_node *from = nodes->list[nodes->count - 1];
    kw_meta_frame_each_member(value->data, value->len, on_member, value);
    kw_meta_nodes_set_members(from, value->data, value->len);
    KW_ASSERT(kw_meta_nodes_learn(nodes, kw_arg_of(from->address)) == from); /* it is never removed */
}

static void read_error(const struct value *value, struct kw_meta_nodes *nodes) {
    struct kw_arg address = {0};
    if (!kw_meta_frame_is_notleader(value->data, value->len, &address)) return;
    struct kw_arg text = kw_meta_frame_error_text(value->data, value->len);
    assert_within(value, text.data, text.len);
    KW_ASSERT(kw_meta_frame_rejection(value->data, value->len) == KW_ENOTLEADER);
    KW_ASSERT(kw_resp_is_error(value->data, value->len, "NOTLEADER"));
    KW_ASSERT(!kw_resp_is_error(value->data, value->len, "NOLEADER"));
    assert_within(value, address.data, address.len);
    kw_meta_nodes_learn(nodes, address);
}

static void check_resp2_conversion(const struct value *value, bool complete) {
    struct kw_str once = {0}, twice = {0};
    struct kw_reply_scanner scan = {0};
    size_t used = 0;
    int err = kw_meta_frame_to_resp2(&once, value->data, value->len);
    KW_ASSERT(err == 0 || err == KW_EPROTOCOL);
    if (err == 0 && complete && once.len > 0) {
        KW_ASSERT(kw_reply_scanner_feed(&scan, once.data, once.len, &used) == KW_REPLY_DONE && used == once.len);
        KW_ASSERT(memchr("+-:$*", once.data[0], 5));
        KW_ASSERT(kw_meta_frame_to_resp2(&twice, once.data, once.len) == 0);
        KW_ASSERT(twice.len == once.len && memcmp(once.data, twice.data, once.len) == 0);
    }
    kw_str_deinit(&once);
    kw_str_deinit(&twice);
}

/* ---- node list */

static void assert_nodes_valid(struct kw_meta_nodes *nodes) {
    KW_ASSERT(nodes->count >= CONFIGURED && nodes->count <= KW_META_NODES_MAX);
    for (unsigned i = 0; i < nodes->count; i++) {
        KW_ASSERT(nodes->list[i]->configured == (i < CONFIGURED));
        KW_ASSERT(kw_meta_nodes_learn(nodes, kw_arg_of(nodes->list[i]->address)) == nodes->list[i]);
    }
}

static void read_value(const char *bytes, size_t len, bool complete, struct kw_map **map, struct kw_meta_nodes *nodes) {
    char *exact = kw_malloc(len);
    struct value value = {exact, len};
    memcpy(exact, bytes, len);
    read_push(&value, map, nodes);
    read_members(&value, nodes);
    read_error(&value, nodes);
    check_resp2_conversion(&value, complete);
    kw_free(exact);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    const char *bytes = (const char *)data;
    struct kw_meta_nodes nodes = {0};
    struct kw_map *map = NULL;
    static bool quiet;
    if (!quiet) quiet = kw_log_open("/dev/null", KW_LOG_WARNING) == 0;
    if (size > INPUT_MAX) return 0;
    KW_ASSERT(kw_meta_nodes_init(&nodes, "10.0.0.1:7380, [::1]:7381", &(struct kw_meta_nodes_options){0}) == 0);
    for (size_t at = 0, used = 0; at < size; at += used) {
        struct kw_reply_scanner scan = {0};
        bool complete = kw_reply_scanner_feed(&scan, bytes + at, size - at, &used) == KW_REPLY_DONE;
        if (!complete) used = size - at;
        for (size_t len = 1; len < used && len < PREFIX_MAX; len++) read_value(bytes + at, len, false, &map, &nodes);
        read_value(bytes + at, used, complete, &map, &nodes);
        assert_nodes_valid(&nodes);
    }
    kw_map_unref(map);
    kw_meta_nodes_deinit(&nodes);
    return 0;
}
