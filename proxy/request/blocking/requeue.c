/*
 * An entry first asks the slot's owner whether it has the pop, as a request with a lost link does (order/loss.h), and
 * waits for a seal there. It then runs the push in a pipeline without a client, which takes it through redirects, locks
 * and failovers. A push that fails without having run starts over, because there is no client that could retry it.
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
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/loss.h"
#include "proxy/upstream/link.h"

enum { NAME_SHOWN = 100, ERROR_SHOWN = 300 };

struct kw_requeue {
    LIST_ENTRY(kw_requeue) in_worker;
    enum { ASKING, CONFIRMING, DUE, PUSHING } state;
    struct kw_order_loss pop;     /* its link and its mark */
    struct kw_request *waiter;    /* borrowed; while it is CONFIRMING */
    struct kw_pipeline *pipeline; /* owned; while it is PUSHING */
    struct kw_str frame;          /* owned; the push */
    struct kw_durability durability;
    int slot;
    char name[NAME_SHOWN + 1]; /* the key, truncated for the log */
};

static void close_pipeline(struct kw_requeue *entry) {
    struct kw_pipeline *pipeline = entry->pipeline;
    entry->pipeline = NULL;
    if (pipeline) kw_pipeline_client.close(pipeline);
}

static void remove_entry(struct kw_requeue *entry) {
    if (entry->waiter) entry->waiter->internal.context = NULL;
    close_pipeline(entry);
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

/* ---- The push */

static bool has_moved_key(const struct kw_requeue *entry) {
    struct kw_arg key;
    return kw_request_parser_peek_arg(entry->frame.data, entry->frame.len, 1, &key) && kw_namespace_is_outdated(key);
}

/* Follows a key that a change of the key families has moved. The nodes reject its old name forever. */
static void update_key(struct kw_requeue *entry) {
    struct kw_arg rest = {entry->frame.data, entry->frame.len}, *argv = NULL;
    size_t argc = kw_request_parser_next_argv(&rest, &argv);
    KW_ASSERT(argc > 2);
    if (has_moved_key(entry)) {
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

static const struct kw_command *command_of(const struct kw_requeue *entry) {
    struct kw_arg rest = {entry->frame.data, entry->frame.len}, *argv = NULL;
    size_t argc = kw_request_parser_next_argv(&rest, &argv);
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    kw_free(argv);
    return cmd;
}

/* This may free the entry. */
static void start_push(struct kw_worker *worker, struct kw_requeue *entry) {
    update_key(entry);
    struct kw_request *push = kw_request_new(worker);
    entry->state = DUE;
    if (worker->stopping || kw_request_copy_frame(worker, push, entry->frame.data, entry->frame.len)) {
        kw_request_free(worker, push);
        return;
    }
    entry->state = PUSHING;
    entry->pipeline = kw_pipeline_client.open_detached(worker);
    push->start_us = kw_worker_now_us(worker);
    push->plan.cmd = command_of(entry);
    push->plan.slot = (int16_t)entry->slot;
    push->plan.durability = entry->durability;
    push->delivery.is_silent = push->delivery.is_buffered = true;
    kw_pipeline_client.send_detached(entry->pipeline, push);
}

static bool may_start_over(const struct kw_request *push, const char *error, size_t len) {
    static const char *const codes[] = {"TIMEOUT", "TRYAGAIN", "CLUSTERDOWN", "NOREPLICAS", "LOCKED"};
    for (size_t i = 0; i < KW_ARRAY_LEN(codes); i++) {
        if (kw_request_has_error(push, codes[i])) return true;
    }
    return kw_node_error_has(error, len, KW_NODE_ERROR_RETRY | KW_NODE_ERROR_READS_ONLY);
}

void kw_requeue_on_reply(const struct kw_request *push) {
    struct kw_requeue *entry = LIST_FIRST(&push->pipeline->worker->requeues);
    while (entry && entry->pipeline != push->pipeline) entry = LIST_NEXT(entry, in_worker);
    if (!entry) return;

    char error[ERROR_SHOWN];
    size_t len = kw_outq_peek(&push->reply, error, sizeof(error));
    if (push->reply_type != '-') {
        remove_entry(entry);
    } else if (may_start_over(push, error, len)) {
        entry->state = DUE;
        close_pipeline(entry);
    } else {
        drop_entry(entry, error + 1, kw_resp_line_len(error, len) - 1);
    }
}

/* ---- The pop's confirmation */

static void on_confirmed(struct kw_link *link, struct kw_request *waiter, const char *text KW_UNUSED,
                         size_t len KW_UNUSED) {
    struct kw_requeue *entry = waiter->internal.context;
    if (!entry) return;
    entry->waiter = NULL;
    start_push(link->worker, entry);
}

static void on_unconfirmed(struct kw_link *link KW_UNUSED, struct kw_request *waiter, bool sent KW_UNUSED) {
    struct kw_requeue *entry = waiter->internal.context;
    if (!entry) return;
    entry->waiter = NULL;
    entry->state = ASKING;
}

/* Returns true if it must be called again. If no node can tell, a job that runs twice is better than a silent loss. */
static bool ask_owner(struct kw_worker *worker, struct kw_requeue *entry) {
    static const struct kw_reply_handler handler = {.reply = on_confirmed, .lost = on_unconfirmed};
    struct kw_node *owner = kw_worker_owner(worker, (unsigned)entry->slot);
    struct kw_link *link = owner && !owner->failed ? kw_link_pool_pick(owner, KW_LINK_SHARED, 0) : NULL;
    const struct kw_mark_report *report = link ? kw_marks_get_report(link, entry->pop.link_id) : NULL;
    if (!report) return true;

    if (kw_mark_report_lacks(report, entry->pop.mark)) {
        remove_entry(entry); /* the element is still there */
    } else if (!kw_marks_are_usable(&link->marks)) {
        start_push(worker, entry);
    } else {
        entry->state = CONFIRMING;
        entry->waiter = kw_link_seals_await(link, 0, entry->durability, &handler, entry);
        kw_link_batch_force_seal(link);
    }
    return false;
}

/* ---- Building the push */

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
static struct kw_requeue *new_entry(const struct kw_request *req, const struct kw_arg *values, size_t count) {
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
    return entry;
}

/* Returns NULL if the reply has no element. */
static struct kw_requeue *add_entry(struct kw_worker *worker, const struct kw_request *req, unsigned ns) {
    KW_ASSERT(req->plan.cmd && req->plan.cmd->serving->popped != KW_POPPED_NOTHING);
    struct kw_requeue *entry = NULL;
    struct kw_str key = {0};
    size_t count = 0;
    char *text = kw_request_copy_reply(req);
    struct kw_arg *values = scalars(text, req->reply.bytes, &count);
    bool pairs = req->plan.cmd->serving->popped == KW_POPPED_MEMBERS;
    if (count > 1 && (!pairs || count % 2 == 1)) {
        kw_namespace_append_stored(kw_namespace_get(ns), &values[0], &key);
        if (key.len) values[0] = (struct kw_arg){key.data, key.len};
        entry = new_entry(req, values, count);
        entry->durability = req->plan.durability;
        LIST_INSERT_HEAD(&worker->requeues, entry, in_worker);
    }
    kw_str_deinit(&key);
    kw_free(values);
    kw_free(text);
    return entry;
}

void kw_requeue_popped(struct kw_worker *worker, const struct kw_request *req, unsigned ns) {
    struct kw_requeue *entry = add_entry(worker, req, ns);
    if (entry) start_push(worker, entry);
}

void kw_requeue_unconfirmed(struct kw_worker *worker, const struct kw_link *link, const struct kw_request *req,
                            unsigned ns) {
    struct kw_requeue *entry = add_entry(worker, req, ns);
    if (!entry) return;
    entry->pop = req->order.loss;
    if (!req->order.has_reply && req->attempt.is_sealed)
        entry->pop = (struct kw_order_loss){.link_id = kw_marks_link_id(&link->marks), .mark = req->attempt.mark};
    if (entry->pop.link_id)
        worker->order.needs_timer = true;
    else
        start_push(worker, entry);
}

/* ---- Timers */

bool kw_requeue_poll(struct kw_worker *worker) {
    bool is_waiting = false;
    for (struct kw_requeue *entry = LIST_FIRST(&worker->requeues), *next; entry; entry = next) {
        next = LIST_NEXT(entry, in_worker);
        if (entry->state == ASKING) is_waiting |= ask_owner(worker, entry);
    }
    return is_waiting;
}

/* Only a client's command can be mapped again, so a push whose key has moved starts over instead. */
static bool is_outdated(const struct kw_requeue *entry) {
    const struct kw_request *push = entry->pipeline->queue_head;
    return push->state == KW_REQ_PARKED && !push->order.is_in_doubt && has_moved_key(entry);
}

void kw_requeue_tick(struct kw_worker *worker) {
    for (struct kw_requeue *entry = LIST_FIRST(&worker->requeues), *next; entry; entry = next) {
        next = LIST_NEXT(entry, in_worker);
        if (entry->state == PUSHING && is_outdated(entry)) {
            entry->state = DUE;
            close_pipeline(entry);
        }
        if (entry->state == DUE) start_push(worker, entry);
    }
    (void)kw_requeue_poll(worker);
}

void kw_requeue_abort_all(struct kw_worker *worker) {
    static const char late[] = "'shutdown-timeout' expired";
    for (struct kw_requeue *entry = LIST_FIRST(&worker->requeues), *next; entry; entry = next) {
        next = LIST_NEXT(entry, in_worker);
        drop_entry(entry, late, sizeof(late) - 1);
    }
}
