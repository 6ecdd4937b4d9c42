/*
 * Executes one step of a failover, which is either a Raft record or a command to a Redis node. failover.c lists the
 * steps of a promotion in order.
 *
 * Each step that has started ends in kw_failover_loop_finish_step(). A node's reply is noted in `failover->progress`,
 * where the planner sees it. Nothing is retried here: after a failure, the planner chooses the step again.
 */
#include <string.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "cluster/failover/witness.h"
#include "cluster/nodes/server_module.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"
#include "meta/failover/lease.h"

/* ---- steps that commit a record */

static void on_recorded(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_failover *failover = ctx;
    if (!code && result) code = result->code;
    if (code) kw_log(KW_LOG_NOTICE, "failover: Cannot record a step: %s.", kw_error_text(code));

    /* INFO from before an accepted order shows the old roles. */
    if (failover->step.action == KW_DO_ACCEPT_ORDER) failover->ended_ms = kw_clock_ms();
    kw_failover_loop_finish_step(failover, code == 0);
    kw_task_unref(&failover->task);
}

/* The write is a compare-and-set on the versions of the record and the map, so a stale decision commits nothing. */
int kw_failover_step_transition(struct kw_failover *failover, const struct kw_failover_op *before,
                                const struct kw_failover_op *after, const struct kw_map *map, kw_raft_node_done *done,
                                void *ctx) {
    KW_ASSERT(kw_failover_op_may_follow(before, after));
    KW_ASSERT(!map || before);
    struct kw_str text = {0};
    if (after) kw_failover_op_print(&text, after);
    uint64_t expect = before ? failover->op_version : KW_EXPECT_ABSENT;
    struct kw_meta_record record = kw_meta_record_set(KW_META_OPERATIONS, KW_FAILOVER_KEY, text.data, text.len, expect);
    int err = kw_task_submit(&failover->task, &record, map, failover->map->version, done, ctx);
    kw_str_deinit(&text);
    return err;
}

/* Returns true if `before` has chosen a replica, and `after` cancels the failover or chooses another one. */
static bool gives_up_candidate(const struct kw_failover_op *before, const struct kw_failover_op *after) {
    if (!before || before->step != KW_FAILOVER_PROMOTE) return false;
    return !after || strcmp(after->to, before->to) != 0;
}

/*
 * Returns a map that skips the term which the candidate was offered, or NULL if it was offered none.
 *
 *   1. In term T, replica R runs TAKEOVER and takes term T+1. It freezes before any other node hears of that.
 *   2. The leader gives R up, and the old primary acknowledges writes again.
 *   3. R resumes. Its order would be the latest, so the shard would follow R and discard those writes.
 *
 * The shard therefore continues in term T+2, which voids R's order.
 */
static struct kw_map *skip_term(const struct kw_map *map, const char *candidate) {
    int to = kw_map_find(map, candidate);
    if (to < 0) return NULL;

    int primary = map->nodes[to].primary_index;
    if (primary < 0 || primary == to) return NULL;
    if (!map->nodes[primary].term) return NULL;
    return kw_map_abandon(map, (unsigned)to);
}

bool kw_failover_step_record_op(struct kw_failover *failover, const struct kw_failover_op *op) {
    const struct kw_failover_op *before = kw_failover_running_op(failover);
    struct kw_map *fresh = NULL;
    if (gives_up_candidate(before, op)) fresh = skip_term(failover->map, before->to);

    int err = kw_failover_step_transition(failover, before, op, fresh, on_recorded, failover);
    kw_map_unref(fresh);
    return err == 0;
}

static void empty_in_sync_set(struct kw_map *map, int primary) {
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary_index == primary) kw_map_node_forget_sync(&map->nodes[i]);
    }
}

/* Returns true if the running failover is about this shard, but the order comes from another promotion. */
static bool supersedes_op(const struct kw_failover *failover, const struct kw_failover_next *order, int shard) {
    if (!failover->op_version) return false;
    if (order->is_own_order) return false;
    return kw_handover_primary(failover->map, failover->op.from) == shard;
}

