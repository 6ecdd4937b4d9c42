/*
 * Decides which of a primary's writes are safe, from the acknowledgments of its replicas. This is the proxy's half of
 * the rule of in_sync.h, for durable writes and for the steps of transactions alike.
 *
 * A proxy sends WAIT and then INFO. WAIT counts any replica, so only INFO shows which ones have acknowledged. A write
 * is safe from an automatic failover in three cases:
 *
 *   - Every replica that may be promoted has it.
 *   - The last member lags, but the leader has recorded an offset without which that member is not promoted.
 *   - No replica may be promoted. One may have just joined, so the primary's lease must list no member either. That
 *     lets a shard's only replica join without waiting for the proxies.
 *
 * No clock or I/O. Times are in microseconds on the caller's monotonic clock.
 */
#pragma once

#include "cluster/durability.h"
#include "cluster/topology/topology.h"

/* A replica of the primary, according to the proxy's topology. */
struct kw_acks_replica {
    const char *host; /* borrowed */
    unsigned port;
    enum kw_sync sync;
    bool failed; /* the cluster considers it down */
    /* Until then, INFO should list it under this address. The caller starts with 0, and keeps it between rounds. */
    uint64_t identified_until_us;
};

struct kw_acks_input {
    uint64_t now_us;
    struct kw_arg info;     /* borrowed and NUL-terminated; the primary's INFO, from right after WAIT */
    uint64_t stream_offset; /* the primary's replication offset in it */
    bool has_lease_section; /* it was asked for the module's section too */
    bool owns_keys;         /* the topology lists the node as a primary that has or imports slots */
    bool is_suspect;        /* the topology lists it as failed, or as a replica */
    unsigned count;         /* the reply to WAIT */
    bool count_is_valid;    /* that many replicas have every write that preceded WAIT */
    struct kw_acks_replica *replicas;
    unsigned replica_count;
};

/* What one round has shown. All fields are replication offsets. */
struct kw_acks {
    uint64_t written;                    /* a replica that has reached it has every write that preceded WAIT */
    uint64_t in_sync;                    /* no automatic failover loses the writes up to it; 0 if that is unknown */
    uint64_t replicated[KW_DURABLE_MAX]; /* entry i has been reached by i + 1 replicas; 0 if there are fewer */
};

/* Returns true if a failover may promote the replica, so that writes must wait for it. */
bool kw_acks_is_awaited(enum kw_sync sync, bool failed);

/* Evaluates a round, and updates `identified_until_us` of the replicas. */
struct kw_acks kw_acks_read(const struct kw_acks_input *input);

/*
 * Lowers `*offset`, which includes some writes that preceded the round's WAIT, to what this round knows about them. It
 * starts as UINT64_MAX. The caller keeps it between rounds, because a lagging replica never reaches a busy primary's
 * current offset.
 */
void kw_acks_locate(const struct kw_acks *acks, uint64_t *offset);

/* Returns how many replicas have reached the offset, up to KW_DURABLE_MAX. */
unsigned kw_acks_count(const struct kw_acks *acks, uint64_t offset);

/* Returns true if the writes up to the offset have that durability. */
bool kw_acks_satisfy(const struct kw_acks *acks, uint64_t offset, struct kw_durability durability);
