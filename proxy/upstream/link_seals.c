/* Moves a link's waiters from `unsealed` to `numbered` at each receipt, and releases them from there. */
#include "proxy/upstream/link_seals.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/resp/resp.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

enum { FEW_REPLICAS = 8, ERROR_SHOWN = 160, WHY_SIZE = 600 };

/* ---- Waiters */

static KW_INLINE void append(struct kw_seal_waiters *list, struct kw_request *req) {
    req->attempt.link_next = NULL;
    *(list->head ? &list->tail->attempt.link_next : &list->head) = req;
    list->tail = req;
}

/* Removes the waiter that follows `previous`, or the first one if that is NULL. */
static KW_INLINE struct kw_request *take_next(struct kw_seal_waiters *list, struct kw_request *previous) {
    struct kw_request **at = previous ? &previous->attempt.link_next : &list->head, *req = *at;
    *at = req->attempt.link_next;
    if (!*at) list->tail = previous;
    req->attempt.link_next = NULL;
    return req;
}

/* This can close the link, which ends its other waiters. `doubt` is NULL if the reply is confirmed. */
static KW_INLINE void finish(struct kw_link *link, struct kw_request *req, const struct kw_seal_doubt *doubt) {
    if (KW_LIKELY(!(req->plan.flags & KW_REQF_INTERNAL))) {
        kw_link_user.confirmed(link, req, doubt);
        return;
    }
    if (doubt)
        req->internal.handler->lost(link, req, true);
    else
        req->internal.handler->reply(link, req, "", 0);
    kw_request_free(link->worker, req);
}

static void finish_all(struct kw_link *link, struct kw_seal_waiters *list, const struct kw_seal_doubt *doubt) {
    while (list->head) finish(link, take_next(list, NULL), doubt);
}

KW_INLINE void kw_link_seals_hold(struct kw_link *link, struct kw_request *req) {
    KW_ASSERT(!kw_link_is_closing(link));
    req->attempt.link = link;
    append(&link->seals.unsealed, req);
}

struct kw_request *kw_link_seals_await(struct kw_link *link, uint32_t read, struct kw_durability durability,
                                       const struct kw_reply_handler *handler, void *context) {
    struct kw_request *waiter = kw_request_new(link->worker);
    waiter->plan.flags = KW_REQF_INTERNAL;
    waiter->plan.durability = durability;
    waiter->internal = (struct kw_request_internal){.handler = handler, .context = context};
    waiter->attempt.read = read;
    kw_link_seals_hold(link, waiter);
    return waiter;
}

/* ---- Releasing */

/* A read needs only the members, because no failover promotes another replica. */
static KW_INLINE struct kw_durability level_of(const struct kw_request *req) {
    return req->plan.flags & KW_REQF_CHECKED ? (struct kw_durability){.is_auto = true} : req->plan.durability;
}

static void list_link(struct kw_link *link) {
    if (link->seals.is_listed || !link->seals.numbered.head) return;
    KW_ASSERT(!kw_link_is_closing(link));
    LIST_INSERT_HEAD(&link->node->seals.waiting, link, seals.entry);
    link->seals.is_listed = link->worker->links.has_seal_waiters = true;
}

static void unlist_link(struct kw_link *link) {
    if (link->seals.is_listed) LIST_REMOVE(link, seals.entry);
    link->seals.is_listed = false;
}

/* The numbers mostly rise, so this ends at the first one that not even `auto` allows. */
static void release(struct kw_link *link, const struct kw_order_shard *shard) {
    struct kw_seal_waiters *list = &link->seals.numbered;
    struct kw_request *kept = NULL;
    while (!kw_link_is_closing(link)) {
        struct kw_request *req = kept ? kept->attempt.link_next : list->head;
        if (!req || req->attempt.seal_number > shard->confirmed) return;
        if (kw_order_confirm_allows(shard, req->attempt.seal_number, level_of(req)))
            finish(link, take_next(list, kept), NULL);
        else
            kept = req;
    }
}

/* The next node to serve the slots is asked about the replies: see order/loss.h. */
static void close_deposed(struct kw_link *link) {
    link->marks.was_demoted = true;
    kw_link_close(link, "the node has changed its role");
    kw_server_refresh_topology(link->worker->server);
}

