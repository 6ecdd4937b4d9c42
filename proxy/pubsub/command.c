/*
 * SUBSCRIBE and related commands. PUBSUB asks every node for its subscriptions, and counts the clients of this proxy in
 * place of its own subscriptions.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/table.h"
#include "lua/rewrite/events.h"
#include "proxy/core/server.h"
#include "proxy/core/stats.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/handlers.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/group.h"
#include "proxy/session/session.h"

static void subscribe(struct kw_command_call *call, enum kw_topic_kind kind) {
    kw_stats_command(&call->session->worker->stats, call->cmd, 0, false);
    if (kind != KW_TOPIC_SHARD) kw_lock_subscribed(call->session->worker, call->argv + 1, call->argc - 1);
    kw_pubsub_subscribe(call->session, kind, call->argv + 1, call->argc - 1);
}

static void unsubscribe(struct kw_command_call *call, enum kw_topic_kind kind) {
    kw_pubsub_unsubscribe(call->session, kind, call->argv + 1, call->argc - 1, call->out);
}

void kw_cmd_subscribe(struct kw_command_call *call) {
    subscribe(call, KW_TOPIC_CHANNEL);
}

void kw_cmd_psubscribe(struct kw_command_call *call) {
    subscribe(call, KW_TOPIC_PATTERN);
}

void kw_cmd_ssubscribe(struct kw_command_call *call) {
    subscribe(call, KW_TOPIC_SHARD);
}

void kw_cmd_unsubscribe(struct kw_command_call *call) {
    unsubscribe(call, KW_TOPIC_CHANNEL);
}

void kw_cmd_punsubscribe(struct kw_command_call *call) {
    unsubscribe(call, KW_TOPIC_PATTERN);
}

void kw_cmd_sunsubscribe(struct kw_command_call *call) {
    unsubscribe(call, KW_TOPIC_SHARD);
}

/* ---- PUBSUB */

/* The arguments, kept until the nodes have replied. */
struct asked {
    enum kw_topic_kind kind;
    struct kw_arg *names; /* own, with their bytes */
    size_t count;
};

static void asked_free(void *context) {
    struct asked *asked = context;
    for (size_t i = 0; i < asked->count; i++) kw_free((void *)asked->names[i].data);
    kw_free(asked->names);
    kw_free(asked);
}

/* A reply as contiguous text. Own. */
static char *flat_reply(const struct kw_request *part, size_t *len) {
    char *text = kw_malloc(part->reply.bytes + 1);
    *len = kw_outq_peek(&part->reply, text, part->reply.bytes);
    text[*len] = '\0';
    return text;
}

/*
 * Reads the number in the header at *at ("*3", "$5", ":1"), and moves *at behind it. -1 when there is no complete line.
 */
static long long take_number(const char **at, const char *end) {
    const char *lf = memchr(*at, '\n', (size_t)(end - *at));
    if (!lf) return -1;
    long long value = kw_signed_digits(*at + 1, lf);
    *at = lf + 1;
    return value;
}

struct name {
    struct kw_table_node node;
    char bytes[];
};

/*
 * Adds the names from one node's reply. Leaves out duplicates, and names to which only Keyway itself is still
 * subscribed.
 */
static void add_names(struct kw_table *names, struct kw_receivers *receivers, enum kw_topic_kind kind, const char *text,
                      size_t len) {
    const char *at = text, *end = text + len;
    long long count = take_number(&at, end);
    for (long long i = 0; i < count; i++) {
        long long size = take_number(&at, end);
        if (size < 0 || end - at < size + 2) return;
        bool internal = (size_t)size == strlen(KW_EVENTS_CHANNEL) && memcmp(at, KW_EVENTS_CHANNEL, (size_t)size) == 0;
        if (!internal && !kw_table_find(names, at, (size_t)size) &&
            kw_receivers_may_show(receivers, kind, at, (size_t)size)) {
            struct name *name = kw_calloc(1, sizeof(*name) + (size_t)size + 1);
            memcpy(name->bytes, at, (size_t)size);
            kw_table_add(names, &name->node, name->bytes, (size_t)size);
        }
        at += size + 2;
    }
}

