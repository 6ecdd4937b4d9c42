/*
 * See requeue.h. The elements go back by a command of the proxy on a shared
 * link. After a passing refusal it is sent again, ten times a second.
 * After a lock has rejected it, it is retried like a client's command.
 */
#include "proxy/request/requeue.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "base/resp/reader.h"
#include "base/str.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/locked.h"
#include "proxy/upstream/upstream.h"

enum { NAME_SHOWN = 100 };

struct kw_put_back {
    struct kw_put_back *next;
    struct kw_str frame;           /* own */
    const struct kw_request *sent; /* borrowed; the command in flight; NULL: it waits to be sent */
    uint64_t locked_since_us;      /* when a lock first rejected it; 0: never */
    uint64_t retry_us;             /* when to send it again after such a rejection; 0: at the next tick */
    unsigned rejections;
    int slot;
    char name[NAME_SHOWN + 1]; /* the key, as the log shows it */
};

/* Errors after which the command is tried again, later or elsewhere. Any other (WRONGTYPE) is final. */
static const char *const passing[] = {
    "-MOVED ",    "-ASK ",  "-TRYAGAIN ", "-CLUSTERDOWN ", "-LOADING ",    "-MASTERDOWN ",
    "-READONLY ", "-BUSY ", "-OOM ",      "-MISCONF ",     "-NOREPLICAS ",
};

static void forget(struct kw_worker *worker, struct kw_put_back *gone) {
    for (struct kw_put_back **at = &worker->put_backs; *at; at = &(*at)->next) {
        if (*at != gone) continue;
        *at = gone->next;
        break;
    }
    kw_str_deinit(&gone->frame);
    kw_free(gone);
}

static void lose(struct kw_worker *worker, struct kw_put_back *lost, const char *why, size_t len) {
    kw_log(KW_LOG_WARNING,
           "Cannot return elements popped from '%s' for a disconnected client, so they may be lost: %.*s", lost->name,
           (int)len, why);
    forget(worker, lost);
}

static struct kw_put_back *find(const struct kw_worker *worker, const struct kw_request *req) {
    struct kw_put_back *back = worker->put_backs;
    while (back && back->sent != req) back = back->next;
    return back;
}

static bool will_pass(const char *text, size_t len) {
    for (size_t i = 0; i < KW_ARRAY_LEN(passing); i++) {
        if (kw_starts_with(text, len, passing[i])) return true;
    }
    return false;
}

static void on_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_worker *worker = link->worker;
    struct kw_put_back *back = find(worker, req);
    if (!back) return;
    if (text[0] != '-') {
        forget(worker, back);
    } else if (kw_reply_is_lock_rejection(text, len)) {
        uint64_t now_us = kw_worker_now_us(worker);
        if (!back->locked_since_us) back->locked_since_us = now_us;
        back->sent = NULL;
        back->retry_us = now_us + kw_locked_backoff_us(++back->rejections);
        kw_worker_arm_retry(worker);
    } else if (will_pass(text, len)) {
        back->sent = NULL;
        kw_server_topology_doubt(worker->server);
    } else {
        lose(worker, back, text + 1, kw_resp_line_len(text, len) - 1);
    }
}

static void on_lost(struct kw_link *link, struct kw_request *req, bool ran) {
    struct kw_worker *worker = link->worker;
    static const char doubt[] = "the connection to the node was lost before it confirmed their return";
    struct kw_put_back *back = find(worker, req);
    if (!back) return;
    if (ran) {
        lose(worker, back, doubt, sizeof(doubt) - 1);
    } else {
        back->sent = NULL;
    }
}

static void try_send(struct kw_worker *worker, struct kw_put_back *back) {
    static const struct kw_reply_handler handler = {.reply = on_reply, .lost = on_lost};
    struct kw_node *owner = back->slot >= 0 ? kw_worker_owner(worker, (unsigned)back->slot) : NULL;
    struct kw_link *link = owner && !owner->failed ? kw_link_pick(owner, KW_LINK_SHARED, 0) : NULL;
    back->retry_us = 0;
    if (!link || kw_locked_reserve_since(link, back->slot, back->locked_since_us, back->rejections)) return;
    if (kw_link_send_internal(link, &handler, back->frame.data, back->frame.len) == 0) back->sent = link->tail;
}

void kw_put_back(struct kw_worker *worker, int slot, const struct kw_arg *key, struct kw_str *frame) {
    struct kw_put_back *back = kw_calloc(1, sizeof(*back));
    back->frame = *frame;
    *frame = (struct kw_str){0};
    back->slot = slot;
    memcpy(back->name, key->data, key->len < NAME_SHOWN ? key->len : NAME_SHOWN);
    back->next = worker->put_backs;
    worker->put_backs = back;
    try_send(worker, back);
}

void kw_put_back_tick(struct kw_worker *worker) {
    for (struct kw_put_back *back = worker->put_backs; back; back = back->next) {
        if (!back->sent) try_send(worker, back);
    }
}

bool kw_put_back_retry(struct kw_worker *worker) {
    bool waiting = false;
    for (struct kw_put_back *back = worker->put_backs; back; back = back->next) {
        if (back->retry_us && back->retry_us <= kw_worker_now_us(worker)) try_send(worker, back);
        waiting |= back->retry_us != 0;
    }
    return waiting;
}

void kw_put_back_give_up(struct kw_worker *worker) {
    static const char late[] = "'shutdown-timeout' expired";
    while (worker->put_backs) lose(worker, worker->put_backs, late, sizeof(late) - 1);
}