/* Records a promotion that has already happened on the nodes. The observer adds the new primary's epoch later. */
bool kw_failover_step_accept_order(struct kw_failover *failover, const struct kw_failover_next *next) {
    const struct kw_map *map = failover->map;
    int from = map->nodes[next->node].primary_index;
    struct kw_map *fresh = kw_map_promote(map, from, next->node, map->nodes[from].config_epoch, false);
    fresh->nodes[next->node].term = next->term;

    /* After any other promotion than the running one, it is unknown which replicas have the new primary's writes. */
    if (!next->is_own_order) empty_in_sync_set(fresh, (int)next->node);
    kw_log(KW_LOG_WARNING, "failover: Recording %s as the primary, because its shard already obeys that order.",
           kw_failover_node_name(&map->nodes[next->node]));

    int err;
    if (supersedes_op(failover, next, from)) {
        failover->cancel_reason = "the shard has a later order";
        err = kw_failover_step_transition(failover, &failover->op, NULL, fresh, on_recorded, failover);
    } else {
        struct kw_str bytes = {0};
        struct kw_meta_record record = kw_meta_record_map(&bytes, fresh, map->version);
        err = kw_task_submit(&failover->task, &record, NULL, 0, on_recorded, failover);
        kw_str_deinit(&bytes);
    }
    kw_map_unref(fresh);
    return err == 0;
}

/*
 * A former primary has the shard's writes up to the promotion. After a planned failover, it also replicates already,
 * and the first lease of its successor lists it. It starts to join at once, because the shard may have no other
 * replica.
 */
static void describe_former_primary(const struct kw_failover *failover, struct kw_map_node *node) {
    node->left_ms = kw_clock_wall_us() / 1000 - (kw_clock_ms() - failover->progress.since_ms);
    if (failover->op.reason != KW_FAILOVER_PLANNED) return;

    const struct kw_node_info *info = kw_failover_node_info(failover, node->id);
    if (!info) return;
    if (kw_node_info_is_replica(info) && info->lease == KW_LEASE_HELD) node->sync = KW_SYNC_JOINING;
}

/* If the map has changed in the meantime, nothing is committed and the step is repeated. */
bool kw_failover_step_commit_promotion(struct kw_failover *failover, unsigned to) {
    KW_ASSERT(failover->op_version);
    KW_ASSERT(to < failover->map->node_count);

    bool dead = failover->op.reason != KW_FAILOVER_PLANNED;
    int from = kw_map_find(failover->map, failover->op.from);
    struct kw_map *fresh = kw_map_promote(failover->map, from, to, failover->progress.epoch, dead);
    if (kw_failover_node_is_primary(failover, from)) describe_former_primary(failover, &fresh->nodes[from]);

    int err = kw_failover_step_transition(failover, &failover->op, NULL, fresh, on_recorded, failover);
    kw_map_unref(fresh);
    return err == 0;
}

/* ---- the nodes' replies */

/* Notes the role, slots and epoch that the chosen replica reports in CLUSTER NODES. */
static void note_view(struct kw_failover *failover, const redisReply *reply) {
    if (reply->type != REDIS_REPLY_STRING) return;
    struct kw_topology_view *view;
    int err = kw_topology_view_parse(&view, reply->str, reply->len, "127.0.0.1");
    if (err) return;

    struct kw_failover_progress *progress = &failover->progress;
    progress->primary = kw_topology_view_self_primary(view);
    kw_topology_view_self_claims(view, &progress->slots, &progress->epoch);
    progress->highest_epoch = kw_topology_view_highest_epoch(view);

    const struct kw_meta_state *state = kw_failover_state(failover);
    int shard = kw_handover_primary(kw_meta_state_map(state), failover->op.from);
    progress->handover_known = kw_handover_is_known(state, shard, view);

    progress->view_ms = failover->step_started_ms; /* the view is only known to be as recent as the request */
    if (!progress->first_view_ms) progress->first_view_ms = kw_clock_ms();
    kw_topology_view_free(view);
}

/* REVOKE returns the milliseconds that are left of the replica's promise. The planner also waits out EXTEND. */
static void note_revoke(struct kw_failover *failover, const redisReply *reply) {
    struct kw_failover_progress *progress = &failover->progress;
    progress->revoke_ms = failover->step_started_ms;

    bool has_promise_ended = reply->type == REDIS_REPLY_INTEGER && reply->integer <= 0;
    if (!has_promise_ended) {
        progress->unleased_ms = 0;
    } else if (!progress->unleased_ms) {
        progress->unleased_ms = kw_clock_ms();
    }
}

