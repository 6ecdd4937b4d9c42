/* The state and functions that the files in meta/failover share. */
#pragma once

#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "cluster/failover/in_sync.h"
#include "cluster/failover/plan.h"
#include "meta/failover/failover.h"
#include "meta/failover/vote_sender.h"
#include "meta/failover/votes.h"
#include "meta/leader/task.h"
#include "meta/maintenance/maintenance.h"
#include "meta/state/map.h"
#include "raft/node.h"

/* The arguments of KW.LEASE EXTEND, all from one INFO of the primary. */
struct kw_lease_extension {
    char member[KW_TOPO_ID_LEN + 1]; /* "" if there is none */
    long long serial, stamp;
    long long owed_offset; /* the map must have this one first */
    bool covers;           /* see kw_in_sync_place */
};

/* What the leader remembers about a replica that may need a full synchronization (rebuild.c). */
struct kw_failover_rebuild {
    long long gap;              /* a distance to its primary's offset; -1 for another history, 0 for none */
    uint64_t since_ms, seen_ms; /* when it first and last had that distance */
    long long offset;           /* its own, at `since_ms` */
    bool stuck;
    uint64_t excluded_until_ms; /* it stays out of the in-sync set until then */
    uint64_t next_ms;           /* no automatic rebuild starts before then */
};

/* What a node knows about the banned nodes (membership.c). */
struct kw_failover_membership_report {
    long long serial, asked_serial; /* of the lists that it answers, and of those in the latest request; 0 if none */
    uint64_t asked_ms;
    bool was_allowed; /* that request let it forget them */
    bool knows_banned;
    bool has_marks; /* a banned node is the other end of one of its migrating slots */
    bool misses_returned;
};

/* What the leader asks of the nodes (membership.c). */
struct kw_failover_membership {
    struct kw_str banned, returned; /* owned; the IDs to forget and to know again, each followed by a comma */
    long long serial;               /* grows with each change of either list */
    uint64_t record_version;        /* of the bans from which they are derived */
    uint64_t forgotten_ms;          /* when a node last forgot one */
    bool is_saving;                 /* a change of the bans is in flight */
};

/* The leader's in-memory state for one Redis node. */
struct kw_failover_node_state {
    enum kw_health health; /* as determined by a majority vote */
    bool busy, was_busy;   /* likewise; see kw_failover_node */
    bool is_known_busy;    /* a majority finds it busy, and not just those whose votes decide */
    bool was_unreachable;  /* its host has not responded, and the node has not been told to reconnect since */
    uint64_t health_ms;
    uint64_t served_ms;                  /* Unix time until which it was seen serving; followers track it too */
    uint64_t aborted_ms;                 /* when its last failover was canceled */
    uint64_t excused_ms;                 /* until then, a large key that it migrates explains why it is unresponsive */
    struct kw_write_history writes;      /* of a primary; followers track it too */
    struct kw_failover_saves saves;      /* followers track it too */
    uint64_t paired_ms;                  /* since when its shard has had slots and exactly two nodes; or 0 */
    struct kw_in_sync_watch watch;       /* of a replica */
    struct kw_failover_rebuild rebuild;  /* of a replica */
    uint64_t granted_ms;                 /* send time of this leader's last grant that the node accepted; 0 if none */
    uint64_t grant_retry_ms;             /* no grant is sent before then */
    uint64_t promises_retry_ms;          /* nor are the promises */
    uint64_t serial;                     /* of its lease, from before the quorum read */
    bool grant_due;                      /* when that read completes */
    struct kw_lease_extension extension; /* of a primary's lease, which is yet to be sent */
    bool kept;                           /* a restarted primary may serve again */
    char kept_run_id[KW_RUN_ID_LEN + 1]; /* the process for which that was decided */
    bool forced;                         /* an operator has decided that */
    unsigned slots;                      /* number of slots that it owns in the map */
    uint64_t detached_ms;                /* since when a replica has reported the primary role; or 0 */
    uint64_t disputed_ms;                /* since when the nodes have listed slots under this replica; or 0 */
    uint64_t reconnect_ms;               /* when a replica was last told to check its primary's address */
    bool has_its_slots;                  /* this leader has verified that, since any claim that it knows of */
    uint64_t reclaim_ms;                 /* when it last tried to */
    bool accepts_empty_slots; /* an operator lets this primary take back slots whose keys a stale claim has deleted */
    bool delegated;           /* failover of its shard is left to Redis Cluster (failover/access.c) */
    struct kw_failover_membership_report membership;
};

