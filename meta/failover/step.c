/* Executes the steps of a failover, as Raft records and as commands to the Redis nodes. A failed step is retried. */
#include <string.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "cluster/nodes/server_module.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"

enum { CONFIRM_TAKEOVER_MS = 100 }; /* the plan's input goes stale after this */

static void on_recorded(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_failover *failover = ctx;
    if (!code && result) code = result->code;
    if (code) kw_log(KW_LOG_NOTICE, "failover: Cannot record a step: %s.", kw_error_text(code));
    if (failover->step.action == KW_DO_ACCEPT_ORDER)
        failover->ended_ms = kw_clock_ms(); /* earlier INFO has old roles */
    kw_failover_loop_finish_step(failover, code == 0);
    kw_task_unref(&failover->task);
}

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

/* A replica that is given up may have been promoted all the same, so a later term must void its order. */
bool kw_failover_step_record_op(struct kw_failover *failover, const struct kw_failover_op *op) {
    const struct kw_failover_op *before = failover->op_version ? &failover->op : NULL;
    const struct kw_map *map = failover->map;
    bool gives_up = before && before->step == KW_FAILOVER_PROMOTE && (!op || strcmp(op->to, before->to) != 0);
    int to = gives_up ? kw_map_find(map, before->to) : -1, primary = to < 0 ? -1 : map->nodes[to].primary_index;
    struct kw_map *fresh =
        primary >= 0 && primary != to && map->nodes[primary].term ? kw_map_abandon(map, (unsigned)to) : NULL;
    bool sent = kw_failover_step_transition(failover, before, op, fresh, on_recorded, failover) == 0;
    kw_map_unref(fresh);
    return sent;
}

/* The observer adds the new primary's epoch. */
bool kw_failover_step_accept_order(struct kw_failover *failover, const struct kw_failover_next *next) {
    const struct kw_map *map = failover->map;
    int from = map->nodes[next->node].primary_index;
    struct kw_map *fresh = kw_map_promote(map, from, next->node, map->nodes[from].config_epoch, false);
    struct kw_str bytes = {0};
    fresh->nodes[next->node].term = next->term;
    for (unsigned i = 0; i < fresh->node_count && !next->is_own_order; i++) {
        if (fresh->nodes[i].primary_index == (int)next->node) kw_map_node_forget_sync(&fresh->nodes[i]);
    }
    kw_log(KW_LOG_WARNING, "failover: Recording %s as the primary, because its shard already obeys that order.",
           kw_failover_node_name(&map->nodes[next->node]));
    struct kw_meta_record record = kw_meta_record_map(&bytes, fresh, map->version);
    bool ends_op = failover->op_version && !next->is_own_order && kw_handover_primary(map, failover->op.from) == from;
    if (ends_op) failover->cancel_reason = "the shard has a later order";
    int err = ends_op ? kw_failover_step_transition(failover, &failover->op, NULL, fresh, on_recorded, failover)
                      : kw_task_submit(&failover->task, &record, NULL, 0, on_recorded, failover);
    kw_str_deinit(&bytes);
    kw_map_unref(fresh);
    return err == 0;
}

/*
 * A former primary has the shard's writes up to the promotion. After a planned failover, it also replicates already,
 * and the first lease of its successor lists it. It starts to join at once, because the shard may have no other
 * replica.
 */
static void describe_former_primary(const struct kw_failover *failover, struct kw_map_node *node) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, node->id);
    node->left_ms = kw_clock_wall_us() / 1000 - (kw_clock_ms() - failover->progress.since_ms);
    if (failover->op.reason != KW_FAILOVER_PLANNED || !probe || !probe->info_ms) return;
    if (kw_node_info_is_replica(&probe->info) && probe->info.lease == KW_LEASE_HELD) node->sync = KW_SYNC_JOINING;
}

/* If the map has changed in the meantime, nothing is committed and the step is repeated. */
bool kw_failover_step_commit_promotion(struct kw_failover *failover, unsigned to) {
    KW_ASSERT(failover->op_version && to < failover->map->node_count);
    bool dead = failover->op.reason != KW_FAILOVER_PLANNED;
    int from = kw_map_find(failover->map, failover->op.from);
    struct kw_map *fresh = kw_map_promote(failover->map, from, to, failover->progress.epoch, dead);
    if (from >= 0 && failover->map->nodes[from].primary) describe_former_primary(failover, &fresh->nodes[from]);
    bool sent = kw_failover_step_transition(failover, &failover->op, NULL, fresh, on_recorded, failover) == 0;
    kw_map_unref(fresh);
    return sent;
}