/* A completion can close any link, so the links that are still to be visited stay in a list. */
static void release_all(struct kw_node *node, bool is_deposed) {
    struct kw_waiting_links unvisited = node->seals.waiting;
    if (LIST_EMPTY(&unvisited)) return;
    LIST_FIRST(&unvisited)->seals.entry.le_prev = &LIST_FIRST(&unvisited);
    LIST_INIT(&node->seals.waiting);
    /* NOLINTNEXTLINE(clang-analyzer-core.StackAddressEscape): the loop ends only when no link is in that list */
    for (struct kw_link *link; (link = LIST_FIRST(&unvisited));) {
        unlist_link(link);
        if (!link->seals.numbered.head) continue;
        if (is_deposed || link->seals.epoch != node->seals.shard.epoch)
            close_deposed(link);
        else
            release(link, &node->seals.shard);
        list_link(link);
    }
}

/* Without a current in-sync set, any replica may be promoted, unless it has failed. */
static bool is_awaited(const struct kw_node *replica) {
    return replica->sync == KW_SYNC_UNKNOWN ? !replica->failed : replica->sync != KW_SYNC_OUT;
}

void kw_link_seals_update(struct kw_node *primary) {
    struct kw_order_replica few[FEW_REPLICAS] = {0};
    unsigned count = primary->replica_count;
    struct kw_order_replica *replicas = count <= FEW_REPLICAS ? few : kw_calloc(count, sizeof(*replicas));
    for (unsigned i = 0; i < count; i++) {
        const struct kw_node *replica = primary->replicas[i];
        replicas[i] = (struct kw_order_replica){replica->role.id, is_awaited(replica), replica->seals.watch.report};
    }
    bool is_listed = (primary->serves_slots || primary->imports) && !primary->failed && !primary->role.is_replica;
    kw_order_confirm_take_delivery(&primary->seals.shard, &primary->seals.delivery.report);
    kw_order_confirm_update(&primary->seals.shard, replicas, count, is_listed);
    if (replicas != few) kw_free(replicas);
    release_all(primary, false);
}

/* ---- Receipts */

/* Releases the unsealed waiters that are reads, or only those that need no seal. */
static KW_INLINE void release_reads(struct kw_link *link, bool only_exempt) {
    struct kw_seal_waiters *list = &link->seals.unsealed;
    struct kw_request *kept = NULL;
    for (struct kw_request *req; !kw_link_is_closing(link) && (req = kept ? kept->attempt.link_next : list->head);) {
        if (KW_LIKELY(only_exempt ? req->attempt.needs_no_seal : req->attempt.read > 0))
            finish(link, take_next(list, kept), NULL);
        else
            kept = req;
    }
}

void kw_link_seals_release_exempt(struct kw_link *link) {
    release_reads(link, true);
}

/* No read was dirty. A write is here only if it came from a lost link, and then awaits a later seal. */
static void take_all_clean(struct kw_link *link) {
    release_reads(link, false);
}

static void take_receipt(struct kw_link *link, const struct kw_receipt *receipt) {
    struct kw_link_seals *seals = &link->seals;
    struct kw_node *node = link->node;
    if (seals->numbered.head && seals->epoch != receipt->epoch) {
        close_deposed(link);
        return;
    }
    seals->epoch = receipt->epoch;
    uint32_t now_ms = kw_worker_now_ms(link->worker);
    while (seals->unsealed.head) {
        struct kw_request *req = take_next(&seals->unsealed, NULL);
        uint32_t more_reads = req->plan.flags & KW_REQF_INTERNAL ? req->internal.number : 0;
        req->attempt.seal_number = kw_order_confirm_number(receipt, req->attempt.read, req->attempt.read + more_reads);
        req->attempt.numbered_ms = now_ms;
        if (req->attempt.seal_number)
            append(&seals->numbered, req);
        else
            finish(link, req, NULL);
    }
    list_link(link);
    if (receipt->role == KW_SEAL_DEPOSED) {
        release_all(node, true);
        return;
    }
    link->marks.was_demoted = false;
    kw_order_confirm_take(&node->seals.shard, receipt, kw_worker_now_us(link->worker));
    for (unsigned i = 0; i < node->replica_count; i++) kw_replica_watch_ensure(node->replicas[i]);
    if (kw_order_confirm_has_member(&node->seals.shard, node->role.id)) kw_replica_watch_ensure_delivery(node);
    kw_link_seals_update(node);
}

/* A new link sends its first batch before it knows whether the node has the module. */
static void take_error(struct kw_link *link, const char *text, size_t len) {
    char why[WHY_SIZE];
    snprintf(why, sizeof(why), "node %s rejected the Keyway module's command KW.ENDMARK (%.*s)", link->node->addr,
             (int)kw_resp_line_len(text, MIN(len, ERROR_SHOWN)) - 1, text + 1);
    const struct kw_seal_doubt doubt = {KW_DOUBT_REJECTED, why};
    while (link->seals.unsealed.head) {
        struct kw_request *req = take_next(&link->seals.unsealed, NULL);
        finish(link, req, kw_link_batch_has_seals(link, level_of(req)) ? &doubt : NULL);
    }
}

