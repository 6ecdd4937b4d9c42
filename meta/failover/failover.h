/*
 * Failover. Every metadata node monitors the Redis nodes and votes. The leader executes the steps that
 * cluster/failover/plan.h chooses, one at a time, and records them so that a new leader can resume. Redis
 * Cluster's own elections are disabled (meta/maintenance/). failover.c describes a promotion step by step.
 *
 * Loop thread only.
 */
#pragma once

#include <uv.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/nodes/failure_detector.h"
#include "meta/leader/authority.h"
#include "meta/settings/settings.h"

struct kw_failover;
struct kw_maintenance;
struct kw_meta_state;
struct kw_raft_node;
struct kw_topology;

struct kw_failover_options {
    struct kw_raft_node *raft_node;          /* borrowed */
    const struct kw_meta_settings *settings; /* borrowed; read on each use */
    const struct kw_control_link_auth *auth; /* for the Redis nodes; borrowed */
    /* Returns true once all proxies have stopped using the primary that the operation with this version replaces. */
    bool (*fenced)(void *ctx, uint64_t version);
    /* Returns kw_observer_topology(). With `refreshes`, the nodes are also polled again soon. */
    const struct kw_topology *(*observe)(void *ctx, bool refreshes);
    void *ctx;
};

struct kw_failover *kw_failover_new(uv_loop_t *loop, const struct kw_failover_options *options);
/*
 * Call this after entries were applied, the role changed, or a proxy acknowledged a fence. This and the following
 * functions do nothing if `failover` is NULL.
 */
void kw_failover_update(struct kw_failover *failover);

/* Records the vote of another metadata node. The arguments are copied, and struct kw_vote describes them. */
void kw_failover_health_record_vote(struct kw_failover *failover, uint64_t voter, struct kw_arg text,
                                    unsigned inaccessible, struct kw_arg problem);

/* Returns true if another metadata node has sent this leader a vote in the last second. */
bool kw_failover_health_hears_from(const struct kw_failover *failover, uint64_t voter);

/*
 * Replaces the primary `from` with `to`, or with the best replica if `to` is NULL. `force` proceeds even if the primary
 * is unreachable, without waiting for the replica to catch up. `done` runs once, possibly inline, with NULL on success
 * or the reason for the failure.
 */
typedef void kw_failover_done(void *ctx, const char *why);
void kw_failover_manual_request(struct kw_failover *failover, const char *from, const char *to, bool force,
                                kw_failover_done *done, void *ctx);

/*
 * Returns why a failed primary cannot be replaced, or NULL if there is none or this node is not the leader. Borrowed
 * until the next loop iteration.
 */
const char *kw_failover_loop_alarm(const struct kw_failover *failover);

/*
 * Returns the number of metadata nodes that cannot do their part in a failover. A follower knows only about itself.
 * Unless `out` is NULL, appends a RESP string for each, with the cause and the fix.
 */
unsigned kw_failover_access_problems(const struct kw_failover *failover, struct kw_str *out);

/*
 * Returns true if Redis node `id` (NULL: any node) rejects this metadata node, or denies a command that `capabilities`
 * (enum kw_capability) need. If so, appends a clause that names the node and the cause to `out`.
 */
bool kw_failover_access_find_obstacle(const struct kw_failover *failover, const char *id, unsigned capabilities,
                                      struct kw_str *out);

/* Returns true if this metadata node finds the Redis node unresponsive, or has seen it exit. */
bool kw_failover_access_is_down(const struct kw_failover *failover, const char *id);
/*
 * Returns true if the Redis node is down, is loading, or is a primary without a lease. A node that only rejects
 * this metadata node is available.
 */
bool kw_failover_access_is_unavailable(const struct kw_failover *failover, const char *id);
/* The same, except for a busy node, whose requests merely wait. */
bool kw_failover_access_is_outage(const struct kw_failover *failover, const char *id);

/*
 * Returns why the planner would promote no member if this primary crashed now, as a static string. Returns NULL if it
 * would promote one, or if the node is unknown. Works on any metadata node.
 */
const char *kw_failover_loop_forecast(const struct kw_failover *failover, const char *id);

/* Returns the credentials for the Redis nodes, which live as long as the process. `failover` must not be NULL. */
const struct kw_control_link_auth *kw_failover_node_auth(const struct kw_failover *failover);

