/*
 * The servers' own atomic slot migration, on Redis 8.8 and Valkey 9.1 with the module. The source forks, and sends a
 * snapshot of the window and then the later writes. It pauses all writes for the handover, in which the target takes
 * the slots. Clients are not redirected before that, and large keys block neither node.
 *
 * It is experimental, and runs only if the operator requests it, because the servers drop the pending entries of
 * trimmed stream messages. See decision 21.
 *
 * The functions run as part of a step (internal.h). Loop thread only.
 */
#pragma once

#include "base/arg.h"
#include "base/args.h"
#include "cluster/migration/op.h"
#include "cluster/nodes/node_info.h"
#include "cluster/topology/topology.h"

struct kw_failover;
struct kw_map;
struct kw_migration;
struct kw_probe;

enum kw_migration_atomic_job_state { KW_JOB_NONE, KW_JOB_RUNNING, KW_JOB_COMMITTED, KW_JOB_FAILED, KW_JOB_STATES };

/* What one node reports about the window. lua/scripts/migration/atomic.lua describes the states. */
struct kw_migration_atomic_report {
    bool received; /* if false, the node is unreachable and the other fields are zero */
    enum kw_migration_atomic_job_state state;
    char peer[KW_TOPO_ID_LEN + 1];  /* the job's other node */
    char owner[KW_TOPO_ID_LEN + 1]; /* of the window, in this node's view; "" if it has none */
    bool owns;                      /* that is this node */
    bool moved;                     /* its latest job for the window has succeeded */
    bool busy;                      /* a new job has to wait */
    bool able;                      /* it has the module, and permits the commands */
    bool has_open_slot;             /* one that is migrating key by key */
    bool full;                      /* it is low on memory */
    long long replicas, offset;     /* connected replicas, and the replication offset */
    char replid[KW_RUN_ID_LEN + 1]; /* of that offset */
    unsigned slots;                 /* how many it owns */
    uint64_t highest_epoch;         /* in its view */
};

/* This leader's knowledge of the recorded window. Zeroed when the step changes. */
struct kw_migration_atomic_window {
    struct kw_migration_atomic_report source, target;
    bool started;                              /* this leader has started a job */
    struct kw_replication_position checkpoint; /* what the target's replicas must reach */
    uint64_t checkpoint_ms;                    /* when it was set; 0 if there is none */
    long long replicas;                        /* how many have reached it */
    /* The source's history when it had given up the window, and an offset that includes the deletion of the keys. */
    struct kw_replication_position deletion;
    unsigned deleted_on; /* replicas that have acknowledged that offset, according to the source */
    char problem[160];   /* why the job failed, or "" */
};

struct kw_migration_atomic_state {
    struct kw_migration_atomic_window window;
    unsigned failures;                /* windows that have failed in a row */
    bool subscribed;                  /* a proxy collects notifications from the target */
    struct kw_args libraries, latest; /* owned; the source's function libraries before and after the job */
};

/*
 * Returns a node in the shards of these two primaries whose server release rules out atomic migration, or NULL. A node
 * that has not responded yet does not count, so each window checks again. Needs no step.
 */
const struct kw_probe *kw_migration_atomic_find_unsupported(struct kw_failover *failover, const struct kw_map *map,
                                                            const char *from, const char *to);
/* Returns true if the operator has requested atomic migration, and MEASURE has found no reason to fall back. */
bool kw_migration_atomic_is_chosen(const struct kw_migration *mig);
/* MEASURE: sets mig->fallback for the next window. Replies to this step may set it later. */
void kw_migration_atomic_check(struct kw_migration *mig);
/*
 * ACCEPT and CONFIRM: keeps an earlier job from deleting the imported keys when a replica of the target is promoted
 * (module/migration/handover_guard.c). A replica that has needed a full synchronization misses the first call.
 */
void kw_migration_atomic_keep_imports(struct kw_migration *mig);
/* Makes the next window migrate key by key, unless `reason` is KW_FALLBACK_NONE. Keeps the first reason. */
void kw_migration_atomic_fall_back(struct kw_migration *mig, enum kw_migration_fallback reason);
/* POLL: starts, watches or cancels the window's job. */
void kw_migration_atomic_poll(struct kw_migration *mig);
/* Returns the delay before the next POLL. */
unsigned kw_migration_atomic_poll_delay_ms(const struct kw_migration *mig);
/* Call this when a failover begins, even during a step. Returns true if a POLL of the failed source delays it. */
bool kw_migration_atomic_on_failover(struct kw_migration *mig);
