/*
 * Requeues list and sorted set elements that were popped for a disconnected client. Retries across failovers, slot
 * migrations and key family moves, but never after the command may have run.
 *
 * Sends each command on a shared link. A transient error is retried on the next tick, and a lock rejection with the
 * same backoff as a client's command.
 */
#include "proxy/request/blocking/requeue.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "base/str.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/node_error.h"
#include "cluster/slot.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/locks.h"
#include "proxy/upstream/link.h"

enum { NAME_SHOWN = 100 };

struct kw_requeue {
    LIST_ENTRY(kw_requeue) in_worker;
    struct kw_str frame;      /* owned */
    struct kw_request *sent;  /* borrowed; the command in flight, whose context is this entry, or NULL */
    uint64_t locked_since_us; /* when a lock first rejected it; 0: never */
    uint64_t retry_us;        /* when to send it again after such a rejection; 0: at the next tick */
    unsigned rejections;
    int slot;
    char name[NAME_SHOWN + 1]; /* the key, truncated for the log */
};

static void remove_entry(struct kw_requeue *entry) {
    if (entry->sent) entry->sent->internal.context = NULL;
    LIST_REMOVE(entry, in_worker);
    kw_str_deinit(&entry->frame);
    kw_free(entry);
}

static void drop_entry(struct kw_requeue *lost, const char *why, size_t len) {
    kw_log(KW_LOG_WARNING,
           "Cannot return elements popped from '%s' for a disconnected client, so they may be lost: %.*s", lost->name,
           (int)len, why);
    remove_entry(lost);
}

static void on_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_worker *worker = link->worker;
    struct kw_requeue *entry = req->internal.context;
    if (!entry) return;
    if (text[0] != '-') {
        remove_entry(entry);
    } else if (kw_key_locks_is_rejection(text, len)) {
        uint64_t now_us = kw_worker_now_us(worker);
        if (!entry->locked_since_us) entry->locked_since_us = now_us;
        entry->sent = NULL;
        entry->retry_us = now_us + kw_order_locks_backoff_us(++entry->rejections);
        worker->order.needs_timer = true;
    } else if (kw_node_error_has(text, len, KW_NODE_ERROR_RETRY | KW_NODE_ERROR_READS_ONLY)) {
        entry->sent = NULL;
        kw_server_refresh_topology(worker->server);
    } else {
        drop_entry(entry, text + 1, kw_resp_line_len(text, len) - 1);
    }
}

static void on_lost(struct kw_link *link KW_UNUSED, struct kw_request *req, bool ran) {
    static const char doubt[] = "the connection to the node was lost before it confirmed their return";
    struct kw_requeue *entry = req->internal.context;
    if (!entry) return;
    if (ran) { /* the rule for any write: see order/outcome.c */
        drop_entry(entry, doubt, sizeof(doubt) - 1);
    } else {
        entry->sent = NULL;
    }
}

/* Follows a key that a change of the key families has moved. The nodes reject its old name forever. */
static void update_key(struct kw_requeue *entry) {
    struct kw_arg rest = {entry->frame.data, entry->frame.len}, *argv = NULL;
    size_t argc = kw_request_parser_next_argv(&rest, &argv);
    KW_ASSERT(argc > 2);
    if (kw_namespace_is_outdated(argv[1])) {
        struct kw_str frame = {0};
        kw_str_resp_array(&frame, argc);
        kw_resp_command_append_args(&frame, argv, 1);
        kw_namespace_append_current(argv[1], &frame);
        kw_resp_command_append_args(&frame, argv + 2, argc - 2);
        kw_str_deinit(&entry->frame);
        entry->frame = frame;
        rest = (struct kw_arg){frame.data, frame.len};
        (void)kw_request_parser_next_argv(&rest, &argv);
        entry->slot = (int)kw_slot_of_key(argv[1].data, argv[1].len);
    }
    kw_free(argv);
}

static void try_send(struct kw_worker *worker, struct kw_requeue *entry) {
    static const struct kw_reply_handler handler = {.reply = on_reply, .lost = on_lost};
    update_key(entry);
    struct kw_node *owner = kw_worker_owner(worker, (unsigned)entry->slot);
    struct kw_link *link = owner && !owner->failed ? kw_link_pool_pick(owner, KW_LINK_SHARED, 0) : NULL;
    entry->retry_us = 0;
    if (!link || kw_key_locks_reserve(link, entry->slot, entry->locked_since_us, entry->rejections)) return;
    if (kw_link_send_internal(link, &handler, entry->frame.data, entry->frame.len)) return;
    entry->sent = link->tail;
    entry->sent->internal.context = entry;
}