struct kw_failover {
    struct kw_task task;
    uv_loop_t *loop;
    struct kw_failover_options options;
    struct kw_authority *authority;     /* owned; NULL while closing */
    struct kw_failure_detector *prober; /* owned; NULL if no cluster is attached */
    struct kw_vote_sender *vote_sender;
    LIST_HEAD(, loss_case) losses;      /* owned; newest first (loss_report.c) */
    struct kw_maintenance *maintenance; /* owned; NULL while closing */
    struct kw_votes votes;
    struct kw_failover_membership membership;
    uint64_t better_peer_ms; /* since when another node has reached more Redis nodes; 0: none does */
    uint64_t transfer_ms;    /* when this leader last tried to transfer the leadership; 0: never */
    uv_timer_t tick;
    uint64_t idle_map_version, idle_since_ms; /* the cluster has had this map, healthy and idle, since then */
    struct kw_map *map;                       /* owned reference; `node_states` is parallel to its nodes */
    struct kw_failover_node_state *node_states;
    struct kw_failover_op op;
    uint64_t op_version; /* version of its record; 0 if no failover is running */
    bool op_unsupported; /* written by a newer version, so this node ignores it */
    struct kw_failover_progress progress;
    struct kw_failover_next step; /* the step in progress */
    uint64_t step_started_ms;     /* when it started */
    uint64_t step_op_version;     /* the operation that it belongs to */
    bool busy;                    /* that step has not finished */
    uint64_t ended_ms;            /* when a role or the leader last changed; earlier INFO may have old roles */
    unsigned bump_turn;           /* selects the next node that helps to break a tie of epochs */
    LIST_HEAD(, kw_failover_waiter) waiters;
    const char *cancel_reason;         /* static; why the last operation was canceled */
    struct kw_str alarm;               /* owned; empty if there is none */
    char alarm_id[KW_TOPO_ID_LEN + 1]; /* the node that it is about */
    struct kw_str step_error;          /* owned; the running operation's last error reply, or empty */
    uint64_t step_error_ms;            /* when the first one arrived */
    uint64_t leader_since_ms;
    uint64_t unanswered_resume_ms; /* when a leader may last have sent a RESUME that has no reply */
    bool saving_sets;              /* a change of the in-sync sets is in flight */
    bool confirming_grants;        /* so is the quorum read that precedes grants */
    bool is_leader;
};

static inline const struct kw_meta_state *kw_failover_state(const struct kw_failover *failover) {
    return kw_raft_node_state(failover->options.raft_node);
}

/* `failover` may be NULL. */
static inline bool kw_failover_is_leader(const struct kw_failover *failover) {
    return failover && failover->is_leader;
}

/* Returns the committed record of the running failover, or NULL. */
static inline const struct kw_failover_op *kw_failover_running_op(const struct kw_failover *failover) {
    return failover->op_version ? &failover->op : NULL;
}

/* Returns true if a failover is running, and node `id` is its old primary. */
static inline bool kw_failover_is_replacing(const struct kw_failover *failover, const char *id) {
    return failover->op_version && strcmp(failover->op.from, id) == 0;
}

/* Returns true if a failover is running for this reason. */
static inline bool kw_failover_has_reason(const struct kw_failover *failover, enum kw_failover_reason reason) {
    return failover->op_version && failover->op.reason == reason;
}

/* Returns the node's index in the map, or -1 if it is unknown or `failover` is NULL. */
static inline int kw_failover_node_index(const struct kw_failover *failover, const char *id) {
    return failover ? kw_map_find(failover->map, id) : -1;
}

/* Returns the probe of the node at that index of the map, or NULL. Valid for this loop iteration. */
static inline const struct kw_probe *kw_failover_node_probe_at(const struct kw_failover *failover, unsigned index) {
    KW_ASSERT(index < failover->map->node_count);
    return kw_failover_node_probe(failover, failover->map->nodes[index].id);
}

enum { KW_FAILOVER_TICK_MS = 250, KW_DECIMAL_SIZE = 24 };

static inline const char *kw_failover_decimal(char out[KW_DECIMAL_SIZE], long long number) {
    snprintf(out, KW_DECIMAL_SIZE, "%lld", number);
    return out;
}

/* Formats a number as the argument of a command. The text lives until the end of the enclosing block. */
#define KW_DECIMAL(number) kw_failover_decimal((char[KW_DECIMAL_SIZE]){0}, (long long)(number))

/* ---- loop.c */

/* Asks the planner for the next step and starts it, unless one is running. */
void kw_failover_loop_evaluate(struct kw_failover *failover);
/* Finishes the current step and schedules the next one, after a short delay if it failed. */
void kw_failover_loop_finish_step(struct kw_failover *failover, bool ok);
/* Lets a restarted primary serve again, whatever its replicas have. Returns NULL, or a static reason for failure. */
const char *kw_failover_loop_keep_primary(struct kw_failover *failover, const char *id);