/* Records the role, slots and epoch that the new primary reports in CLUSTER NODES. */
static void record_view(struct kw_failover *failover, const redisReply *reply) {
    struct kw_topology_view *view;
    if (reply->type != REDIS_REPLY_STRING || kw_topology_view_parse(&view, reply->str, reply->len, "127.0.0.1")) return;
    failover->progress.primary = kw_topology_view_self_primary(view);
    kw_topology_view_self_claims(view, &failover->progress.slots, &failover->progress.epoch);
    failover->progress.highest_epoch = kw_topology_view_highest_epoch(view);
    const struct kw_meta_state *state = kw_failover_state(failover);
    failover->progress.handover_known =
        kw_handover_is_known(state, kw_handover_primary(kw_meta_state_map(state), failover->op.from), view);
    failover->progress.view_ms = failover->step_started_ms;
    if (!failover->progress.first_view_ms) failover->progress.first_view_ms = kw_clock_ms();
    kw_topology_view_free(view);
}

static void record_step_error(struct kw_failover *failover, const char *error) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING, "failover: A Redis node rejected a step: %.200s", error);
    if (failover->step_op_version != failover->op_version || failover->step.node >= failover->map->node_count) return;
    const struct kw_map_node *node = &failover->map->nodes[failover->step.node];
    if (!failover->step_error.len) failover->step_error_ms = kw_clock_ms();
    kw_str_clear(&failover->step_error);
    kw_str_printf(&failover->step_error, "node %s:%u rejected a step (%.200s)", node->host, node->port, error);
}

static void on_reply(void *ctx, const redisReply *reply) {
    struct kw_failover *failover = ctx;
    struct kw_failover_progress *progress = &failover->progress;
    if (failover->task.closing) return;
    bool ok = reply && reply->type != REDIS_REPLY_ERROR;
    if (reply && !ok) record_step_error(failover, reply->str);
    bool current = ok && failover->step_op_version == failover->op_version;
    switch (current ? failover->step.action : KW_DO_NOTHING) {
    case KW_DO_PAUSE:
        progress->paused_ms = failover->step_started_ms;
        progress->pause_confirmed_ms = kw_clock_ms();
        break;
    case KW_DO_RESUME: progress->resumed = true; break;
    case KW_DO_REVOKE:
        progress->revoke_ms = failover->step_started_ms;
        if (!progress->unleased_ms) progress->unleased_ms = kw_clock_ms();
        if (reply->type != REDIS_REPLY_INTEGER || reply->integer > 0) progress->unleased_ms = 0;
        break;
    case KW_DO_VIEW: record_view(failover, reply); break;
    case KW_DO_TAKEOVER:
        if (reply->type == REDIS_REPLY_STATUS && strcmp(reply->str, "ELECTION") == 0) progress->electing = true;
        if (reply->type != REDIS_REPLY_INTEGER) break;
        kw_log(KW_LOG_NOTICE, "failover: Assigned the new primary %lld slot%s of its shard that it did not know about.",
               reply->integer, reply->integer == 1 ? "" : "s");
        break;
    default: break;
    }
    kw_failover_loop_finish_step(failover, ok);
}

/*
 * ---- the promotion
 * Promotes a replica. One script on that node applies all related changes atomically.
 *
 * The replica claims the slots that it believes its primary had, but the map is more accurate after a recent migration.
 * The script adds the slots that the replica missed, unless another shard has claimed them since the map was written.
 * It drops those that another shard owns or is claiming. Otherwise the new primary would win them with its higher
 * epoch, and the other shard would delete their keys.
 *
 * Some keys of migrating slots are already on the target. The new primary redirects clients there for missing keys, so
 * that they are not recreated.
 *
 * A replica cannot run SETSLOT, so the script uses DELSLOTS to drop slots.
 */

void kw_failover_step_print_outranked(struct kw_str *out, const struct kw_map *map, int shard) {
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary_index == shard || map->nodes[i].replaced) kw_str_printf(out, ",%s", map->nodes[i].id);
    }
}

static void print_expected(struct kw_str *out, const struct kw_map *map, int shard,
                           const struct kw_slot_set *uncertain) {
    struct kw_slot_set slots = {0}, others = {0};
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && shard >= 0; slot++) {
        if (map->owner[slot] >= 0) kw_slot_set_add(map->owner[slot] == shard ? &slots : &others, slot);
    }
    kw_slot_set_subtract(&slots, uncertain);
    kw_slot_set_subtract(&others, uncertain);
    kw_str_printf(out, "%llu %u ,", (unsigned long long)map->highest_epoch, kw_slot_set_count(&slots));
    kw_slot_set_print(out, &slots);
    kw_str_append_text(out, " ,");
    kw_slot_set_print(out, &others);
    kw_str_append_text(out, " ");
    kw_failover_step_print_outranked(out, map, shard);
}

