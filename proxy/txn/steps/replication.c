/*
 * Holds the outcome of a step until the members of its shard's in-sync set have its writes, so that a failover to any
 * of them keeps the step. A durable step also needs its number of replicas, members or not.
 *
 * A link has one round (upstream/replica_round.h) in flight, and repeats it until its steps are done. Later steps share
 * the round after that: if they joined earlier, a lagging replica would never reach the awaited offset. WAIT blocks its
 * link, so they use another one if they can.
 */
#include "proxy/txn/steps/replication.h"

#include "base/alloc.h"
#include "proxy/core/worker.h"
#include "proxy/txn/load/saturation.h"
#include "proxy/txn/steps/in_flight.h"
#include "proxy/upstream/link.h"

enum { MAX_LINKS = 4 }; /* to one node */

/* The steps on one link that wait for replicas. */
struct kw_txn_replication {
    struct kw_txn_replication *next;
    struct kw_txn_scheduler *scheduler;
    struct kw_link *link;            /* borrowed; its loss is reported before it is freed */
    struct kw_txn_transfer *covered; /* list of the steps that the round in flight is for */
    struct kw_txn_transfer *later;   /* list of the others */
    uint64_t start_us;               /* of the first round for `covered` */
    uint64_t offset;                 /* of `covered`; see kw_acks_locate() */
    struct kw_durability durability; /* that `covered` requires */
    struct kw_replica_round round;
    bool doubtful; /* the node may have been demoted after a step in `later` was sent */
};

bool kw_txn_replication_may_have_members(const struct kw_node *node) {
    return kw_replica_round_count_awaited(node) > 0 || (node->role.has_peers && node->serves_slots);
}

/* ---- Rounds */

static void finish_steps(struct kw_txn_transfer **list, bool confirmed) {
    while (*list) {
        struct kw_txn_transfer *transfer = *list;
        KW_ASSERT(transfer->state == KW_TRANSFER_REPLICATING);
        *list = transfer->next;
        transfer->is_unconfirmed = !confirmed;
        kw_txn_in_flight_complete(transfer);
    }
}

/* Returns the position of the link's entry in the list, or the end of the list. */
static struct kw_txn_replication **find(struct kw_txn_replication **at, const struct kw_link *link) {
    while (*at && (*at)->link != link) at = &(*at)->next;
    return at;
}

static void end_round(struct kw_txn_replication *replication) {
    struct kw_txn_scheduler *scheduler = replication->scheduler;
    *find(&scheduler->in_flight->confirming, replication->link) = replication->next;
    if (!replication->covered && !replication->later) {
        kw_free(replication);
        return;
    }
    replication->next = scheduler->in_flight->replications;
    scheduler->in_flight->replications = replication;
}

static void abandon(struct kw_txn_replication *replication) {
    finish_steps(&replication->covered, false);
    finish_steps(&replication->later, false);
    end_round(replication);
}

static void on_lost(struct kw_link *link KW_UNUSED, struct kw_request *req, bool sent KW_UNUSED) {
    abandon(req->internal.context);
}

static void on_count(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_txn_replication *replication = req->internal.context;
    if (!kw_replica_round_take_count(&replication->round, link, req, text, len))
        finish_steps(&replication->covered, false);
}

/*
 * Returns false if the node may have lost its role. Its replica may then have replaced it without these writes, and its
 * list of replicas would be obsolete too.
 */
static bool is_still_primary(const struct kw_txn_replication *replication) {
    const struct kw_node *node = replication->link->node;
    return !replication->doubtful && !node->failed && node->history.role == KW_HISTORY_PRIMARY;
}

enum verdict { CONFIRMED, PENDING, IN_DOUBT };

/* Decides the steps in `covered`, from the INFO of a primary. */
static enum verdict judge_round(struct kw_txn_replication *replication, const struct kw_acks *acks) {
    const struct kw_link *link = replication->link;
    if (!is_still_primary(replication)) return IN_DOUBT;
    kw_acks_locate(acks, &replication->offset);
    if (kw_acks_satisfy(acks, replication->offset, replication->durability)) return CONFIRMED;
    if (!link->node->serves_slots) return IN_DOUBT;
    uint64_t waited_us = kw_worker_now_us(link->worker) - replication->start_us;
    return waited_us < kw_request_timeout_us(link->worker) ? PENDING : IN_DOUBT;
}

static void on_status(struct kw_link *link, struct kw_request *req, const char *head KW_UNUSED, size_t len KW_UNUSED) {
    struct kw_txn_replication *replication = req->internal.context;
    struct kw_acks acks;
    bool is_primary = kw_replica_round_take_status(&replication->round, link, req, &acks) == KW_ROUND_VALID;
    enum verdict verdict = is_primary ? judge_round(replication, &acks) : IN_DOUBT;
    if (verdict != PENDING) finish_steps(&replication->covered, verdict == CONFIRMED);
    /* This link may never be idle, so only its next round inherits the doubt. */
    replication->doubtful = link->confirm.demoted;
    if (link->kind < KW_LINK_SHARED_KINDS) link->confirm.demoted = false;
    end_round(replication);
}

static void cover_later_steps(struct kw_txn_replication *replication) {
    replication->start_us = kw_worker_now_us(replication->link->worker);
    replication->durability = (struct kw_durability){.in_sync = true};
    replication->round = (struct kw_replica_round){0};
    replication->offset = UINT64_MAX;
    while (replication->later) {
        struct kw_txn_transfer *transfer = replication->later;
        replication->later = transfer->next;
        transfer->next = replication->covered;
        replication->covered = transfer;
        replication->durability = kw_durability_combine(replication->durability, transfer->run->durability);
    }
}

