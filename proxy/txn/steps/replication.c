/*
 * Holds the outcome of a step until the members of its shard's in-sync set have its writes, so that a failover to any
 * of them keeps the step. A durable step also needs its number of replicas, members or not.
 *
 * WAIT counts any replica, so INFO follows it to show which ones have acknowledged. A link has one such round in
 * flight, and repeats it until its steps are done. Later steps share the round after that: if they joined earlier, a
 * lagging replica would never reach the awaited offset. WAIT blocks its link, so they use another one if they can.
 *
 * Each round uses the current set, so a wait ends when the leader removes a member. The last member may lag instead.
 * The primary then reports the offset without which it is not promoted.
 *
 * If the set is empty, a replica may have just joined it. The round then asks the primary, whose lease lists a new
 * member first. That lets a shard's only replica join without waiting for the proxies
 * (cluster/failover/in_sync.c).
 */
#include "proxy/txn/steps/replication.h"

#include "base/alloc.h"
#include "cluster/redis_reply.h"
#include "proxy/core/worker.h"
#include "proxy/txn/load/commit_delay.h"
#include "proxy/txn/steps/in_flight.h"
#include "proxy/upstream/link.h"

enum {
    MAX_LINKS = 4, /* to one node */
    ROUND_MS = 200,
    LAGGING_ROUND_MS = 20,
    UNLISTED_US = 3 * 1000 * 1000, /* the leader removes a disconnected member sooner */
};

/* The steps on one link that wait for replicas. */
struct kw_txn_replication {
    struct kw_txn_replication *next;
    struct kw_txn_scheduler *scheduler;
    struct kw_link *link;            /* borrowed; its loss is reported before it is freed */
    struct kw_txn_transfer *covered; /* list of the steps that the round in flight is for */
    struct kw_txn_transfer *later;   /* list of the others */
    uint64_t start_us;               /* of the first round for `covered` */
    uint64_t offset;                 /* a replica that has reached it has all of `covered` */
    unsigned durable;                /* replicas that `covered` requires */
    unsigned wanted, count;          /* the argument of the last WAIT, and its reply */
    bool count_is_valid;             /* that many replicas have `covered` */
    bool reads_lease;                /* the last INFO includes the section of the module */
    bool doubtful;                   /* the node may have been demoted after a step in `later` was sent */
};

/*
 * Returns true if a failover may promote the replica. Without a current set, that is any replica that the cluster has
 * not declared failed: the leader removes a member much sooner than that.
 */
static bool is_awaited(const struct kw_node *replica) {
    return replica->sync == KW_SYNC_UNKNOWN ? !replica->failed : replica->sync != KW_SYNC_OUT;
}

static unsigned count_awaited(const struct kw_node *node) {
    unsigned count = 0;
    for (unsigned i = 0; i < node->replica_count; i++) count += is_awaited(node->replicas[i]);
    return count;
}

bool kw_txn_replication_may_have_members(const struct kw_node *node) {
    return count_awaited(node) > 0 || (node->role.has_peers && node->serves_slots);
}

/* ---- Reading INFO */

/* WAIT has counted the replicas with the highest offsets, so the last of those has the writes too. */
static void lower_offset(struct kw_txn_replication *replication, struct kw_arg info) {
    struct kw_arg rest = info;
    uint64_t offset = 0;
    if (!replication->count_is_valid || replication->count == 0) return;
    for (struct kw_online_replica online; kw_node_info_next_replica(&rest, &online);) {
        if (online.offset > offset && kw_node_info_replicas_at(info, online.offset) >= replication->count)
            offset = online.offset;
    }
    if (offset && offset < replication->offset) replication->offset = offset;
}

static bool find_online(struct kw_arg info, const struct kw_node *replica, struct kw_online_replica *online) {
    while (kw_node_info_next_replica(&info, online)) {
        if (online->port == replica->port && kw_arg_equals(online->host, replica->host)) return true;
    }
    return false;
}

/*
 * Behind NAT, a primary lists its replicas under other addresses than the cluster does. Such a member is known to have
 * the writes only if there is an unidentified acknowledgment for every such replica. One that was just listed under its
 * own address has more likely disconnected.
 */
static bool members_have(const struct kw_node *node, struct kw_arg info, uint64_t offset) {
    unsigned unidentified = kw_node_info_replicas_at(info, offset), unlisted = 0;
    uint64_t now_us = kw_worker_now_us(node->worker);
    bool member_is_unlisted = false;
    for (unsigned i = 0; i < node->replica_count; i++) {
        struct kw_node *replica = node->replicas[i];
        struct kw_online_replica online;
        bool listed = find_online(info, replica, &online), has_writes = listed && online.offset >= offset;
        if (listed) {
            replica->identified_until_us = UINT64_MAX;
        } else if (replica->identified_until_us == UINT64_MAX) {
            replica->identified_until_us = now_us + UNLISTED_US;
        }
        unidentified -= has_writes;
        if (now_us >= replica->identified_until_us) {
            member_is_unlisted |= is_awaited(replica);
            unlisted += is_awaited(replica) || !replica->failed;
        } else if (is_awaited(replica) && !has_writes) {
            return false;
        }
    }
    return !member_is_unlisted || unidentified >= unlisted;
}

