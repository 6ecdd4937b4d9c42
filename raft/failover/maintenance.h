/*
 * Maintains the Redis nodes while this metadata node leads:
 *
 * - Applies the settings that failover needs, and restores the previous values (cluster/topology/node_config.h).
 * - Holds back resynchronization in a shard whose primary may have lost durable writes.
 * - Applies the stored settings to nodes that restart or join. A leader change alone applies nothing.
 * - Checks that every primary can run scripts.
 *
 * A step that fails is retried, and is reported as a problem until it succeeds. Each node gets its own connection, so
 * that a slow step never delays failure detection. Thread of the loop.
 */
#ifndef KW_RAFT_FAILOVER_MAINTENANCE_H
#define KW_RAFT_FAILOVER_MAINTENANCE_H

#include <stdbool.h>
#include <uv.h>

#include "base/str.h"
#include "raft/failover/failover.h"
#include "raft/state/map.h"

struct kw_tender;

enum kw_node_problem {
    KW_PROBLEM_MANAGED_SETTINGS,
    KW_PROBLEM_STORED_SETTINGS,
    KW_PROBLEM_SCRIPTS,
    KW_PROBLEM_REJOIN,
    KW_PROBLEM_KINDS,
};

/* `failover` and `options` are borrowed until kw_tender_free. */
struct kw_tender *kw_tender_new(uv_loop_t *loop, const struct kw_failover *failover,
                                const struct kw_failover_options *options);
void kw_tender_free(struct kw_tender *tender);

/* Sets the nodes to maintain. `map` is borrowed for the call. Pass NULL if this node is not the leader. */
void kw_tender_follow(struct kw_tender *tender, const struct kw_map *map);

/* Starts the steps that are due. Call it several times per second. */
void kw_tender_tick(struct kw_tender *tender);

/*
 * Restores the previous settings on all nodes, within 3 seconds. `done` runs once, possibly before this returns.
 * `failures` is a RESP array with a message for each node that was not restored, borrowed for the call. It is NULL if
 * the leadership was lost or another release is running. If the cluster stays attached, the nodes are managed again a
 * few seconds later. Unless `wait_for_all` is set, a node that is not known to be running fails without a wait.
 */
typedef void kw_tender_released_fn(void *ctx, const struct kw_str *failures);
void kw_tender_release(struct kw_tender *tender, bool wait_for_all, kw_tender_released_fn *done, void *ctx);

/* Records and logs the error with which node `id` fails. `error` is copied. NULL clears the problem. */
void kw_tender_report(struct kw_tender *tender, const char *id, enum kw_node_problem kind, const char *error);

/*
 * Returns how many nodes have the problem. If any do and `message` is not NULL, appends a description with one node's
 * error and the remedy. `tender` may be NULL.
 */
unsigned kw_tender_problem(const struct kw_tender *tender, enum kw_node_problem kind, struct kw_str *message);

/* Returns true if node `id` has the problem. */
bool kw_tender_has_problem(const struct kw_tender *tender, const char *id, enum kw_node_problem kind);

/* Returns true if a leader has applied the settings that failover needs to the node's current process. */
bool kw_tender_has_configured(const struct kw_tender *tender, const struct kw_probe *probe);

/* Returns the tender of `failover`, borrowed, or NULL if `failover` is NULL. */
struct kw_tender *kw_failover_tender(const struct kw_failover *failover);

#endif