static int send_round(struct kw_txn_replication *replication) {
    static const struct kw_reply_handler count = {.reply = on_count};
    static const struct kw_reply_handler status = {.reply = on_status, .lost = on_lost, .keeps_reply = true};
    KW_ASSERT(replication->covered || replication->later);
    if (!replication->covered) cover_later_steps(replication);
    struct kw_replica_round_request request = {
        .durability = replication->durability, .count = &count, .status = &status, .context = replication};
    for (const struct kw_txn_transfer *transfer = replication->covered; transfer; transfer = transfer->next)
        request.needs_barrier |= transfer->call->needs_barrier;
    return kw_replica_round_send(&replication->round, replication->link, &request);
}

struct kw_link *kw_txn_replication_link(const struct kw_txn_run *run, struct kw_node *node, int resp) {
    struct kw_txn_scheduler *scheduler = run->scheduler;
    enum kw_link_kind kind = resp == 3 ? KW_LINK_TXN3 : KW_LINK_TXN;
    /* A round costs a node more than a step, so the steps for a saturated node share the rounds of one link. */
    if (kw_txn_saturation_is_reached(run)) return kw_link_pool_pick(node, kind, 0);
    const struct kw_txn_replication *oldest = NULL;
    struct kw_link *unblocked = NULL;
    bool is_connecting = false;
    for (unsigned i = 0; i < node->link_count[kind]; i++) {
        struct kw_link *link = node->links[kind][i];
        is_connecting |= link->state != KW_LINK_READY;
        if (link->state != KW_LINK_READY || link->paused || link->held) continue;
        const struct kw_txn_replication *round = *find(&scheduler->in_flight->confirming, link);
        if (!round) round = *find(&scheduler->in_flight->replications, link);
        if (!round) {
            if (!unblocked) unblocked = link;
            continue;
        }
        if (!round->covered && round->later) return link; /* the step can share a round that starts now */
        if (!oldest || round->start_us < oldest->start_us) oldest = round;
    }
    if (unblocked) return unblocked;
    if (!oldest) return kw_link_pool_pick(node, kind, 0);
    /* A handshake takes longer than a round, so the new link is for later steps. */
    if (!is_connecting && node->link_count[kind] < MAX_LINKS) kw_link_pool_add_spare(node, kind);
    return oldest->link;
}

void kw_txn_replication_add(struct kw_txn_transfer *transfer, struct kw_link *link) {
    KW_ASSERT(transfer->state == KW_TRANSFER_SENT && transfer->link == link);
    struct kw_txn_scheduler *scheduler = transfer->run->scheduler;
    struct kw_txn_replication **at = find(&scheduler->in_flight->confirming, link);
    if (!*at) at = find(&scheduler->in_flight->replications, link);
    if (!*at) {
        *at = kw_malloc(sizeof(**at));
        **at = (struct kw_txn_replication){.scheduler = scheduler, .link = link};
    }
    transfer->state = KW_TRANSFER_REPLICATING;
    transfer->next = (*at)->later;
    (*at)->later = transfer;
}

bool kw_txn_replication_is_stalled(const struct kw_txn_scheduler *scheduler, const struct kw_node *node) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    const struct kw_txn_replication *const lists[] = {scheduler->in_flight->confirming,
                                                      scheduler->in_flight->replications};
    for (size_t i = 0; i < KW_ARRAY_LEN(lists); i++) {
        for (const struct kw_txn_replication *at = lists[i]; at; at = at->next) {
            if (at->link->node == node && at->covered && now_us - at->start_us >= KW_UNRESPONSIVE_US) return true;
        }
    }
    return false;
}

bool kw_txn_replication_is_pending(const struct kw_txn_scheduler *scheduler, const struct kw_node *node) {
    const struct kw_txn_replication *const lists[] = {scheduler->in_flight->confirming,
                                                      scheduler->in_flight->replications};
    for (size_t i = 0; i < KW_ARRAY_LEN(lists); i++) {
        for (const struct kw_txn_replication *at = lists[i]; at; at = at->next) {
            if (at->link->node == node) return true;
        }
    }
    return false;
}

/* A rejected step has written nothing, and the node may have no replica that would confirm it. */
static void finish_rejected(struct kw_txn_transfer **list) {
    for (struct kw_txn_transfer *transfer; (transfer = *list);) {
        if (transfer->reply && kw_txn_error_is_rejection(transfer->reply, transfer->reply_len)) {
            *list = transfer->next;
            kw_txn_in_flight_complete(transfer);
            kw_worker_wake(transfer->run->scheduler->worker);
        } else {
            list = &transfer->next;
        }
    }
}

void kw_txn_replication_flush(struct kw_txn_scheduler *scheduler) {
    while (scheduler->in_flight->replications) {
        struct kw_txn_replication *replication = scheduler->in_flight->replications;
        scheduler->in_flight->replications = replication->next;
        replication->next = scheduler->in_flight->confirming;
        scheduler->in_flight->confirming = replication;
        finish_rejected(&replication->covered);
        finish_rejected(&replication->later);
        if (!replication->covered && !replication->later) {
            end_round(replication);
        } else if (kw_link_is_closing(replication->link) || send_round(replication)) {
            kw_link_close(replication->link, "out of memory");
            abandon(replication);
        }
    }
}