/* ---- health.c */

/* Updates each node's health from the majority vote. */
void kw_failover_health_update(struct kw_failover *failover, uint64_t now);
/* Sends this follower's view of the Redis nodes to the leader. */
void kw_failover_health_send_vote(struct kw_failover *failover);
/* Transfers the leadership if another metadata node reaches more Redis nodes. */
void kw_failover_health_check_reachability(struct kw_failover *failover);

/* ---- data_age.c */

/* Updates `served_ms` for every node. Call it once per tick. */
void kw_failover_data_age_track_serving(struct kw_failover *failover);
/* Adds the latest INFO of every primary to its `writes`. */
void kw_failover_data_age_track_writes(struct kw_failover *failover);
/* Returns the Unix time until which the replica at that index has its shard's writes, or 0 if that is unknown. */
uint64_t kw_failover_data_age_complete_until_ms(const struct kw_failover *failover, unsigned index);

/* ---- disk.c */

/* Updates `saves` for every node. Call it once per tick. */
void kw_failover_disk_track(struct kw_failover *failover);
/* Logs why the primary at that index is about to be replaced, and records that as an event. */
void kw_failover_disk_report(struct kw_failover *failover, unsigned primary);

/* ---- tracker.c */

/* Reloads the committed operation if it has changed. */
void kw_failover_tracker_load_op(struct kw_failover *failover);
/* Fails the waiting requests if a node has been rejecting the current step for a long time. */
void kw_failover_tracker_report_stuck_step(struct kw_failover *failover);

/* ---- promises.c */

/* Call it on every tick of the leader. */
void kw_failover_promises_copy(struct kw_failover *failover);

/* ---- loss_report.c */

/* Starts tracking after `to` has replaced `from`. `last` is the latest INFO of `from`. */
void kw_failover_loss_report_track(struct kw_failover *failover, const struct kw_map_node *from,
                                   const struct kw_map_node *to, const struct kw_node_info *last);
/* Stops tracking the nodes that are not in `map`, or all nodes if it is NULL. */
void kw_failover_loss_report_prune(struct kw_failover *failover, const struct kw_map *map);

/* ---- node.c; probes and INFO are valid for this loop iteration */

/* Returns the node's latest INFO, or NULL if its current process has sent none. */
const struct kw_node_info *kw_failover_node_info(const struct kw_failover *failover, const char *id);
/* Returns the probe of a node that has sent INFO and has not exited, or else NULL. `index` may be -1. */
const struct kw_probe *kw_failover_node_running_probe(const struct kw_failover *failover, int index);
/* The same, but the node must also be responding to this metadata node. */
const struct kw_probe *kw_failover_node_up_probe(const struct kw_failover *failover, int index);
/* Returns true if the node is up, reports the primary role, and is not fenced. */
bool kw_failover_node_is_serving(const struct kw_failover *failover, int index);
/* Returns true if the map lists the node as a primary. `index` may be -1. */
bool kw_failover_node_is_primary(const struct kw_failover *failover, int index);
/* Returns true if the map lists the node as a replica of a known primary. */
bool kw_failover_node_is_replica(const struct kw_map_node *node);
/* Returns true if a script has failed for another reason than a busy node or its deadline. */
bool kw_failover_node_is_lasting_error(const redisReply *reply);

/* Returns "host:port" in one of two static buffers, which alternate. */
const char *kw_failover_node_name(const struct kw_map_node *node);
/* Handles a reply of the node at that index of the current map. It is not called if there is none, or no such node. */
typedef void kw_node_reply_fn(struct kw_failover *failover, int index, const redisReply *reply, uint64_t sent_ms);
/* Returns false if kw_failover_node_command() has failed. */
bool kw_failover_node_send(struct kw_failover *failover, const char *id, kw_node_reply_fn *fn, int argc,
                           const char **argv);
/* Returns true if the node is a primary in the map, and its new process has not had a lease yet. */
bool kw_failover_node_has_restarted(const struct kw_failover *failover, unsigned index);

/* ---- repairs between failovers (roles.c, claims.c and rebuild.c) */