/* Returns an owned array of the reply's strings and numbers, flattened, with its length in *count. */
static struct kw_arg *scalars(const char *text, size_t len, size_t *count) {
    struct kw_arg *found = NULL;
    struct kw_resp_cursor cursor = {text, text + len};
    struct kw_resp_item item;
    while (kw_resp_next(&cursor, &item)) {
        if (item.type == '*') continue;
        if (item.null || !strchr("$,:", item.type)) break;
        found = kw_realloc(found, (*count + 1) * sizeof(*found));
        found[(*count)++] = item.at;
    }
    return found;
}

/* Returns true if BLMPOP pops from the right. */
static bool from_right(const struct kw_request *req) {
    struct kw_arg *argv;
    long long keys, argc = (long long)kw_request_args(req, &argv);
    bool right =
        argc > 3 && kw_arg_int(&argv[2], &keys) && keys > 0 && keys < argc - 3 && kw_arg_is(&argv[keys + 3], "right");
    kw_free(argv);
    return right;
}

/* Returns the command that undoes the pop. */
static const char *inverse_command(const struct kw_request *req) {
    switch (req->plan.cmd->serving->popped) {
    case KW_POPPED_HEAD: return "LPUSH";
    case KW_POPPED_TAIL: return "RPUSH";
    case KW_POPPED_ELEMENTS: return from_right(req) ? "RPUSH" : "LPUSH";
    default: return "ZADD";
    }
}

/* `values` is the flattened reply, starting with the key. */
static void requeue_elements(struct kw_worker *worker, const struct kw_request *req, const struct kw_arg *values,
                             size_t count) {
    enum kw_popped taken = req->plan.cmd->serving->popped;
    struct kw_requeue *entry = kw_calloc(1, sizeof(*entry));
    kw_resp_command_start(&entry->frame, count - 1, "%s %.*s", inverse_command(req), KW_ARG(values[0]));
    for (size_t i = 1; i < count; i++) {
        size_t from = i;
        if (taken == KW_POPPED_ELEMENTS) from = count - i;            /* reverse the pop order */
        if (taken == KW_POPPED_MEMBERS) from = i % 2 ? i + 1 : i - 1; /* score first */
        kw_str_resp_bulk(&entry->frame, values[from].data, values[from].len);
    }
    entry->slot = (int)kw_slot_of_key(values[0].data, values[0].len);
    memcpy(entry->name, values[0].data, values[0].len < NAME_SHOWN ? values[0].len : NAME_SHOWN);
    LIST_INSERT_HEAD(&worker->requeues, entry, in_worker);
    try_send(worker, entry);
}

void kw_requeue_popped(struct kw_worker *worker, const struct kw_request *req, unsigned ns) {
    KW_ASSERT(req->plan.cmd && req->plan.cmd->serving->popped != KW_POPPED_NOTHING);
    struct kw_str key = {0};
    size_t count = 0;
    char *text = kw_request_copy_reply(req);
    struct kw_arg *values = scalars(text, req->reply.bytes, &count);
    bool pairs = req->plan.cmd->serving->popped == KW_POPPED_MEMBERS;
    if (count > 1 && (!pairs || count % 2 == 1)) {
        kw_namespace_append_stored(kw_namespace_get(ns), &values[0], &key);
        if (key.len) values[0] = (struct kw_arg){key.data, key.len};
        requeue_elements(worker, req, values, count);
    }
    kw_str_deinit(&key);
    kw_free(values);
    kw_free(text);
}

void kw_requeue_tick(struct kw_worker *worker) {
    for (struct kw_requeue *entry = LIST_FIRST(&worker->requeues); entry; entry = LIST_NEXT(entry, in_worker)) {
        if (!entry->sent) try_send(worker, entry);
    }
}

bool kw_requeue_retry(struct kw_worker *worker) {
    bool waiting = false;
    for (struct kw_requeue *entry = LIST_FIRST(&worker->requeues); entry; entry = LIST_NEXT(entry, in_worker)) {
        if (entry->retry_us && entry->retry_us <= kw_worker_now_us(worker)) try_send(worker, entry);
        waiting |= entry->retry_us != 0;
    }
    return waiting;
}

void kw_requeue_abort_all(struct kw_worker *worker) {
    static const char late[] = "'shutdown-timeout' expired";
    for (struct kw_requeue *entry = LIST_FIRST(&worker->requeues), *next; entry; entry = next) {
        next = LIST_NEXT(entry, in_worker);
        drop_entry(entry, late, sizeof(late) - 1);
    }
}
