/*
 * The failover control loop. Probe results and follower votes trigger evaluate(), which builds the planner's input, and
 * execute_step() runs the step that the planner chooses. Its reply triggers the next evaluation. Only one step runs at
 * a time, but polls of the nodes do not block other steps.
 *
 * A reply may never arrive if the connection or the leadership is lost. The next evaluation then starts again from the
 * committed state and the state that the nodes report.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/warning.h"
#include "cluster/failover/witness.h"
#include "meta/failover/cross_slot.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"
#include "meta/history/state/history.h"

enum { TICK_MS = 250, POLL_WAIT_MS = 100, RETRY_MS = 20, ALARM_GRACE_MS = 300, STUCK_STEP_MS = 10000 };
enum {
    FENCE_MS = 100,            /* for the proxies to acknowledge a fence */
    CONFIRM_MS = 800,          /* instead, in a planned failover: they first confirm their last durable writes */
    VOTE_LAG_MS = 3000,        /* until every metadata node has noticed that a node responds again */
    SERVING_MS = 1500,         /* a node that serves replies to INFO more often */
    BETTER_PEER_MS = 2000,     /* a vote may be older than the leader's own probes */
    TRANSFER_PAUSE_MS = 10000, /* between attempts to transfer the leadership */
};

void kw_failover_step_done(struct kw_failover *failover, bool ok) {
    KW_ASSERT(failover->busy);
    failover->busy = false;
    kw_task_schedule(&failover->task, ok ? 0 : RETRY_MS);
}

/* ---- planning */

static const char *node_name(const struct kw_map_node *node) {
    static char text[2][KW_TOPO_HOST_MAX + 16];
    static unsigned next_buffer;
    char *to = text[next_buffer++ % 2];
    snprintf(to, sizeof(text[0]), "%s:%u", node->host, node->port);
    return to;
}

/*
 * Tallies the votes for each Redis node and sets `voters` to the number of voting members. The caller frees the result.
 */
static struct kw_vote_count *count_votes(const struct kw_failover *failover, uint64_t now, unsigned *voters) {
    const struct kw_map *map = failover->map;
    struct kw_vote_count *counts = kw_calloc(map->node_count + 1, sizeof(*counts));
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(failover->options.raft_node, &stats);
    *voters = 0;
    for (unsigned i = 0; i < stats.member_count; i++) {
        if (!stats.members[i].voter) continue;
        (*voters)++;
        if (stats.members[i].peer.id != stats.id) {
            kw_votes_count(&failover->votes, stats.members[i].peer.id, map, counts, now);
            continue;
        }
        for (unsigned n = 0; n < map->node_count; n++) {
            const struct kw_probe *probe = kw_failover_probe_at(failover, n);
            if (probe) kw_vote_count(&counts[n], probe->health, probe->busy);
        }
    }
    return counts;
}

/*
 * A primary that migrates a large key is expected to be unresponsive for a while. The excuse outlasts the migration
 * briefly, because the votes lag.
 */
static void excuse_migration(struct kw_failover *failover, unsigned index, uint64_t now) {
    struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (node_state->health != KW_HEALTH_UNRESPONSIVE) return;
    uint64_t until_ms = node_state->health_ms + kw_handover_block_ms(kw_failover_state(failover), (int)index);
    if (until_ms > now) node_state->excused_ms = until_ms < now + VOTE_LAG_MS ? until_ms : now + VOTE_LAG_MS;
}

/* Returns true if the node is a primary in the map, and its new process has not had a lease yet. */
static bool has_restarted(const struct kw_failover *failover, unsigned index) {
    const struct kw_probe *probe = kw_failover_probe_at(failover, index);
    return failover->map->nodes[index].primary && probe && probe->info_ms && probe->info.lease == KW_LEASE_WAITING;
}

static void log_busy(const struct kw_failover *failover, unsigned index) {
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_NOTICE,
                   "failover: Primary %s is busy. Its host responds, so its requests wait, and it is replaced only "
                   "after 'busy-timeout' (%lld ms). Check its SLOWLOG, and the CPU, memory and disk of its host.",
                   node_name(&failover->map->nodes[index]), *failover->options.busy_timeout_ms);
}