/* Returns the nodes to the roles and slots that the map records (roles.c). */
void kw_failover_roles_restore(struct kw_failover *failover, uint64_t now);
/* Promotes a primary again that gossip has demoted. A quorum must have just confirmed the map. */
void kw_failover_claims_restore_primary(struct kw_failover *failover, const struct kw_map_node *node);
/* Undoes any stale claim of the node at that index of the map, and checks that its shard has its slots. */
void kw_failover_claims_review(struct kw_failover *failover, unsigned index, uint64_t now);
/* Checks whether the node at that index of the map is a stuck replica, and rebuilds it if that is safe. */
void kw_failover_rebuild_if_stuck(struct kw_failover *failover, unsigned index, uint64_t now);

/* ---- membership.c */

/* Bans the former primaries that need it, and brings the nodes' tables in line with the bans. Leader only. */
void kw_failover_membership_review(struct kw_failover *failover, uint64_t now);
/* Returns true if the other nodes may not know this one. */
bool kw_failover_membership_is_banned(const struct kw_failover *failover, const char *id);

/* ---- in_sync.c */

/* Returns true if the replaced primary at that index has become a replica, and no longer claims slots. */
bool kw_failover_in_sync_has_rejoined(const struct kw_failover *failover, int replaced);
/* Requests the INFO that the review needs. Call it four times per second. */
void kw_failover_in_sync_poll(struct kw_failover *failover);
/* Commits the changes to the sets, and brings the nodes' leases up to date. Leader only. */
void kw_failover_in_sync_review(struct kw_failover *failover);

/* ---- access.c */

/* Returns who should fail over the node's shard, given the access that it grants. `ctx` is the failover. */
enum kw_failover_mode kw_failover_access_wanted_mode(void *ctx, const struct kw_probe *probe);
/* Updates `delegated` for every node. */
void kw_failover_access_mark_delegated(struct kw_failover *failover);
/* Keeps the planner from choosing a replica that the service cannot promote safely. */
void kw_failover_access_restrict(const struct kw_failover *failover, unsigned index, struct kw_failover_node *node);
/*
 * Appends what impairs this metadata node's access, as a sentence without its subject, or nothing. Returns the number
 * of Redis nodes that are up but reject it or deny it commands.
 */
unsigned kw_failover_access_describe(const struct kw_failover *failover, struct kw_str *out);
/* Logs the start and the end of such a problem. Call it regularly. */
void kw_failover_access_log(const struct kw_failover *failover);

/* ---- step.c; a bool result is true if the step was started */

/*
 * Submits the change from the committed operation `before` to `after`, with `map` unless that is NULL. A NULL operation
 * means no failover. Every change of step goes through here, and must satisfy kw_failover_op_may_follow(). Returns as
 * kw_task_submit() does.
 */
int kw_failover_step_transition(struct kw_failover *failover, const struct kw_failover_op *before,
                                const struct kw_failover_op *after, const struct kw_map *map, kw_raft_node_done *done,
                                void *ctx);
/* Commits the planner's next operation, or cancels the running one if `op` is NULL. */
bool kw_failover_step_record_op(struct kw_failover *failover, const struct kw_failover_op *op);
/* Commits the map in which node `to` is the primary, and deletes the operation. */
bool kw_failover_step_commit_promotion(struct kw_failover *failover, unsigned to);
/* Commits the planner's KW_DO_ACCEPT_ORDER. */
bool kw_failover_step_accept_order(struct kw_failover *failover, const struct kw_failover_next *next);
/* Sends the command of that action to node `id`. */
bool kw_failover_step_send(struct kw_failover *failover, const char *id, enum kw_failover_action action);
/* Sends the current step, TAKEOVER, after a quorum read. */
bool kw_failover_step_promote(struct kw_failover *failover);

/* ---- takeover.c */

/*
 * Promotes node `id`. An integer reply is the number of slots that it had missed. The script does nothing if it arrives
 * after KW_FAILOVER_EXPIRE_MS, or if the node has restarted and may have lost its data. The status ELECTION means that
 * the node needs one, which it starts only with `may_elect`. Returns as kw_failover_node_command() does.
 */
int kw_failover_takeover_send(const struct kw_failover *failover, const char *id, bool may_elect,
                              kw_control_link_reply_fn *fn, void *ctx);
/* Appends the IDs, each after a comma, of the nodes whose claims take no slot from that primary's shard. */
void kw_failover_takeover_print_outranked(struct kw_str *out, const struct kw_map *map, int shard);
/* Gives the node the highest epoch. `fn` may be NULL, and gets `failover` as its context. */
bool kw_failover_takeover_bump_epoch(struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn);

/* ---- manual.c */

/*
 * Completes the requests whose operation has started, only for primary `from` if given. Skips the request that wrote
 * the record with `except_version`, if that is not 0. `why` is NULL on success.
 */
void kw_failover_manual_complete(struct kw_failover *failover, const char *from, uint64_t except_version,
                                 const char *why);
