/*
 * Sends each command on a shared link. A transient error is retried on the next tick, and a lock rejection with the
 * same backoff as a client's command.
 */
#include "proxy/request/undelivered_pops.h"

#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "base/resp/command_writer.h"
#include "base/resp/value_reader.h"
#include "base/str.h"
#include "cluster/keyspace/numbered_databases.h"
#include "cluster/slot.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

enum { NAME_SHOWN = 100 };

struct kw_requeue {
    struct kw_requeue *next;
    struct kw_str frame;           /* owned */
    const struct kw_request *sent; /* borrowed; the command in flight, or NULL */
    uint64_t locked_since_us;      /* when a lock first rejected it; 0: never */
    uint64_t retry_us;             /* when to send it again after such a rejection; 0: at the next tick */
    unsigned rejections;
    int slot;
    char name[NAME_SHOWN + 1]; /* the key, truncated for the log */
};

/* Errors that are retried. Any other, such as WRONGTYPE, is final. */
static const char *const transient_errors[] = {
    "-MOVED ",    "-ASK ",  "-TRYAGAIN ", "-CLUSTERDOWN ", "-LOADING ",    "-MASTERDOWN ",
    "-READONLY ", "-BUSY ", "-OOM ",      "-MISCONF ",     "-NOREPLICAS ",
};

static void remove_entry(struct kw_worker *worker, struct kw_requeue *entry) {
    for (struct kw_requeue **at = &worker->requeues; *at; at = &(*at)->next) {
        if (*at != entry) continue;
        *at = entry->next;
        break;
    }
    kw_str_deinit(&entry->frame);
    kw_free(entry);
}

static void drop_entry(struct kw_worker *worker, struct kw_requeue *lost, const char *why, size_t len) {
    kw_log(KW_LOG_WARNING,
           "Cannot return elements popped from '%s' for a disconnected client, so they may be lost: %.*s", lost->name,
           (int)len, why);
    remove_entry(worker, lost);
}

static struct kw_requeue *find(const struct kw_worker *worker, const struct kw_request *req) {
    struct kw_requeue *entry = worker->requeues;
    while (entry && entry->sent != req) entry = entry->next;
    return entry;
}

static bool is_transient(const char *text, size_t len) {
    for (size_t i = 0; i < KW_ARRAY_LEN(transient_errors); i++) {
        if (kw_starts_with(text, len, transient_errors[i])) return true;
    }
    return false;
}

static void on_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_worker *worker = link->worker;
    struct kw_requeue *entry = find(worker, req);
    if (!entry) return;
    if (text[0] != '-') {
        remove_entry(worker, entry);
    } else if (kw_reply_is_lock_rejection(text, len)) {
        uint64_t now_us = kw_worker_now_us(worker);
        if (!entry->locked_since_us) entry->locked_since_us = now_us;
        link->node->rejection_us = now_us; /* the key families may be outdated */
        entry->sent = NULL;
        entry->retry_us = now_us + kw_key_locks_backoff_us(++entry->rejections);
        kw_worker_arm_retry(worker);
    } else if (is_transient(text, len)) {
        entry->sent = NULL;
        kw_server_refresh_topology(worker->server);
    } else {
        drop_entry(worker, entry, text + 1, kw_resp_line_len(text, len) - 1);
    }
}

static void on_lost(struct kw_link *link, struct kw_request *req, bool ran) {
    struct kw_worker *worker = link->worker;
    static const char doubt[] = "the connection to the node was lost before it confirmed their return";
    struct kw_requeue *entry = find(worker, req);
    if (!entry) return;
    if (ran) {
        drop_entry(worker, entry, doubt, sizeof(doubt) - 1);
    } else {
        entry->sent = NULL;
    }
}

/* Follows a key that a change of the key families has moved. The nodes reject its old name forever. */
static void update_key(struct kw_requeue *entry) {
    struct kw_arg rest = {entry->frame.data, entry->frame.len}, *argv = NULL;
    size_t argc = kw_request_next_argv(&rest, &argv);
    KW_ASSERT(argc > 2);
    if (kw_namespace_is_outdated(argv[1])) {
        struct kw_str frame = {0};
        kw_str_resp_array(&frame, argc);
        kw_resp_args(&frame, argv, 1);
        kw_namespace_append_current(argv[1], &frame);
        kw_resp_args(&frame, argv + 2, argc - 2);
        kw_str_deinit(&entry->frame);
        entry->frame = frame;
        rest = (struct kw_arg){frame.data, frame.len};
        (void)kw_request_next_argv(&rest, &argv);
        entry->slot = (int)kw_slot_of_key(argv[1].data, argv[1].len);
    }
    kw_free(argv);
}

static void try_send(struct kw_worker *worker, struct kw_requeue *entry) {
    static const struct kw_reply_handler handler = {.reply = on_reply, .lost = on_lost};
    update_key(entry);
    struct kw_node *owner = entry->slot >= 0 ? kw_worker_owner(worker, (unsigned)entry->slot) : NULL;
    struct kw_link *link = owner && !owner->failed ? kw_link_pick(owner, KW_LINK_SHARED, 0) : NULL;
    entry->retry_us = 0;
    if (!link || kw_key_locks_reserve(link, entry->slot, entry->locked_since_us, entry->rejections)) return;
    if (kw_link_send_internal(link, &handler, entry->frame.data, entry->frame.len) == 0) entry->sent = link->tail;
}

void kw_requeue_add(struct kw_worker *worker, int slot, const struct kw_arg *key, struct kw_str *frame) {
    struct kw_requeue *entry = kw_calloc(1, sizeof(*entry));
    entry->frame = *frame;
    *frame = (struct kw_str){0};
    entry->slot = slot;
    memcpy(entry->name, key->data, key->len < NAME_SHOWN ? key->len : NAME_SHOWN);
    entry->next = worker->requeues;
    worker->requeues = entry;
    try_send(worker, entry);
}

void kw_requeue_tick(struct kw_worker *worker) {
    for (struct kw_requeue *entry = worker->requeues; entry; entry = entry->next) {
        if (!entry->sent) try_send(worker, entry);
    }
}

bool kw_requeue_retry(struct kw_worker *worker) {
    bool waiting = false;
    for (struct kw_requeue *entry = worker->requeues; entry; entry = entry->next) {
        if (entry->retry_us && entry->retry_us <= kw_worker_now_us(worker)) try_send(worker, entry);
        waiting |= entry->retry_us != 0;
    }
    return waiting;
}

void kw_requeue_abort_all(struct kw_worker *worker) {
    static const char late[] = "'shutdown-timeout' expired";
    while (worker->requeues) drop_entry(worker, worker->requeues, late, sizeof(late) - 1);
}
