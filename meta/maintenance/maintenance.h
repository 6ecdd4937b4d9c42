/*
 * Maintains the Redis nodes while this metadata node is the leader:
 *
 * - Applies the settings that failover needs, and restores the previous values (cluster/nodes/node_config.h).
 * - Applies the stored settings to nodes that restart or join. A leader change alone applies nothing.
 * - Checks that every primary accepts writes and can run scripts.
 *
 * A step that fails is retried, and is reported as a problem until it succeeds. Each node gets its own connection, so
 * that a slow step never delays failure detection. Loop thread only.
 */
#pragma once

#include <uv.h>

#include "base/str.h"
#include "cluster/nodes/failure_detector.h"
#include "meta/leader/authority.h"
#include "meta/state/map.h"

struct kw_maintenance;
struct kw_raft_node;

enum kw_node_problem {
    KW_PROBLEM_MANAGED_SETTINGS,
    KW_PROBLEM_STORED_SETTINGS,
    KW_PROBLEM_SCRIPTS,
    KW_PROBLEM_REJOIN,
    KW_PROBLEM_SLOTS,
    KW_PROBLEM_OPEN_SLOT,
    KW_PROBLEM_LEASE, /* this kind and the later ones make the cluster degraded */
    KW_PROBLEM_ABANDONED_MARK,
    KW_PROBLEM_WRITES,
    KW_PROBLEM_KINDS,
};

enum kw_failover_mode {
    KW_FAILOVER_UNDECIDED, /* leave the node's settings as they are */
    KW_FAILOVER_BY_KEYWAY,
    KW_FAILOVER_BY_REDIS,
};

struct kw_maintenance_options {
    struct kw_raft_node *raft_node; /* borrowed, like the other pointers */
    const struct kw_authority *authority;
    const struct kw_control_link_auth *auth;
    struct kw_failure_detector *const *prober; /* points to NULL while no cluster is attached */
    /* Returns whose failover the Redis node should be configured for. */
    enum kw_failover_mode (*wanted_mode)(void *ctx, const struct kw_probe *probe);
    void *ctx;
};

struct kw_maintenance *kw_maintenance_new(uv_loop_t *loop, const struct kw_maintenance_options *options);
void kw_maintenance_free(struct kw_maintenance *maint);

/* Sets the nodes to maintain. `map` is borrowed for the call. Pass NULL if this node is not the leader. */
void kw_maintenance_set_map(struct kw_maintenance *maint, const struct kw_map *map);

/* Starts the steps that are due. Call it several times per second. */
void kw_maintenance_tick(struct kw_maintenance *maint);

/*
 * Restores the previous settings on all nodes and turns their leases off, within 3 seconds. `done` runs once, possibly
 * before this returns. `failures` is a RESP array with a message for each node that was not restored, borrowed for the
 * call. It is NULL if the leadership was lost or another release is running. If the cluster stays attached, the nodes
 * are managed again a few seconds later. Unless `wait_for_all` is set, a node that is not known to be running fails
 * without a wait.
 */
typedef void kw_maintenance_released_fn(void *ctx, const struct kw_str *failures);
void kw_maintenance_release(struct kw_maintenance *maint, bool wait_for_all, kw_maintenance_released_fn *done,
                            void *ctx);

/* Records and logs the error with which node `id` fails. `error` is copied. NULL clears the problem. */
void kw_maintenance_problem_report(struct kw_maintenance *maint, const char *id, enum kw_node_problem kind,
                                   const char *error);

/*
 * Returns how many nodes have the problem. If any do and `message` is not NULL, appends a description with one node's
 * error and the remedy. `maint` may be NULL.
 */
unsigned kw_maintenance_problem_count(const struct kw_maintenance *maint, enum kw_node_problem kind,
                                      struct kw_str *message);

/* Returns true if node `id` has the problem. */
bool kw_maintenance_problem_exists(const struct kw_maintenance *maint, const char *id, enum kw_node_problem kind);
/* Returns true if node `id` rejects writes because it cannot save them. */
bool kw_maintenance_problem_is_misconf(const struct kw_maintenance *maint, const char *id);

/* Returns false during and shortly after kw_maintenance_release(), when nothing may be applied to node `id`. */
bool kw_maintenance_may_manage(const struct kw_maintenance *maint, const char *id);

/* Returns true if a leader has applied the settings that failover needs to the node's current process. */
bool kw_maintenance_settings_are_applied(const struct kw_maintenance *maint, const struct kw_probe *probe);
