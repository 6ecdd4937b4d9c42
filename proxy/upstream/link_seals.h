/*
 * Holds replies until they are confirmed, by the rules of order/confirm.h. link_batch.h sends the seals, and
 * replica_watch.h gets the replicas' reports. No link blocks meanwhile. Worker thread only.
 *
 * A waiter is a request that has left its link's queue with a reply. A client's request ends in
 * kw_link_user.confirmed(), and an internal one in its handler.
 */
#pragma once

#include <sys/queue.h>

#include "proxy/core/request.h"
#include "proxy/order/confirm.h"
#include "proxy/upstream/replica_watch.h"

/* Linked by attempt.link_next, oldest first. */
struct kw_seal_waiters {
    struct kw_request *head, *tail;
};

struct kw_link_seals {
    struct kw_seal_waiters unsealed; /* the next seal in flight follows their commands */
    struct kw_seal_waiters numbered; /* they wait for the replicas */
    uint64_t epoch;                  /* of those numbers */
    LIST_ENTRY(kw_link) entry;       /* in node->seals.waiting if `is_listed` */
    bool is_listed;
    bool is_repeating; /* kw_link_seals_repeat() has sent a seal here, which has no reply yet */
};

struct kw_node_seals {
    struct kw_replica_watch watch; /* for a replica; the other fields are for a primary */
    struct kw_replica_watch delivery;
    struct kw_order_shard shard;
    LIST_HEAD(kw_waiting_links, kw_link) waiting; /* borrowed; includes every link with numbered waiters */
    uint64_t repeated_us;
    unsigned steps; /* of transactions, that are in flight or wait for the replicas */
};

/* Why a reply cannot be confirmed. */
struct kw_seal_doubt {
    enum { KW_DOUBT_LINK_LOST, KW_DOUBT_TIMED_OUT, KW_DOUBT_REJECTED } cause;
    const char *why; /* borrowed; a clause for an error message */
};

enum { KW_SEALS_REPEAT_MS = 10 };

extern const struct kw_reply_handler kw_link_seals_receipt_handler;

/* Makes a client's request a waiter. A seal must follow it: see attempt.is_sealed and kw_link_batch_force_seal(). */
void kw_link_seals_hold(struct kw_link *link, struct kw_request *req);

/*
 * Adds an internal waiter for a reply that has just arrived, and returns it. `read` is that command's position in its
 * seal, or 0 for a write. If it has more reads, set internal.number to their count. The handler's
 * `reply` is called without text once it is confirmed, and `lost` otherwise.
 */
struct kw_request *kw_link_seals_await(struct kw_link *link, uint32_t read, struct kw_durability durability,
                                       const struct kw_reply_handler *handler, void *context);

static inline bool kw_link_seals_have_waiters(const struct kw_link_seals *seals) {
    return seals->unsealed.head || seals->numbered.head;
}

/* Releases the waiters with attempt.needs_no_seal. */
void kw_link_seals_release_exempt(struct kw_link *link);

/* Releases the waiters that are confirmed now. Call it after a report of one of this primary's replicas. */
void kw_link_seals_update(struct kw_node *primary);

/* Sends a seal without commands, unless one was sent just now, to learn how far the replicas have come. */
void kw_link_seals_repeat(struct kw_node *primary);
/* Does that wherever replies wait. Call it every KW_SEALS_REPEAT_MS, until it returns false. */
bool kw_link_seals_repeat_all(struct kw_worker *worker);

/* Ends the waiters that have run out of time. Call it on every tick. */
void kw_link_seals_tick(struct kw_link *link, uint64_t now_us, uint64_t timeout_us);
/* Ends all waiters of a closed link, oldest first. */
void kw_link_seals_on_lost(struct kw_link *link, const char *why);