/* Updates each node's health from the majority vote. */
static void update_health(struct kw_failover *failover, uint64_t now) {
    static const char *const names[] = {
        [KW_HEALTH_UNKNOWN] = "in an unknown state",
        [KW_HEALTH_UP] = "up",
        [KW_HEALTH_UNRESPONSIVE] = "unresponsive",
        [KW_HEALTH_GONE] = "down",
    };
    unsigned voters;
    struct kw_vote_count *counts = count_votes(failover, now, &voters);
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        enum kw_health health = kw_votes_verdict(&counts[i], voters, probe ? probe->health : KW_HEALTH_UNKNOWN);
        if (has_restarted(failover, i)) health = KW_HEALTH_GONE;
        bool busy = health == KW_HEALTH_UNRESPONSIVE && kw_votes_find_busy(&counts[i], voters);
        bool is_known_busy = busy && counts[i].busy * 2 > voters;
        if (is_known_busy && !node_state->is_known_busy && failover->map->nodes[i].primary) log_busy(failover, i);
        node_state->is_known_busy = is_known_busy;
        node_state->busy = busy;
        node_state->was_busy = busy || (node_state->was_busy && health == node_state->health);
        if (health == node_state->health) continue;
        node_state->health = health;
        node_state->health_ms = now;
        kw_log(KW_LOG_VERBOSE, "failover: Node %s is %s.", node_name(&failover->map->nodes[i]), names[health]);
    }
    for (unsigned i = 0; i < failover->map->node_count; i++) excuse_migration(failover, i, now);
    kw_free(counts);
}

/* Looks only at primaries that may be replaced, because it parses the migration's record. */
static bool find_handover(struct kw_handover *handover, const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    bool at_risk = failover->node_states[index].health != KW_HEALTH_UP ||
                   (failover->op_version && strcmp(failover->op.from, node->id) == 0);
    return node->primary && at_risk && kw_handover_find(handover, kw_failover_state(failover), (int)index);
}

/* Redis does not demote a primary without slots, so a planned failover of one is not possible. */
static bool is_importing_first_slots(const struct kw_failover *failover, unsigned index) {
    bool planned = failover->op_version && failover->op.reason == KW_FAILOVER_PLANNED;
    if (!failover->map->nodes[index].primary || failover->node_states[index].slots > 0) return false;
    return (!planned || has_restarted(failover, index)) &&
           kw_handover_is_target(kw_failover_state(failover), (int)index);
}

/* A primary that has neither exited nor stalled may still be running writes. */
static long long behind_ms(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->left_ms || node->primary_index < 0) return -1;
    const struct kw_failover_node_state *primary = &failover->node_states[node->primary_index];
    uint64_t until_ms = kw_clock_wall_us() / 1000;
    if (primary->health == KW_HEALTH_GONE || primary->was_busy) until_ms -= kw_clock_ms() - primary->health_ms;
    return until_ms > node->left_ms ? (long long)(until_ms - node->left_ms) : 0;
}

/* A primary that has restarted may still have all of its writes, so the member does not get off with fewer. */
static long long owed_offset(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->owed_offset || node->primary_index < 0) return node->owed_offset;
    const struct kw_failover_node_state *primary = &failover->node_states[node->primary_index];
    if (primary->health != KW_HEALTH_GONE || has_restarted(failover, (unsigned)node->primary_index))
        return node->owed_offset;
    return kw_sync_owed_after_exit(&failover->node_states[index].watch, node->owed_offset, primary->health_ms);
}

static void fill_nodes(const struct kw_failover *failover, struct kw_failover_node *nodes) {
    const struct kw_map *map = failover->map;
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        const struct kw_failover_node_state *node_state = &failover->node_states[i];
        bool excused = node_state->health == KW_HEALTH_UNRESPONSIVE && kw_clock_ms() < node_state->excused_ms;
        bool has_reported = probe && probe->info.role[0] && !probe->info.loading;
        nodes[i] = (struct kw_failover_node){
            .id = map->nodes[i].id,
            .primary_index = map->nodes[i].primary_index,
            .slots = node_state->slots,
            .importing = is_importing_first_slots(failover, i),
            .health = excused ? KW_HEALTH_UNKNOWN : node_state->health,
            .health_ms = node_state->health_ms,
            .busy = node_state->busy,
            .was_busy = node_state->was_busy,
            .aborted_ms = node_state->aborted_ms,
            .queried_ms = probe ? probe->queried_ms : 0,
            .info = probe && probe->info_ms ? &probe->info : NULL,
            .info_ms = probe ? probe->info_ms : 0,
            .sync = map->nodes[i].sync,
            .history = map->nodes[i].history,
            .owed_offset = owed_offset(failover, i),
            .extended_ms = node_state->watch.extended_ms ? node_state->watch.extended_ms : failover->leader_since_ms,
            .behind_ms = behind_ms(failover, i),
            .restarted = has_restarted(failover, i),
            .volatile_only = has_reported && !probe->info.aof_enabled && probe->save_points < 0,
            .was_empty = has_reported && probe->info.keys == 0,
        };
        if (probe) nodes[i].recovered = probe->recovered;
        nodes[i].kept = probe && node_state->kept && strcmp(node_state->kept_run_id, probe->info.run_id) == 0;
        kw_failover_restrict(failover, i, &nodes[i]);
        struct kw_handover handover;
        if (find_handover(&handover, failover, i)) nodes[i].handover_target = &nodes[handover.target];
    }
}

