/*
 * Happy path: look() makes a picture of the world for the plan, and act() does the step that it names: a record, or
 * commands to the nodes (migration/steps.c). When all are answered, the progress is noted and the next look follows.
 *
 * What can fail: an answer may be an error, or never come. Then nothing is believed any more: after the time in which
 * what was sent may still take effect, the window is begun anew from what the nodes say.
 */
#include "raft/migration/internal.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/warning.h"
#include "cluster/failover/operation.h"
#include "raft/failover/cross_slot.h"
#include "raft/leader/handover.h"

enum { AGAIN_MS = 20, ALARM_GRACE_MS = 1000, LINK_MS = 2000, TOGETHER_MS = 1000 };
enum { STALL_GRACE_MS = 3000, STALL_MEMORY_MS = 5000 };

/* ---- links to the two primaries */

static void on_up(void *ctx) {
    kw_task_schedule(&((struct kw_moves *)ctx)->task, 0);
}

/* The link is to the present primary of the shard of `node`; none where that is not known. */
static void follow(struct kw_moves *moves, struct kw_move_end *end, const char *node) {
    const struct kw_map *map = kw_moves_map(moves);
    int index = node ? kw_handover_primary(map, node) : -1;
    const char *id = index >= 0 ? map->nodes[index].id : "";
    if (strcmp(id, end->id) == 0) return;
    if (end->link) kw_control_link_close(end->link, NULL, NULL);
    end->link = NULL;
    snprintf(end->id, sizeof(end->id), "%s", id);
    if (index < 0) return;
    struct kw_control_link_options options = {
        .host = map->nodes[index].host,
        .port = map->nodes[index].port,
        .auth = moves->options.auth,
        .command_timeout_ms = LINK_MS,
        .on_up = on_up,
        .ctx = moves,
    };
    end->link = kw_control_link_new(moves->task.timer.loop, &options);
}

static bool is_up(const struct kw_moves *moves, const struct kw_move_end *end) {
    const struct kw_probe *probe = kw_moves_probe(moves, end);
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms && end->link && kw_control_link_is_up(end->link);
}

/* Whether a failover runs that replaces this primary. */
static bool fails_over(const struct kw_moves *moves, const struct kw_move_end *end) {
    struct kw_failover_op op;
    struct kw_ptable_item item;
    const struct kw_meta_state *state = kw_raft_node_state(moves->options.raft_node);
    return moves->failover && kw_meta_state_get(state, KW_META_OPERATIONS, KW_FAILOVER_KEY, &item) &&
           kw_failover_op_parse(&op, item.value, item.value_len) && strcmp(op.from, end->id) == 0;
}

/* ---- the end of a step */

void kw_moves_doubt(struct kw_moves *moves) {
    moves->progress = (struct kw_move_progress){.quiet_ms = kw_clock_ms() + KW_MOVE_EXPIRE_MS};
}

/* tests/chaos/steps.py has its breakpoint here. */
__attribute__((noinline, used)) void kw_moves_done_step(struct kw_moves *moves, unsigned pause_ms) {
    moves->busy = false;
    kw_task_schedule(&moves->task, pause_ms);
}

/* ---- records */

static void on_recorded(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_moves *moves = ctx;
    if (!code && result) code = result->code;
    if (code) kw_log(KW_LOG_VERBOSE, "migration: Cannot record a step: %s.", kw_error_text(code));
    kw_moves_done_step(moves, code ? AGAIN_MS : 0);
    kw_task_unref(&moves->task);
}

/* Submits the operation, atomically with `map` unless that is NULL. */
static bool record(struct kw_moves *moves, const struct kw_move_op *op, const struct kw_map *map) {
    struct kw_str text = {0};
    kw_move_op_print(&text, op);
    uint64_t expect = moves->op_version ? moves->op_version : KW_EXPECT_ABSENT;
    struct kw_record put = kw_record_set(KW_META_OPERATIONS, KW_MOVE_KEY, text.data, text.len, expect);
    bool sent = kw_task_submit(&moves->task, &put, map, kw_moves_map(moves)->version, on_recorded, moves) == 0;
    kw_str_deinit(&text);
    return sent;
}

/* The shards are named by their present primaries: an older one may leave the cluster. */
static void rename_ends(const struct kw_moves *moves, struct kw_move_op *op) {
    if (op->leg_count == 0) return;
    memcpy(op->legs[0].from, moves->from.id, sizeof(moves->from.id));
    memcpy(op->legs[0].to, moves->to.id, sizeof(moves->to.id));
}

