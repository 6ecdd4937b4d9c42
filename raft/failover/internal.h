/* What failover.c (what is next, and the news), failover/steps.c and manual.c (those who want one) share. */
#ifndef KW_RAFT_FAILOVER_INTERNAL_H
#define KW_RAFT_FAILOVER_INTERNAL_H

#include <sys/queue.h>

#include "cluster/failover/plan.h"
#include "raft/failover/failover.h"
#include "raft/failover/lost_writes.h"
#include "raft/failover/maintenance.h"
#include "raft/failover/reporter.h"
#include "raft/failover/votes.h"
#include "raft/leader/task.h"
#include "raft/state/map.h"
#include "raft/store/node.h"

/* The process of a primary (restart.c). Followers track it too. */
struct kw_failover_process {
    char run_id[KW_RUN_ID_LEN + 1];  /* "": not known, or the node is not a primary */
    char history[KW_RUN_ID_LEN + 1]; /* the replication ID of that run */
    bool restarted;                  /* another run has replaced it, and has not been accepted yet */
    bool suspect;                    /* it is down or has restarted, or has not reported its run ID since it returned */
    uint64_t down_ms;                /* when it was last seen down */
    uint64_t version;                /* of the replicated record that was last loaded; 0: there is none */
    uint64_t save_ms;                /* when this node last submitted that record */
};

/* What this leader remembers of a Redis node. */
struct kw_failover_memory {
    enum kw_health health; /* by the majority */
    uint64_t health_ms, relieved_ms;
    struct kw_failover_process process;
    unsigned slots;                     /* that it owns by the map */
    uint64_t astray_ms;                 /* since when it does not follow its successor; 0: it does, or has none */
    char successor[KW_TOPO_ID_LEN + 1]; /* of a replaced primary, until it has a copy of that shard; else "" */
    bool misled;                        /* ... it has followed another shard meanwhile, and may have the keys of that */
    bool delegated;                     /* failover of its shard is left to Redis Cluster (failover/access.c) */
};

struct kw_failover {
    struct kw_task task;
    uv_loop_t *loop;
    struct kw_failover_options options;
    struct kw_prober *prober; /* own; NULL: no cluster is attached */
    struct kw_reporter *reporter;
    struct kw_lost *lost;     /* own */
    struct kw_tender *tender; /* own; NULL while closing */
    struct kw_votes votes;
    uint64_t outseen_ms;  /* since when another node reaches more Redis nodes than this leader; 0: none does */
    uint64_t transfer_ms; /* when this leader last tried to transfer the leadership; 0: never */
    uv_timer_t tick;
    struct kw_map *map; /* own reference; `memories` belong to its nodes */
    struct kw_failover_memory *memories;
    struct kw_failover_op op;
    uint64_t op_version; /* of its record; 0: none runs */
    bool foreign;        /* a newer version wrote it: it is left to others */
    struct kw_failover_progress progress;
    struct kw_failover_next doing; /* the step that is under way */
    uint64_t doing_ms;             /* since when */
    uint64_t doing_version;        /* for which operation */
    bool busy;
    uint64_t ended_ms;
    LIST_HEAD(, kw_failover_waiter) waiters;
    const char *cancelled;    /* why the last operation was given up; static */
    struct kw_str alarm;      /* own; "": there is none */
    struct kw_str step_error; /* own; the last error reply in the running operation, empty if there is none */
    uint64_t step_error_ms;   /* when the first one arrived */
    uint64_t leads_since_ms;
    uint64_t cross_slot_undecided_ms; /* since when the cross-slot record has been absent; 0: it exists */
    bool saving_cross_slot;           /* a write of that record is in flight */
    bool leads;
};

static inline bool kw_failover_enabled(const struct kw_failover *failover) {
    return *failover->options.enabled;
}

static inline const struct kw_meta_state *kw_failover_state(const struct kw_failover *failover) {
    return kw_raft_node_state(failover->options.raft_node);
}