/* Decides which restarted primaries may serve again. in_sync.c then empties their sets and starts their leases. */
static void review_restarts(struct kw_failover *failover, const struct kw_failover_input *world) {
    for (unsigned i = 0; i < world->count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        if (!world->nodes[i].restarted) node_state->forced = false;
        /* The new process has forgotten any commit, and would serve slots that the target may have taken. */
        struct kw_handover handover;
        bool settled = !find_handover(&handover, failover, i) || !handover.undecided ||
                       node_state->canceled_ms > node_state->health_ms;
        bool kept = world->nodes[i].restarted && (node_state->forced || (settled && kw_failover_may_keep(world, i)));
        if (kept && !node_state->kept) {
            kw_log(KW_LOG_WARNING,
                   "failover: Primary %s has restarted, and stays the primary. Its replicas will copy it. Any writes "
                   "that it had not saved to disk are lost.",
                   node_name(&failover->map->nodes[i]));
        }
        node_state->kept = kept;
        if (kept) memcpy(node_state->kept_run_id, world->nodes[i].info->run_id, sizeof(node_state->kept_run_id));
    }
}

const char *kw_failover_keep_primary(struct kw_failover *failover, const char *id) {
    int index = kw_map_find(failover->map, id);
    if (index < 0 || !has_restarted(failover, (unsigned)index)) return "the node is already the primary";
    if (failover->op_version && strcmp(failover->op.from, id) == 0) return "another failover is in progress";
    failover->node_states[index].forced = true;
    kw_task_schedule(&failover->task, 0);
    return NULL;
}

static void execute_step(struct kw_failover *failover, const struct kw_failover_next *next) {
    KW_ASSERT(failover->is_leader && !failover->busy);
    const struct kw_map_node *node = &failover->map->nodes[next->node];
    failover->step = *next;
    switch (next->action) {
    case KW_DO_NOTHING: break;
    case KW_DO_ALARM:
        kw_str_clear(&failover->alarm);
        kw_str_printf(&failover->alarm, "Failover is blocked for %s: %s", node_name(node), next->why);
        kw_warning_ongoing(
            "failover", ALARM_GRACE_MS,
            "Cannot fail over from %s: %s. The shard may be unavailable. Run `keyway-cli status` for details.",
            node_name(node), next->why);
        break;
    case KW_DO_QUERY: kw_prober_query(failover->prober, node->id); break;
    case KW_DO_QUERY_REPLICAS:
        for (unsigned i = 0; i < failover->map->node_count; i++) {
            const struct kw_map_node *replica = &failover->map->nodes[i];
            if (replica->primary_index == (int)next->node && !replica->primary) {
                kw_prober_query(failover->prober, replica->id);
            }
        }
        kw_task_schedule(&failover->task, POLL_WAIT_MS);
        break;
    case KW_DO_RECORD: failover->busy = kw_failover_record_op(failover, &next->op); break;
    case KW_DO_FINISH: failover->busy = kw_failover_finish(failover, next->node); break;
    case KW_DO_CANCEL:
        failover->cancel_reason = next->why;
        failover->busy = kw_failover_record_op(failover, NULL);
        break;
    case KW_DO_TAKEOVER: failover->busy = kw_failover_take_over(failover); break;
    case KW_DO_PAUSE:
    case KW_DO_RESUME:
    case KW_DO_REVOKE:
    case KW_DO_VIEW:
    case KW_DO_BUMP: failover->busy = kw_failover_send_step(failover, node->id, next->action); break;
    }
    if (next->wait_ms) kw_task_schedule(&failover->task, next->wait_ms);
}

/* A fence spares the proxies' clients from writes in doubt. A proxy that does not respond must not delay a failover. */
static void check_fence(struct kw_failover *failover, uint64_t now) {
    struct kw_failover_progress *progress = &failover->progress;
    if (!failover->op_version || progress->fenced_ms) return;
    bool acknowledged = failover->options.fenced(failover->options.ctx, failover->op_version);
    uint64_t limit_ms = failover->op.reason == KW_FAILOVER_PLANNED ? CONFIRM_MS : FENCE_MS;
    if (!acknowledged && now - progress->since_ms < limit_ms) return;
    progress->fenced_ms = now;
}