static void on_reply(struct kw_link *link, struct kw_request *seal, const char *text, size_t len) {
    if (seal->internal.number) link->seals.is_repeating = false;
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    struct kw_receipt receipt;
    if (text[0] == '+')
        take_all_clean(link);
    else if (text[0] == '-')
        take_error(link, text, len);
    else if (kw_order_confirm_parse(kw_resp_take_string(&reader), &receipt))
        take_receipt(link, &receipt);
    else
        kw_link_close(link, "the node sent an invalid receipt");
}

const struct kw_reply_handler kw_link_seals_receipt_handler = {
    .reply = on_reply, .needs_whole_text = true, .may_wait = true};

/* ---- Waiting longer */

/* A new receipt shows a smaller set or the leader's cover. Its seal reaches a replica that has loaded a snapshot. */
void kw_link_seals_repeat(struct kw_node *primary) {
    uint64_t now_us = kw_worker_now_us(primary->worker);
    if (now_us - primary->seals.repeated_us < KW_SEALS_REPEAT_MS * 1000 / 2) return;
    primary->seals.repeated_us = now_us;
    struct kw_link *link = primary->abandoned ? NULL : kw_link_pool_pick(primary, KW_LINK_SHARED, 0);
    if (!link || link->seals.is_repeating || !kw_marks_are_usable(&link->marks)) return;
    link->seals.is_repeating = true;
    kw_link_batch_force_seal(link);
}

static bool has_waited(const struct kw_link *link, uint32_t now_ms) {
    const struct kw_request *oldest = link->seals.numbered.head;
    return oldest && now_ms - oldest->attempt.numbered_ms >= KW_SEALS_REPEAT_MS / 2;
}

bool kw_link_seals_repeat_all(struct kw_worker *worker) {
    uint32_t now_ms = kw_worker_now_ms(worker);
    bool has_waiters = false;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        const struct kw_link *link = LIST_FIRST(&node->seals.waiting);
        has_waiters |= link != NULL;
        while (link && !has_waited(link, now_ms)) link = LIST_NEXT(link, seals.entry);
        if (!link) continue;
        kw_link_seals_repeat(node);
        for (unsigned i = 0; i < node->replica_count; i++) kw_replica_watch_check(node->replicas[i]);
    }
    return has_waiters;
}

static void time_out(struct kw_link *link, struct kw_request *req) {
    char why[WHY_SIZE] = "the in-sync replicas did not confirm it within 'request-timeout'";
    unsigned wanted = level_of(req).replicas;
    unsigned count = kw_order_confirm_count(&link->node->seals.shard, req->attempt.seal_number);
    if (count < wanted) snprintf(why, sizeof(why), "only %u of %u replicas confirmed it", count, wanted);
    finish(link, req, &(struct kw_seal_doubt){KW_DOUBT_TIMED_OUT, why});
}

void kw_link_seals_tick(struct kw_link *link, uint64_t now_us, uint64_t timeout_us) {
    struct kw_link_seals *seals = &link->seals;
    uint32_t now_ms = kw_worker_now_ms(link->worker);
    while (seals->numbered.head && now_ms - seals->numbered.head->attempt.numbered_ms >= timeout_us / 1000)
        time_out(link, take_next(&seals->numbered, NULL));
    if (!seals->unsealed.head || !link->head || link->paused || kw_link_stalled_us(link, now_us) < timeout_us) return;

    char why[WHY_SIZE];
    snprintf(why, sizeof(why), "node %s then stopped responding", link->node->addr);
    finish_all(link, &seals->unsealed, &(struct kw_seal_doubt){KW_DOUBT_TIMED_OUT, why});
}

void kw_link_seals_on_lost(struct kw_link *link, const char *why) {
    unlist_link(link);
    if (!kw_link_seals_have_waiters(&link->seals)) return;
    char text[WHY_SIZE];
    snprintf(text, sizeof(text), "the connection to node %s was lost (%.*s) before its replicas confirmed it",
             link->node->addr, ERROR_SHOWN, why);
    const struct kw_seal_doubt doubt = {KW_DOUBT_LINK_LOST, text};
    finish_all(link, &link->seals.numbered, &doubt);
    finish_all(link, &link->seals.unsealed, &doubt);
}