/* Returns true if the last member lags, but is not promoted without the writes up to `offset` (module/lease/rule.h). */
static bool is_covered(const char *info, uint64_t offset) {
    long long covered = kw_redis_reply_info_number(info, "keyway_covered_offset");
    return covered > 0 && (uint64_t)covered >= offset;
}

/* Returns true if no failover can lose the writes up to the round's offset. */
static bool is_replicated(const struct kw_txn_replication *replication, struct kw_arg info) {
    const struct kw_node *node = replication->link->node;
    if (is_covered(info.data, replication->offset)) return true;
    if (count_awaited(node) > 0) return members_have(node, info, replication->offset);
    return replication->reads_lease && kw_redis_reply_info_number(info.data, "keyway_lease_members") <= 0;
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
    replication->count = text[0] == ':' ? (unsigned)kw_arg_digits(text + 1, text + len) : 0;
    link->node->replicas_lag = replication->count < replication->wanted;
    replication->count_is_valid = !req->attempt.has_queue_error;
    link->confirm.demoted |= kw_starts_with(text, len, "-UNBLOCKED force unblock");
    if (text[0] != ':') finish_steps(&replication->covered, false);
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

static bool is_confirmed(const struct kw_txn_replication *replication, struct kw_arg info) {
    if (kw_node_info_replicas_at(info, replication->offset) < replication->durable) return false;
    if (!is_replicated(replication, info)) return false;
    /* A node without slots may have been replaced, so an empty in-sync set proves nothing. */
    return replication->link->node->serves_slots || replication->count > 0;
}

/* Decides the steps in `covered`, from the INFO of a primary. */
static enum verdict judge_round(const struct kw_txn_replication *replication, struct kw_arg info) {
    const struct kw_link *link = replication->link;
    if (!is_still_primary(replication)) return IN_DOUBT;
    if (is_confirmed(replication, info)) return CONFIRMED;
    if (!link->node->serves_slots) return IN_DOUBT;
    uint64_t waited_us = kw_worker_now_us(link->worker) - replication->start_us;
    return waited_us < kw_request_timeout_us(link->worker) ? PENDING : IN_DOUBT;
}

static void on_status(struct kw_link *link, struct kw_request *req, const char *head KW_UNUSED, size_t len KW_UNUSED) {
    struct kw_txn_replication *replication = req->internal.context;
    struct kw_node_info status;
    char *text = kw_request_copy_reply(req);
    struct kw_arg info = {text, req->reply.bytes};
    bool is_primary = kw_node_info_parse(&status, info.data, info.len) && kw_node_history_verify(link, &status);
    if ((uint64_t)status.stream_offset < replication->offset) replication->offset = (uint64_t)status.stream_offset;
    lower_offset(replication, info);
    enum verdict verdict = is_primary ? judge_round(replication, info) : IN_DOUBT;
    if (verdict != PENDING) finish_steps(&replication->covered, verdict == CONFIRMED);
    /* This link may never be idle, so only its next round inherits the doubt. */
    replication->doubtful = link->confirm.demoted;
    if (link->kind < KW_LINK_SHARED_KINDS) link->confirm.demoted = false;
    kw_free(text);
    end_round(replication);
}

static void cover_later_steps(struct kw_txn_replication *replication) {
    replication->start_us = kw_worker_now_us(replication->link->worker);
    replication->durable = 0;
    replication->offset = UINT64_MAX;
    while (replication->later) {
        struct kw_txn_transfer *transfer = replication->later;
        replication->later = transfer->next;
        transfer->next = replication->covered;
        replication->covered = transfer;
        if (replication->durable < transfer->run->replicas) replication->durable = transfer->run->replicas;
    }
}

static int send_round(struct kw_txn_replication *replication) {
    static const struct kw_reply_handler count = {.reply = on_count};
    static const struct kw_reply_handler status = {.reply = on_status, .lost = on_lost, .keeps_reply = true};
    KW_ASSERT(replication->covered || replication->later);
    struct kw_link *link = replication->link;
    unsigned wanted = count_awaited(link->node);
    bool asks_primary = wanted == 0;
    bool needs_barrier = false;
    if (!replication->covered) {
        cover_later_steps(replication);
    } else if (wanted <= replication->count) {
        wanted = replication->count + 1; /* WAIT would return at once again */
    }
    for (const struct kw_txn_transfer *transfer = replication->covered; transfer; transfer = transfer->next)
        needs_barrier |= transfer->call->needs_barrier;
    if (wanted < replication->durable) wanted = replication->durable;
    replication->wanted = wanted;
    bool lags = link->node->replicas_lag || asks_primary;
    replication->reads_lease = lags;
    int err = kw_replica_acks_send_wait(link, &count, needs_barrier, wanted, lags ? LAGGING_ROUND_MS : ROUND_MS);
    if (!err) link->tail->internal.context = replication;
    if (!err) err = kw_internal_request_send(link, &status, lags ? "INFO replication keyway" : "INFO replication");
    if (!err) link->tail->internal.context = replication;
    return err;
}

struct kw_link *kw_txn_replication_link(const struct kw_txn_run *run, struct kw_node *node, int resp) {
    struct kw_txn_scheduler *scheduler = run->scheduler;
    enum kw_link_kind kind = resp == 3 ? KW_LINK_TXN3 : KW_LINK_TXN;
    /* A round costs a node more than a step, so the steps for a saturated node share the rounds of one link. */
    if (kw_txn_commit_delay_is_saturated(run)) return kw_link_pool_pick(node, kind, 0);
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