unsigned kw_durability_weakest(const struct kw_meta_state *state) {
    for (unsigned level = 1; level <= KW_DURABLE_MAX; level++) {
        char key[KW_DURABLE_KEY_SIZE];
        struct kw_ptable_item item;
        snprintf(key, sizeof(key), KW_DURABLE_KEY_FORMAT, level);
        if (kw_meta_state_get(state, KW_META_FAMILIES, key, &item)) return level;
    }
    return 0;
}

long long kw_failover_pause_left_ms(const struct kw_meta_state *state) {
    uint64_t until_ms, now_ms = kw_clock_wall_us() / 1000;
    if (!kw_meta_state_failover_pause(state, &until_ms)) return 0;
    if (until_ms == 0) return -1;
    return until_ms > now_ms ? (long long)(until_ms - now_ms) : 0;
}

static void evaluate(struct kw_failover *failover) {
    if (!failover->is_leader || !failover->prober || failover->busy || failover->op_unsupported ||
        !kw_failover_enabled(failover))
        return;
    /* The indexes would not match. kw_failover_update() is about to load the new map, and then evaluates again. */
    if (failover->map != kw_meta_state_map(kw_failover_state(failover))) return;
    struct kw_failover_next next;
    uint64_t now = kw_clock_ms();
    update_health(failover, now);
    struct kw_failover_node *nodes = kw_calloc(failover->map->node_count, sizeof(*nodes));
    fill_nodes(failover, nodes);
    check_fence(failover, now);
    struct kw_failover_input world = {
        .now_ms = now,
        .ended_ms = failover->ended_ms,
        .highest_epoch = failover->map->highest_epoch,
        .nodes = nodes,
        .count = failover->map->node_count,
        .durable = kw_durability_weakest(kw_failover_state(failover)),
        .op = failover->op_version ? &failover->op : NULL,
        .awaits_migration =
            failover->op_version && kw_handover_blocks_failover(kw_failover_state(failover), &failover->op),
        .paused = kw_failover_pause_left_ms(kw_failover_state(failover)) != 0,
        .max_loss_s = *failover->options.max_loss_s,
        .progress = failover->progress,
    };
    review_restarts(failover, &world);
    kw_failover_plan(&next, &world);
    execute_step(failover, &next);
    if (next.action != KW_DO_ALARM) {
        kw_warning_clear("failover");
        kw_str_clear(&failover->alarm);
    }
    kw_free(nodes);
}

/* ---- committed operations */

static void log_begin(const struct kw_failover *failover) {
    const struct kw_failover_op *op = &failover->op;
    int from = kw_map_find(failover->map, op->from), to = kw_map_find(failover->map, op->to);
    if (from < 0) return;
    const char *name = node_name(&failover->map->nodes[from]), *why = kw_failover_reason_text(op->reason);
    if (op->step == KW_FAILOVER_PROMOTE && to >= 0) {
        kw_log(KW_LOG_WARNING, "failover: Primary %s is %s. Promoting %s.", name, why,
               node_name(&failover->map->nodes[to]));
    } else {
        kw_log(KW_LOG_WARNING, "failover: Primary %s is %s.", name, why);
    }
}

static void track_lost_writes(struct kw_failover *failover, int from, int to) {
    const struct kw_map_node *old = &failover->map->nodes[from];
    const struct kw_probe *probe = kw_failover_probe(failover, old->id);
    if (!probe || failover->op.reason == KW_FAILOVER_PLANNED) return;
    kw_lost_writes_track(failover->lost_writes, old, &failover->map->nodes[to], &probe->info);
}

/* Handles the end of an operation: success if the map has the new primary, otherwise cancellation. */
static void on_op_ended(struct kw_failover *failover) {
    int from = kw_map_find(failover->map, failover->op.from), to = kw_map_find(failover->map, failover->op.to);
    bool done = from >= 0 && to >= 0 && !kw_map_owns_slots(failover->map, from) &&
                (kw_map_owns_slots(failover->map, to) || failover->map->nodes[from].primary_index == to);
    struct kw_str why = {0};
    if (done) {
        failover->ended_ms = kw_clock_ms();
        kw_log(KW_LOG_WARNING, "failover: Promoted %s to replace %s.", node_name(&failover->map->nodes[to]),
               node_name(&failover->map->nodes[from]));
        memcpy(failover->node_states[from].successor, failover->op.to, sizeof(failover->op.to));
        track_lost_writes(failover, from, to);
    } else {
        kw_str_append_text(&why, failover->cancel_reason ? failover->cancel_reason : "another leader canceled it");
        if (failover->step_error.len) kw_str_printf(&why, ", after %s", failover->step_error.data);
        if (from >= 0 && failover->op.reason == KW_FAILOVER_FORCED && !failover->op.to[0] &&
            has_restarted(failover, (unsigned)from))
            kw_str_append_text(&why, ". The primary has restarted, and its replicas may have more data");
        if (from >= 0) failover->node_states[from].aborted_ms = kw_clock_ms();
        kw_log(KW_LOG_WARNING, "failover: Aborted: %s.", why.data);
    }
    /* If the next operation has already begun, `op_version` is its version, and its request keeps waiting. */
    kw_failover_complete_requests(failover, failover->op.from, failover->op_version, why.data);
    kw_str_deinit(&why);
    failover->cancel_reason = NULL;
}