/* This reply does not complete the promotion. The planner relies on the VIEW that follows, as a new leader must. */
static void note_takeover(struct kw_failover *failover, const redisReply *reply) {
    if (reply->type == REDIS_REPLY_STATUS && strcmp(reply->str, "ELECTION") == 0) {
        failover->progress.needs_election = true;
    } else if (reply->type == REDIS_REPLY_INTEGER) {
        kw_log(KW_LOG_NOTICE, "failover: Assigned the new primary %lld slot%s of its shard that it did not know about.",
               reply->integer, reply->integer == 1 ? "" : "s");
    }
}

/* A reply says nothing about a record that was committed after its command was sent, which may name other nodes. */
static bool is_step_current(const struct kw_failover *failover) {
    return failover->step_op_version == failover->op_version;
}

static void note_success(struct kw_failover *failover, const redisReply *reply) {
    struct kw_failover_progress *progress = &failover->progress;
    if (!is_step_current(failover)) return;

    switch (failover->step.action) {
    case KW_DO_PAUSE:
        progress->paused_ms = failover->step_started_ms;
        progress->pause_confirmed_ms = kw_clock_ms();
        break;
    case KW_DO_RESUME: progress->resumed = true; break;
    case KW_DO_REVOKE: note_revoke(failover, reply); break;
    case KW_DO_VIEW: note_view(failover, reply); break;
    case KW_DO_TAKEOVER: note_takeover(failover, reply); break;
    default: break;
    }
}

static void note_error(struct kw_failover *failover, const char *error) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING, "failover: A Redis node rejected a step: %.200s", error);
    if (!is_step_current(failover)) return;
    if (failover->step.node >= failover->map->node_count) return; /* the map has shrunk since */

    const struct kw_map_node *node = &failover->map->nodes[failover->step.node];
    if (!failover->step_error.len) failover->step_error_ms = kw_clock_ms();
    kw_str_clear(&failover->step_error);
    kw_str_printf(&failover->step_error, "node %s:%u rejected a step (%.200s)", node->host, node->port, error);
}

/* `reply` is NULL if the connection was lost. The command may have run all the same. */
static void on_reply(void *ctx, const redisReply *reply) {
    struct kw_failover *failover = ctx;
    if (failover->task.closing) return;

    bool ok = reply && reply->type != REDIS_REPLY_ERROR;
    if (ok) {
        note_success(failover, reply);
    } else if (reply) {
        note_error(failover, reply->str);
    } else if (failover->step.action == KW_DO_RESUME) {
        failover->unanswered_resume_ms = kw_clock_ms();
    }
    kw_failover_loop_finish_step(failover, ok);
}

/* ---- steps that send a command */

static bool send_with_deadline(struct kw_failover *failover, const char *id, int argc, const char **argv) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    struct kw_node_route route = {.prober = failover->prober, .id = id};
    route.deadline_us = kw_authority_tag_deadline_us(failover->authority, probe, KW_FAILOVER_PAUSE_EXPIRE_MS);
    return kw_authority_send(failover->authority, route, on_reply, failover, argc, argv, NULL) == 0;
}

/*
 * No PAUSE is sent while an earlier RESUME can still arrive. Otherwise:
 *
 *   1. A leader starts to cancel a failover, and its RESUME is delayed.
 *   2. Its successor pauses the primary, and sees that the replica has caught up.
 *   3. The RESUME arrives, and the primary acknowledges writes that the promotion discards.
 */
static bool send_pause(struct kw_failover *failover, const char *id) {
    if (kw_clock_ms() - failover->unanswered_resume_ms <= KW_FAILOVER_PAUSE_EXPIRE_MS) return false;

    const char *argv[] = {"CLIENT", "PAUSE", KW_DECIMAL(KW_FAILOVER_HOLD_MS), "WRITE"};
    return send_with_deadline(failover, id, KW_ARRAY_LEN(argv), argv);
}

static bool send_resume(struct kw_failover *failover, const char *id) {
    const char *argv[] = {"CLIENT", "UNPAUSE"};
    return send_with_deadline(failover, id, KW_ARRAY_LEN(argv), argv);
}

static bool send_view(struct kw_failover *failover, const char *id) {
    const char *argv[] = {"CLUSTER", "NODES"};
    return kw_failover_node_read(failover, id, on_reply, failover, KW_ARRAY_LEN(argv), argv) == 0;
}

/*
 * A replica that restarts forgets a REVOKE, and may renew the old primary's lease. Its serial then differs, so the
 * earlier reply no longer counts as proof that the lease has ended.
 */