int kw_failover_step_send_takeover(const struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn,
                                   void *ctx) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    const struct kw_meta_state *state = kw_failover_state(failover);
    const struct kw_map *map = kw_meta_state_map(state);
    struct kw_str window = {0}, expected = {0};
    struct kw_slot_set uncertain = {0};
    if (!probe) return KW_EUNREACHABLE;
    const char *expiry = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, KW_FAILOVER_EXPIRE_MS));
    kw_handover_print(&window, &uncertain, state, id, probe->info.valkey[0] != '\0');
    print_expected(&expected, map, kw_handover_primary(map, id), &uncertain);
    const char *argv[] = {"EVAL",       kw_lua_failover_takeover, "0", expiry, probe->info.run_id, window.data,
                          expected.data};
    int err = kw_failover_node_command(failover, id, fn, ctx, KW_ARRAY_LEN(argv), argv);
    kw_str_deinit(&window);
    kw_str_deinit(&expected);
    return err;
}

/* ---- sending a step */

bool kw_failover_step_send_bump(struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn) {
    const struct kw_probe *probe = kw_failure_detector_find(failover->prober, id);
    if (!probe) return false;
    const char *expiry = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, KW_FAILOVER_EXPIRE_MS));
    const char *argv[] = {"EVAL_RO", kw_lua_failover_bump_epoch, "0", expiry}; /* also while writes are paused */
    return kw_failover_node_command(failover, id, fn, failover, KW_ARRAY_LEN(argv), argv) == 0;
}

bool kw_failover_step_send(struct kw_failover *failover, const char *id, enum kw_failover_action action) {
    const char *pause[] = {"CLIENT", "PAUSE", KW_DECIMAL(KW_FAILOVER_HOLD_MS), "WRITE"};
    const char *resume[] = {"CLIENT", "UNPAUSE"}, *view[] = {"CLUSTER", "NODES"};
    const char *revoke[] = {KW_LEASE_COMMAND, "REVOKE", failover->op.from};
    struct kw_failover_progress *progress = &failover->progress;
    failover->step_started_ms = kw_clock_ms();
    failover->step_op_version = failover->op_version;
    if (action == KW_DO_BUMP) progress->bumped_ms = failover->step_started_ms;
    if (action == KW_DO_TAKEOVER) progress->takeover_ms = failover->step_started_ms;
    if (action == KW_DO_TAKEOVER || action == KW_DO_BUMP) progress->view_ms = 0;
    if (action == KW_DO_BUMP) return kw_failover_step_send_bump(failover, id, on_reply);
    if (action == KW_DO_REVOKE) {
        long long serial = kw_failover_node_probe(failover, id)->info.lease_serial;
        if (serial != progress->revoke_serial) progress->revoke_ms = 0;
        progress->revoke_serial = serial;
        return kw_failover_node_command(failover, id, on_reply, failover, 3, revoke) == 0;
    }
    if (action == KW_DO_TAKEOVER) {
        kw_failover_in_sync_prepare_lease(failover);
        return kw_failover_step_send_takeover(failover, id, on_reply, failover) == 0;
    }
    if (action == KW_DO_VIEW)
        return kw_failover_node_read(failover, id, on_reply, failover, KW_ARRAY_LEN(view), view) == 0;
    if (action == KW_DO_PAUSE)
        return kw_failover_node_command(failover, id, on_reply, failover, KW_ARRAY_LEN(pause), pause) == 0;
    KW_ASSERT(action == KW_DO_RESUME);
    return kw_failover_node_command(failover, id, on_reply, failover, KW_ARRAY_LEN(resume), resume) == 0;
}

static void on_confirmed(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_failover *failover = ctx;
    uint64_t version = failover->op_version;
    if (failover->task.closing) code = KW_ECLOSED;
    if (!code) kw_failover_tracker_load_op(failover);
    bool is_current =
        !code && version == failover->op_version && kw_clock_ms() - failover->step_started_ms < CONFIRM_TAKEOVER_MS;
    if (!is_current || !kw_failover_step_send(failover, failover->op.to, KW_DO_TAKEOVER))
        kw_failover_loop_finish_step(failover, false);
    kw_task_unref(&failover->task);
}

/*
 * TAKEOVER is irreversible, so a confirmation from before the plan is not enough. The read also shows that the record
 * still names this replica.
 */
bool kw_failover_step_promote(struct kw_failover *failover) {
    KW_ASSERT(failover->op_version && failover->op.step == KW_FAILOVER_PROMOTE);
    failover->step_started_ms = kw_clock_ms();
    if (kw_authority_confirm(failover->authority, on_confirmed, failover)) return false;
    failover->task.refs++;
    return true;
}