static bool record_next(struct kw_moves *moves) {
    struct kw_move_op next;
    struct kw_map *map = NULL;
    int to = kw_map_find(kw_moves_map(moves), moves->to.id);
    kw_move_op_copy(&next, &moves->op);
    rename_ends(moves, &next);
    switch (next.step) {
    case KW_MOVE_READY:
        if (kw_slot_set_count(&moves->refused)) {
            kw_move_op_refuse(&next, &moves->refused, moves->why);
            kw_log(KW_LOG_NOTICE, "migration: Leaving slots on their shard: %s.", next.why);
        }
        next.window = moves->fit;
        /* The window comes from a node's reply, so it may name slots that no remaining leg has. */
        if (next.leg_count == 0 || kw_slot_set_count(&next.window) == 0) {
            kw_move_op_transition(&next, KW_MOVE_READY);
        } else {
            kw_move_op_transition(&next, moves->atomic ? KW_MOVE_ATOMIC : KW_MOVE_OPEN);
        }
        break;
    case KW_MOVE_OPEN:
        kw_move_op_transition(&next, KW_MOVE_CLAIM);
        next.keys += moves->keys;
        break;
    default:
        if (moves->progress.unable) {
            kw_move_op_transition(&next, KW_MOVE_READY);
            break;
        }
        map = kw_map_move(kw_moves_map(moves), &next.window, (unsigned)to, moves->epoch);
        kw_move_op_done(&next, next.step == KW_MOVE_ATOMIC ? moves->fit_keys : 0);
        break;
    }
    bool sent = record(moves, &next, map);
    kw_map_unref(map);
    kw_move_op_deinit(&next);
    return sent;
}

static bool finish(struct kw_moves *moves, const char *why) {
    struct kw_move_op ended;
    kw_move_op_copy(&ended, &moves->op);
    kw_move_op_end(&ended, why);
    bool sent = record(moves, &ended, NULL);
    kw_move_op_deinit(&ended);
    return sent;
}

/* ---- the next step */

/* Returns why steps are being repeated without progress, or NULL. A retry passes through steps that succeed. */
static const char *stall_reason(struct kw_moves *moves) {
    struct kw_move_stall *stall = &moves->stall;
    if (kw_clock_ms() - stall->last_ms >= STALL_MEMORY_MS) stall->first_ms = 0;
    return stall->first_ms && stall->last_ms - stall->first_ms >= STALL_GRACE_MS ? stall->reason : NULL;
}

static void act(struct kw_moves *moves, const struct kw_move_next *next) {
    bool waits =
        next->action == KW_MOVE_WAIT || (next->action == KW_MOVE_CONFIRM && moves->doing.action == KW_MOVE_CONFIRM);
    moves->doing = *next;
    moves->doing_us = kw_clock_us();
    moves->alarm = waits && next->why ? next->why : stall_reason(moves);
    if (moves->alarm) {
        kw_trouble_lasts("migration", ALARM_GRACE_MS,
                         "The slot migration is stalled: %s. Run `keyway-cli ops` for details.", moves->alarm);
    } else {
        kw_trouble_end("migration");
    }
    if (next->action == KW_MOVE_WAIT) {
        if (next->wait_ms) kw_task_schedule(&moves->task, next->wait_ms);
        return;
    }
    moves->busy = true;
    if (next->action == KW_MOVE_RECORD || next->action == KW_MOVE_FINISH) {
        bool sent = next->action == KW_MOVE_RECORD ? record_next(moves) : finish(moves, next->why);
        if (!sent) kw_moves_done_step(moves, AGAIN_MS);
    } else {
        kw_moves_act(moves);
    }
}

/* A replica would say so only when it is a primary; then it drops keys. */
static bool is_full(const struct kw_probe *probe) {
    return probe && probe->info.maxmemory && probe->info.used_memory > probe->info.maxmemory / 10 * 9;
}

static bool target_owns(const struct kw_moves *moves) {
    const struct kw_map *map = kw_moves_map(moves);
    int target = kw_map_find(map, moves->to.id);
    unsigned slot = kw_slot_set_next(&moves->op.window, 0);
    while (slot < KW_SLOT_COUNT && target >= 0 && map->owner[slot] == target) {
        slot = kw_slot_set_next(&moves->op.window, slot + 1);
    }
    return slot == KW_SLOT_COUNT;
}

/* A shard whose primary has lost all slots to another, unnoticed by a failover of ours, is where they are now. */
static const char *source_of(const struct kw_moves *moves) {
    const struct kw_map *map = kw_moves_map(moves);
    const struct kw_move_leg *leg = &moves->op.legs[0];
    int source = kw_handover_primary(map, leg->from), now = map->owner[kw_slot_set_next(&leg->slots, 0)];
    bool gone = !kw_map_owns_slots(map, source) && now >= 0 && now != kw_handover_primary(map, leg->to);
    return gone ? map->nodes[now].id : leg->from;
}