static bool merge_channels(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    const struct asked *asked = group->context;
    struct kw_table names = {0};
    for (uint32_t i = 0; i < group->part_count; i++) {
        size_t len;
        char *text = flat_reply(group->parts[i], &len);
        add_names(&names, worker->server->receivers, asked->kind, text, len);
        kw_free(text);
    }
    struct kw_str out = {0};
    kw_str_resp_array(&out, names.count);
    struct kw_table_node *node = kw_table_next(&names, NULL);
    while (node) {
        struct kw_table_node *next = kw_table_next(&names, node);
        kw_str_resp_bulk(&out, node->key, node->len);
        kw_free(KW_CONTAINER_OF(node, struct name, node));
        node = next;
    }
    kw_table_deinit(&names);
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&out);
    return true;
}

/* Adds up the counts of all nodes. Each reply is "name count name count ...". */
static bool merge_numsub(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    const struct asked *asked = group->context;
    long long *counts = kw_calloc(asked->count + 1, sizeof(*counts));
    for (uint32_t i = 0; i < group->part_count; i++) {
        size_t len;
        char *text = flat_reply(group->parts[i], &len);
        const char *at = text, *end = text + len;
        long long elements = take_number(&at, end);
        for (size_t k = 0; k < asked->count && (long long)k * 2 + 1 < elements; k++) {
            long long size = take_number(&at, end);
            if (size < 0 || end - at < size + 2) break;
            at += size + 2;
            counts[k] += take_number(&at, end);
        }
        kw_free(text);
    }
    struct kw_str out = {0};
    kw_str_resp_array(&out, asked->count * 2);
    for (size_t k = 0; k < asked->count; k++) {
        const struct kw_arg *name = &asked->names[k];
        kw_str_resp_bulk(&out, name->data, name->len);
        kw_str_resp_int(
            &out, kw_receivers_subscribers(worker->server->receivers, asked->kind, name->data, name->len, counts[k]));
    }
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&out);
    kw_free(counts);
    return true;
}

static void ask_nodes(struct kw_command_call *call, enum kw_topic_kind kind,
                      bool (*merge)(struct kw_worker *worker, struct kw_request *parent)) {
    struct asked *asked = kw_calloc(1, sizeof(*asked));
    asked->kind = kind;
    asked->count = call->argc - 2;
    asked->names = kw_calloc(asked->count + 1, sizeof(*asked->names));
    struct kw_str frame = {0};
    kw_str_resp_array(&frame, call->argc);
    for (size_t i = 0; i < call->argc; i++) kw_str_resp_bulk(&frame, call->argv[i].data, call->argv[i].len);
    for (size_t i = 0; i < asked->count; i++) {
        const struct kw_arg *name = &call->argv[i + 2];
        asked->names[i] = (struct kw_arg){kw_strndup(name->data, name->len), name->len};
    }
    struct kw_broadcast_options options = {.merge = merge, .context = asked, .free_context = asked_free};
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

void kw_cmd_pubsub_channels(struct kw_command_call *call) {
    ask_nodes(call, KW_TOPIC_CHANNEL, merge_channels);
}

void kw_cmd_pubsub_shardchannels(struct kw_command_call *call) {
    ask_nodes(call, KW_TOPIC_SHARD, merge_channels);
}

void kw_cmd_pubsub_numsub(struct kw_command_call *call) {
    ask_nodes(call, KW_TOPIC_CHANNEL, merge_numsub);
}

void kw_cmd_pubsub_shardnumsub(struct kw_command_call *call) {
    ask_nodes(call, KW_TOPIC_SHARD, merge_numsub);
}

/*
 * Counts distinct patterns of this proxy's clients. Those of other proxies cannot be distinguished from them at the
 * nodes.
 */
void kw_cmd_pubsub_numpat(struct kw_command_call *call) {
    size_t count = kw_receivers_count(call->session->worker->server->receivers, KW_TOPIC_PATTERN);
    kw_str_resp_int(call->out, (long long)count);
}
