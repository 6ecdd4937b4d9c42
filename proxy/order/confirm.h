/*
 * Decides when a reply is confirmed, which means that no automatic failover can take it back. The same rule serves
 * writes, reads and the steps of transactions. upstream/link_seals.h carries it out. No clock or I/O.
 *
 * A seal ends each batch on a link. The primary numbers it, replicates it behind the batch's writes, and returns a
 * receipt (base/seal_wire.h). Each replica reports to the proxy the last number that it has applied.
 *
 *   - A write needs the number of its seal.
 *   - A read needs nothing unless the receipt calls it dirty. It then needs the seal of the write that it may have
 * seen.
 *   - A number is confirmed once every member that its receipt or a later one lists has applied it. The members are
 *     the replicas that a failover may promote. A new one cannot be promoted before it has the earlier seals.
 *   - It is also confirmed if the primary says so. That covers a member that lags, or that this proxy cannot reach.
 *
 * Numbers compare only within an epoch, which is one term of one process as a primary.
 */
#pragma once

#include "base/arg.h"
#include "base/seal_wire.h"
#include "cluster/durability.h"

/* The reply to a seal. */
struct kw_receipt {
    uint64_t epoch, number, read_number, confirmed;
    enum kw_seal_role role;
    unsigned member_count, copy_count;
    const char *copies;  /* borrowed; in the form of the wire */
    struct kw_arg dirty; /* borrowed; a bit for each read */
};

/* Returns false if the bytes are no receipt. */
bool kw_order_confirm_parse(struct kw_arg bytes, struct kw_receipt *receipt);

/*
 * Returns the number that a reply needs, or 0 if it may leave at once. `first` and `last` are the positions of its
 * reads in the seal, from 1. They are 0 for a write.
 */
uint64_t kw_order_confirm_number(const struct kw_receipt *receipt, uint32_t first, uint32_t last);

/* What a replica has last reported to this worker. All zeros is no report. */
struct kw_replica_report {
    uint64_t node, epoch, number;
};

/* A replica according to the proxy's topology. */
struct kw_order_replica {
    uint64_t node;
    bool is_awaited; /* it may be promoted although its primary has no lease */
    struct kw_replica_report report;
};

/* How far the replicas have come, for one requirement. */
struct kw_order_level {
    uint64_t reached;     /* the seals up to this number meet it */
    uint64_t pending;     /* an early seal that does not, or 0 */
    uint64_t pending_us;  /* when that seal's receipt arrived */
    uint64_t observed_us; /* since when receipts have kept arriving while it was pending */
    uint64_t met_us;      /* `pending_us` of the last such seal that has met it */
};

/* What a worker knows about the seals of one primary. All zeros is the initial state. */
struct kw_order_shard {
    uint64_t epoch;
    uint64_t number; /* of the newest receipt that can confirm; the next four fields are from it */
    bool is_leased;
    unsigned member_count, copy_count;
    struct {
        uint64_t node, number;
    } copies[KW_RECEIPT_REPLICAS_MAX];
    uint64_t receipt_us;

    uint64_t confirmed; /* for `auto` */
    /* Entry 0 is for `in-sync`, and entry N for N replicas. */
    struct kw_order_level levels[KW_DURABLE_MAX + 1];
};

/* Takes a receipt whose role is not DEPOSED. One of another epoch starts over. Call the next function afterward. */
void kw_order_confirm_take(struct kw_order_shard *shard, const struct kw_receipt *receipt, uint64_t now_us);

/* Takes a primary's report on its messages, for which it lists itself as a member. Call the next function afterward. */
void kw_order_confirm_take_delivery(struct kw_order_shard *shard, const struct kw_replica_report *report);

/* Returns true if the newest receipt lists this member. */
bool kw_order_confirm_has_member(const struct kw_order_shard *shard, uint64_t node);

/*
 * Raises the shard's numbers after a receipt or a report. `are_all` is false if the topology may omit some replicas,
 * because it does not list their primary as one that serves.
 */
void kw_order_confirm_update(struct kw_order_shard *shard, const struct kw_order_replica *replicas, unsigned count,
                             bool are_all);

/* Returns true if a reply that needs this number of the shard's epoch may leave. */
static inline bool kw_order_confirm_allows(const struct kw_order_shard *shard, uint64_t number,
                                           struct kw_durability durability) {
    if (number > shard->confirmed || (durability.in_sync && number > shard->levels[0].reached)) return false;
    return durability.replicas == 0 || number <= shard->levels[durability.replicas].reached;
}

/* Returns how many replicas have applied the number, up to KW_DURABLE_MAX. */
unsigned kw_order_confirm_count(const struct kw_order_shard *shard, uint64_t number);

/* Returns true if a write with an explicit level should not start, because it would probably end in doubt. */
bool kw_order_confirm_is_stuck(const struct kw_order_shard *shard, struct kw_durability durability, uint64_t now_us);

/* Returns for how long seals have kept failing to reach an entry of `levels`. */
uint64_t kw_order_confirm_lag_us(const struct kw_order_shard *shard, unsigned level);