/* Returns the probe of the current primary of the shard that the node `id` belongs to, or NULL. */
static const struct kw_probe *primary_probe(const struct kw_moves *moves, const char *id) {
    const struct kw_map *map = kw_moves_map(moves);
    int primary = kw_handover_primary(map, id);
    return primary >= 0 ? kw_failover_probe(moves->options.failover, map->nodes[primary].id) : NULL;
}

/* Checks all legs, so that an operation that cannot finish is rejected before it moves the first slot. */
static bool formats_differ(const struct kw_moves *moves) {
    for (unsigned i = 0; i < moves->op.leg_count; i++) {
        const struct kw_probe *source = primary_probe(moves, moves->op.legs[i].from);
        const struct kw_probe *target = primary_probe(moves, moves->op.legs[i].to);
        if (source && target && !kw_node_info_reads_dumps(&target->info, &source->info)) return true;
    }
    return false;
}

/* No move runs. Whoever has asked for the last one gets time to read how it ended. */
static void bring_together(struct kw_moves *moves) {
    struct kw_move_op op = {0};
    uint64_t now_ms = kw_clock_ms(), apart_ms = (uint64_t)*moves->options.together_s * 1000;
    kw_task_schedule(&moves->task, TOGETHER_MS);
    if (moves->failover || now_ms - moves->step_ms < TOGETHER_MS) return;
    if (kw_together_plan(&moves->together, kw_moves_map(moves), apart_ms, now_ms, &op)) {
        kw_log(KW_LOG_NOTICE, "migration: Colocating slots that are often used together, or separating those that no "
                              "longer are ('move-together-for').");
        moves->busy = record(moves, &op, NULL);
        moves->unasked = op.legs[0].slots;
    }
    kw_move_op_deinit(&op);
}

static void look(struct kw_moves *moves) {
    if (!moves->leads || moves->busy || moves->task.closing) return;
    const struct kw_move_op *op = moves->op_version ? &moves->op : NULL;
    bool runs = op && op->step != KW_MOVE_ENDED && op->leg_count > 0;
    struct kw_move_next next;
    follow(moves, &moves->from, runs ? source_of(moves) : NULL);
    follow(moves, &moves->to, runs ? op->legs[0].to : NULL);
    struct kw_move_world world = {
        .now_ms = kw_clock_ms(),
        .op = op,
        .nodes_known = moves->from.link && moves->to.link,
        .source_up = is_up(moves, &moves->from),
        .target_up = is_up(moves, &moves->to),
        .target_full = is_full(kw_moves_probe(moves, &moves->to)),
        .target_lacks_module = kw_cross_slot_excludes(moves->options.failover, moves->to.id),
        .formats_differ = runs && op->step == KW_MOVE_READY && formats_differ(moves),
        .owned = runs && target_owns(moves),
        .failover = moves->failover != 0,
        .of_target = fails_over(moves, &moves->to),
        .break_ms = kw_pace_wait_ms(&moves->pace, kw_clock_us()),
        .progress = moves->progress,
    };
    kw_move_plan(&next, &world);
    act(moves, &next);
    if (moves->together.count && (!op || op->step == KW_MOVE_ENDED)) bring_together(moves);
}

static void on_soon(uv_timer_t *timer) {
    look(timer->data);
}

/* ---- what was committed */

static void log_change(const struct kw_moves *moves, const struct kw_move_op *before) {
    const struct kw_move_op *op = &moves->op;
    if (!moves->leads || before->step == op->step) return;
    if (op->step == KW_MOVE_ENDED) {
        kw_log(KW_LOG_NOTICE, "migration: Finished after migrating %u of %u slot%s and %llu key%s%s%s.", op->moved,
               op->total, op->total == 1 ? "" : "s", op->keys, op->keys == 1 ? "" : "s", op->why[0] ? ": " : "",
               op->why);
    } else if (before->step == KW_MOVE_ENDED) {
        kw_log(KW_LOG_NOTICE, "migration: Migrating %u slot%s.", op->total, op->total == 1 ? "" : "s");
    }
}