/*
 * Returns true if `after` belongs to a later operation than `before`. The deletion between them is never seen if both
 * are applied in one loop iteration. A forced failover that replaces a blocked one continues the same operation.
 */
static bool is_next_op(const struct kw_failover_op *before, const struct kw_failover_op *after) {
    if (strcmp(before->from, after->from) != 0) return true;
    return after->step == KW_FAILOVER_FENCE && !kw_failover_op_may_follow(before, after);
}

void kw_failover_load_op(struct kw_failover *failover) {
    struct kw_ptable_item item;
    struct kw_failover_op before = failover->op, after = {0};
    bool exists = kw_meta_state_get(kw_failover_state(failover), KW_META_OPERATIONS, KW_FAILOVER_KEY, &item);
    if (item.version == failover->op_version) return;
    bool had_op = failover->op_version != 0;
    bool parsed = exists && kw_failover_op_parse(&after, item.value, item.value_len);
    bool ended = had_op && (!exists || (parsed && !failover->op_unsupported && is_next_op(&before, &after)));
    failover->op_version = item.version;
    failover->op_unsupported = exists && !parsed;
    if (ended && failover->is_leader) on_op_ended(failover);
    failover->op = after;
    if (failover->op_unsupported) {
        kw_log(KW_LOG_WARNING,
               "failover: Ignoring an operation that this version does not support. Upgrade this metadata node.");
    } else if (exists && failover->is_leader) {
        log_begin(failover);
    }
    kw_str_clear(&failover->step_error);
    /* The proxies keep their connections until a replica is chosen, and so acknowledge that step again. */
    struct kw_failover_progress progress = {.since_ms = kw_clock_ms()};
    if (had_op && !ended && before.reason != KW_FAILOVER_PLANNED) {
        if (before.step == KW_FAILOVER_PROMOTE) progress.fenced_ms = failover->progress.fenced_ms;
        progress.handover_waived = failover->progress.handover_waived;
        progress.unleased_ms = failover->progress.unleased_ms;
    }
    failover->progress = progress;
}

/* ---- the Redis nodes of the committed map */

/* Schedules the next step after a probe has changed. `ctx` is the failover. */
static void on_probe(void *ctx, const struct kw_probe *probe KW_UNUSED) {
    kw_task_schedule(&((struct kw_failover *)ctx)->task, 0);
}

static void remap_node_states(struct kw_failover *failover, struct kw_map *map) {
    struct kw_failover_node_state *fresh = kw_calloc(map->node_count + 1, sizeof(*fresh));
    for (unsigned i = 0; failover->map && i < failover->map->node_count; i++) {
        int at = kw_map_find(map, failover->map->nodes[i].id);
        if (at >= 0) fresh[at] = failover->node_states[i];
    }
    for (unsigned i = 0; i < map->node_count; i++) fresh[i].slots = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] >= 0) fresh[map->owner[slot]].slots++;
    }
    kw_free(failover->node_states);
    kw_map_unref(failover->map);
    failover->node_states = fresh;
    failover->map = kw_map_ref(map);
}

static void update_probe_targets(struct kw_failover *failover) {
    const struct kw_map *map = failover->map;
    struct kw_probe_target *targets = kw_calloc(map->node_count + 1, sizeof(*targets));
    for (unsigned i = 0; i < map->node_count; i++) {
        targets[i] = (struct kw_probe_target){map->nodes[i].id, map->nodes[i].host, map->nodes[i].port};
    }
    kw_prober_set_targets(failover->prober, targets, map->node_count);
    kw_free(targets);
}