/* Returns the error with which a node rejects the running failover, or NULL. Valid for this loop iteration. */
const char *kw_failover_tracker_step_error(const struct kw_failover *failover);

/*
 * Returns how many milliseconds of writes replica `id` lacks, up to its primary's last report. The result does not grow
 * during an outage. It is 0 only if the replica has every reported write, and -1 if it is unknown.
 */
long long kw_failover_data_age_ms(const struct kw_failover *failover, const char *id);

/* Returns true if the leader has found that replica `id` cannot catch up without a full synchronization. */
bool kw_failover_rebuild_is_needed(const struct kw_failover *failover, const char *id);
/* Returns NULL if node `id` may be rebuilt now, and otherwise a static reason. */
const char *kw_failover_rebuild_check(const struct kw_failover *failover, const char *id);

enum kw_failover_rebuild_result {
    KW_REBUILD_STARTED,
    KW_REBUILD_RETRY,  /* repeat the call; the replica may still be leaving the in-sync set */
    KW_REBUILD_FAILED, /* only this result has a `why`, which is borrowed for the call */
};
typedef void kw_failover_rebuild_done(void *ctx, enum kw_failover_rebuild_result result, const char *why);
/* Starts a full synchronization of a replica that has passed that check. `done` may run before this returns. */
void kw_failover_rebuild_start(struct kw_failover *failover, const char *id, kw_failover_rebuild_done *done, void *ctx);

/*
 * Returns true while a former primary's claim could delete keys if the open window between these two shards closed.
 * The IDs are those of any of their nodes. Leader only.
 */
bool kw_failover_membership_risks_claim(const struct kw_failover *failover, const char *source_id,
                                        const char *target_id);
/* Returns NULL if node `id` may be removed from the cluster, and otherwise a static reason. */
const char *kw_failover_membership_check_removal(const struct kw_failover *failover, const char *id);
/* Removes a node that has passed that check. Repeat it until it returns true: the running nodes have forgotten it. */
bool kw_failover_membership_remove(struct kw_failover *failover, const char *id);
/* Lets a removed node join again. Repeat it until it returns true. */
bool kw_failover_membership_admit(struct kw_failover *failover, const char *id);

/* Returns the nth message about writes lost in the last hour, or NULL. Valid for this iteration. */
const char *kw_failover_loss_report_message(const struct kw_failover *failover, unsigned nth);

/* Returns this node's view of a Redis node, or NULL. Valid for this loop iteration. */
const struct kw_probe *kw_failover_node_probe(const struct kw_failover *failover, const char *id);

/*
 * Returns true if Redis node `id` is known to run without the Keyway module. keyway-cli attaches a cluster only if
 * every node has it, but a node can restart without it. Such a node ignores locks, so it is reported, and is not
 * promoted or given slots.
 */
bool kw_failover_node_lacks_module(const struct kw_failover *failover, const char *id);

/* Returns true if some running nodes are Redis and others Valkey. Then describes two of them, unless `out` is NULL. */
bool kw_failover_node_products_differ(const struct kw_failover *failover, struct kw_str *out);

/* Refreshes that view, unless a refresh is already pending. */
void kw_failover_node_query(struct kw_failover *failover, const char *id);
/* Returns true if the node has reached this position in that view. Otherwise, refreshes the view. */
bool kw_failover_node_poll_position(struct kw_failover *failover, const char *id,
                                    const struct kw_replication_position *at);

/* Returns this node's authority to change the Redis nodes, borrowed until `failover` is closed. It must not be NULL. */
struct kw_authority *kw_failover_node_authority(const struct kw_failover *failover);

/* Sends a command on the node's monitoring connection, as kw_authority_send() does. */
int kw_failover_node_command(const struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn,
                             void *ctx, int argc, const char **argv);
/* Sends a read-only command on the node's monitoring connection, as kw_authority_query() does. */
int kw_failover_node_read(const struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn, void *ctx,
                          int argc, const char **argv);

/* Returns the maintenance state of `failover`, borrowed, or NULL if `failover` is NULL. */
struct kw_maintenance *kw_failover_node_maintenance(const struct kw_failover *failover);

/* Fails pending requests at once. The memory is freed from the loop. */
void kw_failover_close(struct kw_failover *failover);

/* Returns true if node `id` cannot write to disk, or could not when it went down. */
bool kw_failover_disk_has_failed(const struct kw_failover *failover, const char *id);