static void take_op(struct kw_moves *moves) {
    const struct kw_meta_state *state = kw_raft_node_state(moves->options.raft_node);
    struct kw_ptable_item item;
    struct kw_move_op before = moves->op;
    bool there = kw_meta_state_get(state, KW_META_OPERATIONS, KW_MOVE_KEY, &item);
    if (item.version == moves->op_version) return;
    bool known = kw_handover_read(&moves->op, state);
    if (!known) moves->op = (struct kw_move_op){.step = KW_MOVE_ENDED};
    if (there && !known)
        kw_log(KW_LOG_WARNING,
               "migration: Ignoring an operation that this version does not support. Upgrade this metadata node.");
    if (moves->op_version == 0) before.step = KW_MOVE_ENDED;
    moves->op_version = item.version;
    log_change(moves, &before);
    if (before.step == KW_MOVE_ENDED) kw_pace_begin(&moves->pace, kw_clock_us());
    if (moves->op.step == KW_MOVE_ENDED) {
        moves->survey.begun = 0;
        moves->unasked = (struct kw_slot_set){0};
    }
    if (before.step != moves->op.step || moves->op.step == KW_MOVE_READY) { /* cancelling does not disturb a window */
        uint64_t quiet_ms = moves->progress.quiet_ms;
        moves->progress = (struct kw_move_progress){.quiet_ms = quiet_ms};
        moves->step_ms = kw_clock_ms();
        moves->stall = (struct kw_move_stall){0};
        moves->alarm = NULL;
        moves->spare[0] = '\0';
        moves->keys = 0;
    }
    kw_move_op_deinit(&before);
}

/* Before and after a failover the nodes are asked anew. */
static void take_failover(struct kw_moves *moves) {
    const struct kw_meta_state *state = kw_raft_node_state(moves->options.raft_node);
    struct kw_ptable_item item;
    struct kw_failover_op op;
    bool there = kw_meta_state_get(state, KW_META_OPERATIONS, KW_FAILOVER_KEY, &item);
    if (there && kw_failover_op_parse(&op, item.value, item.value_len)) there = !kw_handover_comes_first(state, &op);
    if (there != (moves->failover != 0)) kw_moves_doubt(moves);
    moves->failover = there ? item.version : 0;
}

void kw_moves_update(struct kw_moves *moves) {
    if (!moves) return;
    bool leads = kw_raft_node_role(moves->options.raft_node) == KW_ROLE_LEADER;
    if (leads != moves->leads) {
        moves->leads = leads;
        moves->together.count = 0;
        kw_pace_begin(&moves->pace, kw_clock_us());
        kw_moves_doubt(moves); /* the leader before may have sent something */
    }
    take_op(moves);
    take_failover(moves);
    kw_task_schedule(&moves->task, 0);
}

const char *kw_moves_alarm(const struct kw_moves *moves) {
    return moves && moves->leads && moves->alarm && moves->alarm[0] ? moves->alarm : NULL;
}

bool kw_moves_is_failing(const struct kw_moves *moves) {
    return moves && kw_moves_alarm(moves) == moves->stall.reason && moves->stall.rejected;
}

unsigned long long kw_moves_keys(const struct kw_moves *moves) {
    return moves && moves->leads && moves->op.step == KW_MOVE_OPEN ? moves->keys : 0;
}

void kw_moves_hear_meeting(struct kw_moves *moves, unsigned slot, unsigned anchor) {
    if (!moves || !moves->leads || *moves->options.together_s == 0) return;
    kw_together_hear(&moves->together, kw_moves_map(moves), slot, anchor, kw_clock_ms());
    kw_task_schedule(&moves->task, AGAIN_MS); /* its fellows are heard of at the same moment */
}

void kw_moves_hear_latency(struct kw_moves *moves, const struct kw_pace_report *report) {
    if (moves) kw_pace_observe(&moves->pace, moves->options.limits, report, kw_clock_us());
}

unsigned kw_moves_pace(const struct kw_moves *moves) {
    return moves ? kw_pace_speed(&moves->pace, moves->options.limits, kw_clock_us()) : 100;
}

void kw_moves_kept_together(const struct kw_moves *moves, struct kw_slot_set *slots) {
    if (moves) kw_together_slots(&moves->together, slots);
}

/* ---- life */

static void destroy(void *owner) {
    struct kw_moves *moves = owner;
    kw_move_call_deinit(&moves->repairs);
    kw_move_op_deinit(&moves->op);
    kw_free(moves);
}

struct kw_moves *kw_moves_new(uv_loop_t *loop, const struct kw_moves_options *options) {
    struct kw_moves *moves = kw_calloc(1, sizeof(*moves));
    moves->options = *options;
    moves->from.moves = moves->to.moves = moves;
    kw_task_init(&moves->task, loop, options->raft_node, on_soon, destroy, moves);
    return moves;
}

void kw_moves_close(struct kw_moves *moves, void (*closed)(void *ctx), void *ctx) {
    kw_task_close(&moves->task, closed, ctx);
    follow(moves, &moves->from, NULL);
    follow(moves, &moves->to, NULL);
}