/* Starts monitoring the nodes of the committed map, if it has changed. */
static void load_map(struct kw_failover *failover) {
    struct kw_map *map = kw_meta_state_map(kw_failover_state(failover));
    if (map == failover->map) return;
    remap_node_states(failover, map);
    kw_lost_writes_prune(failover->lost_writes, map);
    bool wanted = map->node_count > 0 && !map->standalone;
    if (wanted && !failover->prober) {
        struct kw_prober_options options = {.auth = failover->options.auth,
                                            .down_after_ms = failover->options.down_after_ms,
                                            .busy_timeout_ms = failover->options.busy_timeout_ms,
                                            .on_update = on_probe,
                                            .ctx = failover};
        failover->prober = kw_prober_new(failover->loop, &options);
    } else if (!wanted && failover->prober) {
        failover->task.refs++;
        kw_prober_close(failover->prober, kw_task_unref, &failover->task);
        failover->prober = NULL;
    }
    if (failover->prober) update_probe_targets(failover);
    if (failover->is_leader) kw_maintenance_set_map(failover->maintenance, map);
}

/* The offsets were sampled at different times, so this assumes that the replicas of one history are level. */
const char *kw_failover_forecast(const struct kw_failover *failover, const char *id) {
    int primary = failover ? kw_map_find(failover->map, id) : -1;
    if (primary < 0) return NULL;
    const struct kw_map *map = failover->map;
    unsigned capacity = 1;
    for (unsigned i = 0; i < map->node_count; i++) capacity += map->nodes[i].primary_index == primary;
    struct kw_failover_node *nodes = kw_calloc(capacity, sizeof(*nodes));
    struct kw_node_info *infos = kw_calloc(capacity, sizeof(*infos));
    struct kw_failover_input shard = {
        .nodes = nodes, .count = 1, .durable = kw_durability_weakest(kw_failover_state(failover))};
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary_index != primary || (int)i == primary) continue;
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        struct kw_node_info *info = &infos[shard.count];
        struct kw_failover_node *node = &nodes[shard.count++];
        *node = (struct kw_failover_node){.sync = map->nodes[i].sync, .history = map->nodes[i].history};
        if (!probe || probe->health != KW_HEALTH_UP || !probe->info_ms) continue;
        *info = probe->info;
        info->offset = 0;
        node->info = info;
        node->health = KW_HEALTH_UP;
        node->needs_module = kw_cross_slot_is_enabled(kw_failover_state(failover));
    }
    const char *why = kw_failover_check_replicas(&shard, 0);
    kw_free(infos);
    kw_free(nodes);
    return why;
}

void kw_failover_share_spread(const struct kw_failover *failover, const struct kw_probe *probe, bool clears,
                              uint64_t *version) {
    struct kw_ptable_item item = {.value = ""};
    if (!clears) (void)kw_meta_state_get(kw_failover_state(failover), KW_META_CONFIG, "channels-spread", &item);
    if (item.version == *version || !probe->info.has_module) return;
    char *value = kw_strndup(item.value_len ? item.value : "", item.value_len);
    const char *argv[] = {"KW.PUBSUB", "SPREAD", value};
    if (kw_failover_command(failover, probe->id, NULL, NULL, KW_ARRAY_LEN(argv), argv) == 0) *version = item.version;
    kw_free(value);
}

struct kw_maintenance *kw_failover_maintenance(const struct kw_failover *failover) {
    return failover ? failover->maintenance : NULL;
}

/* ---- events */

static void send_vote(struct kw_failover *failover) {
    struct kw_str problem = {0}, text = {0};
    unsigned inaccessible = kw_failover_describe_access(failover, &problem);
    if (problem.len) kw_reporter_send_problem(failover->reporter, inaccessible, problem.data);
    kw_str_deinit(&problem);
    for (unsigned i = 0; failover->prober && i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        if (probe) kw_vote_add(&text, probe->id, probe->health, probe->busy);
    }
    kw_reporter_send(failover->reporter, &text);
    kw_str_deinit(&text);
}

/*
 * The leader can promote only a replica that it reaches. If another metadata node reaches more Redis nodes for a while,
 * that one should lead. If the transfer fails, it is retried later.
 */
static void check_reachability(struct kw_failover *failover) {
    if (!kw_failover_enabled(failover)) return;
    struct kw_str problem = {0};
    unsigned down = kw_failover_describe_access(failover, &problem), fewer;
    kw_str_deinit(&problem);
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        down += probe && (probe->health == KW_HEALTH_GONE || probe->health == KW_HEALTH_UNRESPONSIVE);
    }
    uint64_t now = kw_clock_ms(), other = kw_votes_best(&failover->votes, now, &fewer);
    if (!other || fewer >= down) {
        failover->better_peer_ms = 0;
        return;
    }
    if (!failover->better_peer_ms) failover->better_peer_ms = now;
    if (now - failover->better_peer_ms < BETTER_PEER_MS) return;
    if (failover->transfer_ms && now - failover->transfer_ms < TRANSFER_PAUSE_MS) return;
    failover->transfer_ms = now;
    kw_log(KW_LOG_WARNING,
           "failover: Transferring leadership because of unreachable Redis nodes: %u from this node, but %u from "
           "metadata node %llu. Check the network between this host and the Redis nodes.",
           down, fewer, (unsigned long long)other);
    (void)kw_raft_node_transfer(failover->options.raft_node, other, NULL, NULL);
}

