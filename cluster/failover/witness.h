/*
 * Decides whether promoting a replica preserves every durable write. With "durable" d, each acknowledged write is on d
 * of a shard's n replicas, so any n - d + 1 of them include one that has it (quorum intersection).
 *
 * A witness is a replica that still has every write that it confirmed. No I/O; thread-safe.
 */
#pragma once

#include "cluster/durability.h"
#include "cluster/failover/plan.h"

/* Keys of the records, in the metadata table "families", that exist before a proxy uses a value of "durable". */
#define KW_DURABLE_KEY_FORMAT  "durable-%u"
#define KW_DURABLE_IN_SYNC_KEY "durable-in-sync"
enum { KW_DURABLE_KEY_SIZE = 24 };

/* The nodes have a copy of those records: the lowest number, or 0, plus this flag (meta/failover/promises.c). */
enum { KW_PROMISES_IN_SYNC = 0x10 };

/* Returns false if the replica has restarted or is resynchronizing. */
bool kw_witness_is_valid(const struct kw_node_info *replica);

/* Returns true if replica `one` is known to have every write of their primary that `other` has. Both need `info`. */
bool kw_witness_covers(const struct kw_failover_node *one, const struct kw_failover_node *other);

/*
 * Returns true if `candidate` covers n - d + 1 witnesses, including itself. Only reports from `since_ms` onward count.
 * `primary` and `candidate` are indexes into input->nodes.
 */
bool kw_witness_has_quorum(const struct kw_failover_input *input, unsigned primary, unsigned candidate,
                           uint64_t since_ms);