/* Returns the probe of the node at that index of the map, or NULL. Borrowed until the next turn. */
static inline const struct kw_probe *kw_failover_probe_at(const struct kw_failover *failover, unsigned index) {
    return kw_failover_probe(failover, failover->map->nodes[index].id);
}

/* Reads the operation that is committed, if it has changed. */
void kw_failover_take_op(struct kw_failover *failover);

/* The prober has news. `ctx`: the failover. */
void kw_failover_news(void *ctx, const struct kw_probe *probe);

/* ---- the Redis nodes */

/* Watches those of the committed map, if that has changed. */
void kw_failover_take_map(struct kw_failover *failover);
/* Replaced primaries that are back become replicas (rejoin.c). */
void kw_failover_bring_back(struct kw_failover *failover, uint64_t now);

/* ---- restarted primaries (restart.c) */

/* Updates `process` for every node. The leader also stores it in the replicated state. */
void kw_failover_track_processes(struct kw_failover *failover);
/* Lets the current process of the primary at `index` serve, even if it has restarted. */
void kw_failover_accept_restart(struct kw_failover *failover, unsigned index);
/* Returns true if the running failover has chosen a replica to replace the primary `id`. */
bool kw_failover_is_replacing(const struct kw_failover *failover, const char *id);

/* ---- access to the Redis nodes (failover/access.c) */

/* Updates `delegated` for every node. */
void kw_failover_mark_delegated(struct kw_failover *failover);
/* Keeps the planner from choosing a replica that the service cannot promote safely. */
void kw_failover_restrict(const struct kw_failover *failover, unsigned index, struct kw_failover_node *node);
/*
 * Appends what impairs this metadata node's access, as a sentence without its subject, or nothing. Returns the number
 * of Redis nodes that are up but reject it or deny it commands.
 */
unsigned kw_failover_describe_access(const struct kw_failover *failover, struct kw_str *out);
/* Logs the start and the end of such a problem. Call it regularly. */
void kw_failover_log_access(const struct kw_failover *failover);

/* ---- steps; a bool says whether the step is under way */

/* The step is over. What did not succeed is not tried again at once. */
void kw_failover_done_step(struct kw_failover *failover, bool good);
/*
 * Submits the change from the committed operation `before` to `after`, with `map` unless that is NULL. A NULL operation
 * stands for no failover. Every change of step goes through here, and must satisfy kw_failover_op_may_follow(). Returns
 * as kw_task_submit() does.
 */
int kw_failover_transition(struct kw_failover *failover, const struct kw_failover_op *before,
                           const struct kw_failover_op *after, const struct kw_map *map, kw_raft_node_done *done,
                           void *ctx);
/* Commits the planner's next operation, or cancels the running one if `op` is NULL. */
bool kw_failover_record_op(struct kw_failover *failover, const struct kw_failover_op *op);
/* Commits the map in which node `to` is the primary, and the end of the operation. */
bool kw_failover_finish(struct kw_failover *failover, unsigned to);
/* Sends the command of that action to node `id`. */
bool kw_failover_send_step(struct kw_failover *failover, const char *id, enum kw_failover_action action);
/*
 * Promotes `replica`. `fn` gets an integer when the replica had missed so many slots. It has no effect when it arrives
 * late (KW_FAILOVER_EXPIRE_MS), or where the node was started anew: it may have lost its data. 0, or as
 * kw_prober_command.
 */
int kw_takeover_send(struct kw_prober *prober, const char *replica, const struct kw_meta_state *state,
                     kw_control_link_reply_fn *fn, void *ctx);
/* TAKEOVER, once a majority has confirmed that this node leads. */
bool kw_failover_take_over(struct kw_failover *failover);

/* ---- those who asked for a failover */

/* Answers those whose operation has begun; with `from` only those of that primary. `why` NULL: it is done. */
void kw_failover_answer_all(struct kw_failover *failover, const char *from, const char *why);

#endif