/* The failover continues, but clients that wait for it get the node's error. */
static void report_stuck_step(struct kw_failover *failover) {
    struct kw_str why = {0};
    if (!kw_failover_step_error(failover) || kw_clock_ms() - failover->step_error_ms < STUCK_STEP_MS) return;
    kw_str_printf(&why, "%s. The leader keeps retrying", failover->step_error.data);
    kw_failover_complete_requests(failover, failover->op.from, 0, why.data);
    kw_str_deinit(&why);
}

static void on_task_timer(uv_timer_t *timer) {
    struct kw_failover *failover = timer->data;
    if (failover->is_leader) {
        check_reachability(failover);
        kw_failover_mark_delegated(failover);
        kw_cross_slot_review(failover);
        kw_maintenance_tick(failover->maintenance);
        report_stuck_step(failover);
        kw_failover_rejoin_nodes(failover, kw_clock_ms());
        evaluate(failover);
        kw_failover_review_in_sync(failover);
    } else {
        send_vote(failover);
    }
}

void kw_failover_vote(struct kw_failover *failover, uint64_t voter, const char *text, size_t len) {
    if (!failover) return;
    kw_votes_record(&failover->votes, voter, text, len, kw_clock_ms());
    kw_task_schedule(&failover->task, 0);
}

void kw_failover_report_canceled_handover(struct kw_failover *failover, const char *source) {
    int index = failover && failover->map ? kw_map_find(failover->map, source) : -1;
    if (index < 0) return;
    failover->node_states[index].canceled_ms = kw_clock_ms();
    if (failover->op_version && strcmp(failover->op.from, source) == 0) failover->progress.handover_canceled = true;
    kw_task_schedule(&failover->task, 0);
}

void kw_failover_report_access(struct kw_failover *failover, uint64_t voter, unsigned inaccessible,
                               const struct kw_arg *text) {
    if (failover) kw_votes_record_problem(&failover->votes, voter, inaccessible, text->data, text->len);
}

bool kw_failover_enabled(const struct kw_failover *failover) {
    return *failover->options.enabled;
}

const struct kw_control_link_auth *kw_failover_auth(const struct kw_failover *failover) {
    return failover->options.auth;
}

/* A node that was already down when this process first saw it may have served until then. */
static void track_serving(struct kw_failover *failover) {
    uint64_t now = kw_clock_ms(), wall_ms = kw_clock_wall_us() / 1000;
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        bool serves = probe && probe->health == KW_HEALTH_UP && probe->info_ms + SERVING_MS > now &&
                      !probe->info.loading && !kw_node_info_is_fenced(&probe->info);
        if (serves || !failover->node_states[i].served_ms) failover->node_states[i].served_ms = wall_ms + TICK_MS;
    }
}

uint64_t kw_failover_served_until_ms(const struct kw_failover *failover, const char *id) {
    int index = failover ? kw_map_find(failover->map, id) : -1;
    uint64_t served_ms = index < 0 ? 0 : failover->node_states[index].served_ms;
    return served_ms ? served_ms : kw_clock_wall_us() / 1000;
}

static void on_tick(uv_timer_t *timer) {
    track_serving(timer->data);
    kw_failover_log_access(timer->data);
    kw_failover_poll_replication(timer->data);
    kw_failback_tick(timer->data);
    on_probe(timer->data, NULL);
}

void kw_failover_update(struct kw_failover *failover) {
    if (!failover || failover->task.closing) return;
    bool is_leader = kw_raft_node_role(failover->options.raft_node) == KW_ROLE_LEADER;
    load_map(failover);
    if (is_leader != failover->is_leader) {
        failover->is_leader = is_leader;
        failover->leader_since_ms = kw_clock_ms();
        failover->better_peer_ms = failover->transfer_ms = 0;
        failover->ended_ms = kw_clock_ms();
        failover->op_version = 0; /* force a reload */
        failover->op_unsupported = false;
        for (unsigned i = 0; i < failover->map->node_count; i++) {
            struct kw_failover_node_state *node_state = &failover->node_states[i];
            *node_state =
                (struct kw_failover_node_state){.slots = node_state->slots, .served_ms = node_state->served_ms};
        }
        kw_maintenance_set_map(failover->maintenance, is_leader ? failover->map : NULL);
        if (!is_leader) kw_lost_writes_prune(failover->lost_writes, NULL);
        if (!is_leader)
            kw_failover_complete_requests(failover, NULL, 0,
                                          "this node is no longer the leader. Check KEYWAY OPS on the new leader");
    }
    kw_reporter_follow(failover->reporter);
    kw_failover_load_op(failover);
    kw_task_schedule(&failover->task, 0);
}

