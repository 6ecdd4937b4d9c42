/*
 * Decides which replicas belong to a shard's in-sync set, as in Kafka. Only members are promoted automatically, and
 * durable writes and cross-slot transactions wait for them (docs/internals/durability.md). The set is stored in the
 * slot map (enum kw_sync).
 *
 * A replica is removed only on evidence from its primary: that node still takes writes, and the replica has exited, has
 * not had them for about a second, or has rejected one. The failure of a primary therefore never shrinks its set. A
 * replica joins in two steps, so that writes and the primary's lease depend on it before it can be promoted.
 *
 * The last member gets more time unless it has exited, because the shard would otherwise have no failover. The leader
 * then extends the primary's lease for it. It first records the primary's offset in the map, and the member can be
 * promoted only if it has reached that offset. It then lacks no more than any other member, so the extension covers the
 * writes up to that offset: it takes the place of the member's confirmation.
 *
 * No clock or I/O. Times are in milliseconds on the leader's monotonic clock.
 */
#pragma once

#include "cluster/failover/write_history.h"
#include "cluster/nodes/node_info.h"
#include "cluster/topology/topology.h"

enum {
    KW_SYNC_MEMBERS_MAX = 15, /* a promoted replica's lease also lists the old primary */
    KW_SYNC_LAG_MS = 1000,
    /* How long the last member may lag while its host does not respond. Writes are slower until it has left. */
    KW_SYNC_UNREACHABLE_MS = 5000,
};

/* What a leader remembers about a replica. Zeroed for a new leader. */
struct kw_in_sync_watch {
    enum kw_sync sync;         /* as last seen in the map */
    uint64_t since_ms;         /* when that changed */
    uint64_t primary_ms;       /* of the primary's latest INFO */
    uint64_t target_ms;        /* of the INFO whose offset the replica has yet to reach; 0 if none */
    long long target_offset;   /* that offset */
    uint64_t reached_ms;       /* of the latest INFO whose offset it has reached */
    uint64_t lagging_ms;       /* since when it has had an offset to reach; 0 if it has none */
    uint64_t extended_ms;      /* when this leader last decided to extend the lease, or found such an offset; or 0 */
    uint64_t extended_info_ms; /* of the primary's INFO on which that decision rested */
    uint64_t expired_ms;       /* since when its running primary has had no lease despite the extensions; or 0 */
    bool may_cover;            /* since `lagging_ms`, an extension may have covered a write */
    uint64_t guarding_ms;      /* of the first INFO in which the lease has depended on this joining replica; or 0 */
    uint64_t linked_ms;        /* of the replica's first INFO with its current link; or 0 */
    uint64_t lost_ms;          /* since when it has been known to have exited, or to be replacing its data; or 0 */
    bool was_unleased;         /* since `since_ms`, its primary has served without a lease */
};

struct kw_in_sync_input {
    uint64_t now_ms;
    enum kw_sync sync;                     /* in the committed map */
    const struct kw_node_info *primary;    /* borrowed; latest INFO */
    const struct kw_node_info *replica;    /* borrowed; NULL if there is none */
    uint64_t primary_ms, replica_ms;       /* when they were requested */
    uint64_t unlinked_ms;                  /* when the replica lost its link; otherwise 0 */
    bool has_exited;                       /* the replica refuses connections */
    bool leased;                           /* the primary has a lease, or is about to get one */
    uint64_t granted_ms;                   /* send time of the grant that the next two fields refer to; 0 if none */
    bool confirmed, overdue;               /* the primary's verdict on this member */
    long long owed_offset;                 /* in the committed map */
    uint64_t may_lag_ms;                   /* for how long it may stay a member although it is overdue */
    uint64_t paired_ms;                    /* since when the shard has had slots and only these two nodes; or 0 */
    const struct kw_write_history *writes; /* borrowed; of the primary */
};

struct kw_in_sync_place {
    enum kw_sync sync;
    long long owed_offset; /* see kw_map_node */
    bool extends;          /* once the map has that offset, extend the lease from the time of the primary's INFO */
    bool covers;           /* that extension also confirms the writes that wait */
};

/* Returns the place that the replica should have, and updates `watch`. */
struct kw_in_sync_place kw_in_sync_next(struct kw_in_sync_watch *watch, const struct kw_in_sync_input *input);

/*
 * Returns the first offset that a member may lack if its primary had exited by `exited_ms`. That can be less than
 * `owed_offset`, which also allows for the rest of a lease. It is 0 only if `owed_offset` is.
 */
long long kw_in_sync_owed_after_exit(const struct kw_in_sync_watch *watch, const struct kw_write_history *writes,
                                     long long owed_offset, uint64_t exited_ms);

/* Returns the short form of a replication ID that the slot map stores for a member. */
uint64_t kw_in_sync_history(const char *replication_id);

/* Returns true if this 'failover-max-loss' lets no automatic failover lose a durable write, as its default does. */
bool kw_in_sync_is_lossless(long long max_loss_s);

/* Returns true if the setting allows promoting a replica that is not in sync. See kw_failover_node for `behind_ms`. */
bool kw_in_sync_allows_loss(long long max_loss_s, long long behind_ms);