static bool send_revoke(struct kw_failover *failover, const char *id) {
    struct kw_failover_progress *progress = &failover->progress;
    long long serial = kw_failover_node_probe(failover, id)->info.lease_serial;
    if (serial != progress->revoke_serial) progress->revoke_ms = 0;
    progress->revoke_serial = serial;

    const char *argv[] = {KW_LEASE_COMMAND, "REVOKE", failover->op.from};
    return kw_failover_node_command(failover, id, on_reply, failover, KW_ARRAY_LEN(argv), argv) == 0;
}

static bool send_bump(struct kw_failover *failover, const char *id) {
    failover->progress.bumped_ms = failover->step_started_ms;
    failover->progress.view_ms = 0; /* the planner must query the epochs again */
    return kw_failover_takeover_bump_epoch(failover, id, on_reply);
}

/* An operator or a raised 'failover-max-loss' can also promote a replica for which this does not hold. */
static bool has_durable_writes(const struct kw_failover *failover, const char *id) {
    const struct kw_node_info *info = kw_failover_node_info(failover, id);
    int index = kw_map_find(failover->map, id);
    if (!info || index < 0) return false;

    const struct kw_map_node *node = &failover->map->nodes[index];
    if (node->sync != KW_SYNC_IN || info->offset + 1 < node->owed_offset) return false;
    return kw_witness_is_valid(info) && !info->diverged;
}

/* The attempt is noted before it is sent, because it can promote the replica even if no reply ever arrives. */
static bool send_takeover(struct kw_failover *failover, const char *id) {
    failover->progress.takeover_ms = failover->step_started_ms;
    failover->progress.view_ms = 0; /* the planner must query the role again */
    failover->progress.has_durable_writes = has_durable_writes(failover, id);

    kw_failover_lease_prepare(failover);
    return kw_failover_takeover_send(failover, id, failover->op.may_elect, on_reply, failover) == 0;
}

bool kw_failover_step_send(struct kw_failover *failover, const char *id, enum kw_failover_action action) {
    failover->step_started_ms = kw_clock_ms();
    failover->step_op_version = failover->op_version;

    switch (action) {
    case KW_DO_PAUSE: return send_pause(failover, id);
    case KW_DO_REVOKE: return send_revoke(failover, id);
    case KW_DO_TAKEOVER: return send_takeover(failover, id);
    case KW_DO_VIEW: return send_view(failover, id);
    case KW_DO_BUMP: return send_bump(failover, id);
    default: KW_ASSERT(action == KW_DO_RESUME); return send_resume(failover, id);
    }
}

/* ---- the quorum read before TAKEOVER */

/* Returns true if TAKEOVER was sent. */
static bool take_over_unless_stale(struct kw_failover *failover) {
    /* A record that was committed during the read may name another replica, which the planner has not checked. */
    kw_failover_tracker_load_op(failover);
    if (!is_step_current(failover)) return false;

    /*
     * The planner saw that the old primary was paused or had no lease, and both last only for a while. After a slow
     * read, that node could be acknowledging writes again, which the promotion would discard.
     */
    if (kw_clock_ms() - failover->step_started_ms >= KW_FAILOVER_QUORUM_READ_MS) return false;
    return kw_failover_step_send(failover, failover->op.to, KW_DO_TAKEOVER);
}

static void on_confirmed(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_failover *failover = ctx;
    bool sent = false;
    if (!code && !failover->task.closing) sent = take_over_unless_stale(failover);
    if (!sent) kw_failover_loop_finish_step(failover, false);
    kw_task_unref(&failover->task);
}

/*
 * TAKEOVER is irreversible, so it gets a quorum read of its own, after the planner's decision. Without one:
 *
 *   1. Leader A commits replica R as the candidate, and loses the leadership without noticing.
 *   2. Leader B cancels the failover, or promotes another replica.
 *   3. A promotes R. Two primaries acknowledge writes, and those of the loser are discarded.
 *
 * The script's deadline then covers any delay after the read (takeover.c).
 */
bool kw_failover_step_promote(struct kw_failover *failover) {
    KW_ASSERT(failover->op_version);
    KW_ASSERT(failover->op.step == KW_FAILOVER_PROMOTE);

    failover->step_started_ms = kw_clock_ms();
    failover->step_op_version = failover->op_version;
    int err = kw_authority_confirm(failover->authority, on_confirmed, failover);
    if (err) return false;
    failover->task.refs++;
    return true;
}