const char *kw_failover_alarm(const struct kw_failover *failover) {
    return failover && failover->is_leader && failover->alarm.len ? failover->alarm.data : NULL;
}

const char *kw_failover_step_error(const struct kw_failover *failover) {
    bool failing = failover && failover->is_leader && failover->op_version && failover->step_error.len;
    return failing ? failover->step_error.data : NULL;
}

const char *kw_failover_loss(const struct kw_failover *failover, unsigned nth) {
    return failover && failover->is_leader ? kw_lost_writes_message(failover->lost_writes, nth) : NULL;
}

const struct kw_probe *kw_failover_probe(const struct kw_failover *failover, const char *id) {
    return failover && failover->prober ? kw_prober_find(failover->prober, id) : NULL;
}

void kw_failover_query(struct kw_failover *failover, const char *id) {
    const struct kw_probe *probe = kw_failover_probe(failover, id);
    if (probe && !probe->queried_ms) kw_prober_query(failover->prober, id);
}

int kw_failover_command(const struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn, void *ctx,
                        int argc, const char **argv) {
    return failover && failover->prober ? kw_prober_command(failover->prober, id, fn, ctx, argc, argv, NULL)
                                        : KW_EUNREACHABLE;
}

/* ---- lifecycle */

static void destroy(void *owner) {
    struct kw_failover *failover = owner;
    kw_votes_clear(&failover->votes);
    kw_str_deinit(&failover->alarm);
    kw_str_deinit(&failover->step_error);
    kw_map_unref(failover->map);
    kw_free(failover->node_states);
    kw_free(failover);
}

struct kw_failover *kw_failover_new(uv_loop_t *loop, const struct kw_failover_options *options) {
    KW_ASSERT(options->fenced && options->enabled);
    struct kw_failover *failover = kw_calloc(1, sizeof(*failover));
    failover->loop = loop;
    failover->options = *options;
    failover->reporter = kw_reporter_new(loop, options->raft_node, options->secret);
    failover->lost_writes = kw_lost_writes_new(loop, options->auth, options->keep_lost);
    failover->maintenance = kw_maintenance_new(loop, failover, &failover->options);
    failover->map = kw_map_empty();
    failover->node_states = kw_calloc(1, sizeof(*failover->node_states));
    uv_timer_init(loop, &failover->tick);
    failover->tick.data = failover;
    kw_task_init(&failover->task, loop, options->raft_node, on_task_timer, destroy, failover);
    uv_timer_start(&failover->tick, on_tick, TICK_MS, TICK_MS);
    return failover;
}

static void on_timer_closed(uv_handle_t *handle) {
    kw_task_unref(&((struct kw_failover *)handle->data)->task);
}

void kw_failover_publish(struct kw_failover *failover, const struct kw_arg *channel, const struct kw_arg *text) {
    const char *argv[] = {"PUBLISH", channel->data, text->data};
    const size_t argv_len[] = {strlen(argv[0]), channel->len, text->len};
    if (!failover || !failover->prober) return;
    /* A paused node postpones PUBLISH and the probes behind it, so it would look unresponsive. */
    int pausing = kw_handover_pausing_primary(kw_failover_state(failover));
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const char *id = failover->map->nodes[i].id;
        if ((int)i == pausing) continue;
        if (kw_prober_command(failover->prober, id, NULL, NULL, KW_ARRAY_LEN(argv), argv, argv_len) == 0) return;
    }
}

void kw_failover_close(struct kw_failover *failover) {
    failover->task.refs += failover->prober ? 2 : 1; /* for the prober and for `tick` */
    kw_task_close(&failover->task);
    kw_failover_complete_requests(failover, NULL, 0,
                                  "this metadata node is stopping. Check KEYWAY OPS on the new leader");
    if (failover->prober) kw_prober_close(failover->prober, kw_task_unref, &failover->task);
    failover->prober = NULL;
    kw_maintenance_free(failover->maintenance);
    failover->maintenance = NULL;
    kw_reporter_free(failover->reporter);
    kw_lost_writes_free(failover->lost_writes);
    uv_close((uv_handle_t *)&failover->tick, on_timer_closed);
}
