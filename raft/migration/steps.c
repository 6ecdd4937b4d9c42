/*
 * See manage/migration.h. A step is one or several commands to one or several nodes. When all have answered well, the
 * progress is noted.
 */
#include <hiredis/hiredis.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/secret.h"
#include "cluster/topology/lock_module.h"
#include "raft/migration/internal.h"

enum {
    COMMAND_SIZE = 128,
    WAIT_MS = 500,
    AGAIN_MS = 20,
    SOON_MS = 5,
    LOCKED_MS = 2,     /* a transaction holds its locks for about this long */
    UNMARK_MS = 500,   /* of waiting for locks, before the rest of the window is unmarked */
    ERROR_SHOWN = 200, /* bytes of an error reply */
    HEARD_MS = 5000    /* replicas that have not heard by then who owns a slot do not keep the others waiting */
};

static const char locked_reason[] = "a cross-slot operation holds a lock in one of the slots";

/* ---- the end of a step */

void kw_moves_worked(struct kw_moves *moves, unsigned keys) {
    kw_pace_worked(&moves->pace, moves->options.limits, keys, moves->doing_us, kw_clock_us());
}

static void note_stall(struct kw_moves *moves, bool rejected, const char *reason) {
    struct kw_move_stall *stall = &moves->stall;
    stall->last_ms = kw_clock_ms();
    if (!stall->first_ms) stall->first_ms = stall->last_ms;
    stall->rejected = rejected;
    snprintf(stall->reason, sizeof(stall->reason), "%s", reason);
}

/* All nodes have answered well. */
static void note_progress(struct kw_moves *moves) {
    struct kw_move_progress *progress = &moves->progress;
    unsigned pause_ms = 0;
    switch (moves->doing.action) {
    case KW_MOVE_MEASURE:
        if (progress->ready) break;
        note_stall(moves, false, "the target primary does not report cluster_state:ok");
        pause_ms = AGAIN_MS;
        break;
    case KW_MOVE_BEGIN: progress->begun = true; break;
    case KW_MOVE_ACCEPT:
        progress->opened = true;
        progress->unconfirmed = true; /* what was sent before a doubt may be */
        break;
    case KW_MOVE_MARK:
        progress->marked = moves->heard;
        if (moves->heard) break;
        note_stall(moves, false, locked_reason);
        pause_ms = LOCKED_MS;
        break;
    case KW_MOVE_CONFIRM: progress->unconfirmed = !moves->heard; break;
    case KW_MOVE_SURVEY: pause_ms = progress->empty ? 0 : AGAIN_MS; break;
    case KW_MOVE_TAKE: progress->claimed = true; break;
    case KW_MOVE_TELL: progress->told = true; break;
    case KW_MOVE_SETTLE:
        progress->settled = moves->heard;
        if (moves->heard) break;
        note_stall(moves, false, "the nodes do not agree on the new owner of some slots");
        pause_ms = SOON_MS;
        break;
    default: break; /* the others note it themselves */
    }
    kw_moves_done_step(moves, pause_ms);
}

void kw_moves_answered(struct kw_moves *moves, bool good) {
    moves->good = moves->good && good;
    bool finished = --moves->waiting == 0 && !moves->task.closing;
    if (finished && moves->good) {
        note_progress(moves);
    } else if (finished) {
        if (!moves->step_rejected) note_stall(moves, false, "a primary did not respond as expected");
        kw_moves_doubt(moves);
        kw_moves_done_step(moves, AGAIN_MS);
    }
    kw_task_unref(&moves->task);
}

/* Somebody else has done it already. */
static bool is_harmless(const redisReply *reply) {
    return strstr(reply->str, "already the owner") != NULL;
}

/* Keeps the first error of a step, because later ones are usually its consequence. */
static void note_rejection(struct kw_moves *moves, const redisReply *error) {
    const struct kw_probe *probe =
        moves->task.closing || !moves->replying ? NULL : kw_moves_probe(moves, moves->replying);
    char reason[sizeof(moves->stall.reason)];
    if (!probe || moves->step_rejected) return;
    snprintf(reason, sizeof(reason), "node %s:%u rejected a step (%.*s)", probe->host, probe->port,
             (int)kw_secret_error_len(error->str, strnlen(error->str, ERROR_SHOWN)), error->str);
    moves->step_rejected = true;
    note_stall(moves, true, reason);
}

bool kw_moves_is_good(struct kw_moves *moves, const redisReply *reply) {
    static struct kw_log_limit limit;
    if (!reply || reply->type != REDIS_REPLY_ERROR || is_harmless(reply)) return reply != NULL;
    if (kw_module_is_rejection(reply->str)) {
        moves->step_rejected = true;
        note_stall(moves, false, locked_reason);
        return false;
    }
    kw_log_limited(&limit, KW_LOG_NOTICE, "migration: A Redis node rejected a step: %.150s", reply->str);
    note_rejection(moves, reply);
    return false;
}

void kw_moves_expect_success(void *ctx, const redisReply *reply) {
    kw_moves_answered(ctx, kw_moves_is_good(ctx, reply));
}

/* Counts the answer as one to come. */
static void expect(struct kw_moves *moves, int err) {
    if (err) {
        moves->good = false;
    } else {
        moves->task.refs++;
        moves->waiting++;
    }
}

/* Remembers the recipient of a command, so that an error can name the node. */
struct sent_command {
    struct kw_move_end *end;
    kw_control_link_reply_fn *on_reply;
};

static void on_command_reply(void *ctx, const redisReply *reply) {
    struct sent_command sent = *(struct sent_command *)ctx;
    kw_free(ctx);
    sent.end->moves->replying = sent.end;
    sent.on_reply(sent.end->moves, reply);
}

void kw_moves_say(struct kw_moves *moves, struct kw_move_end *end, struct kw_move_call *call,
                  kw_control_link_reply_fn *fn) {
    struct sent_command *sent = kw_calloc(1, sizeof(*sent));
    *sent = (struct sent_command){end, fn};
    int err = kw_move_call_send(call, end->link, on_command_reply, sent);
    if (err) kw_free(sent);
    expect(moves, err);
}

void kw_moves_command(struct kw_moves *moves, struct kw_move_end *end, kw_control_link_reply_fn *fn, const char *format,
                      ...) {
    char text[COMMAND_SIZE];
    struct kw_move_call call = {0};
    va_list values;
    va_start(values, format);
    int len = vsnprintf(text, sizeof(text), format, values);
    va_end(values);
    KW_ASSERT(len > 0 && len < COMMAND_SIZE);
    for (const char *at = text; at <= text + len; at += strcspn(at, " ") + 1)
        kw_move_call_word(&call, at, strcspn(at, " "));
    kw_moves_say(moves, end, &call, fn);
}

/* ---- steps at the nodes */

static void set_slots(struct kw_moves *moves, struct kw_move_end *end, const struct kw_slot_set *slots,
                      const char *state, const char *id) {
    unsigned slot = kw_slot_set_next(slots, 0);
    for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1))
        kw_moves_command(moves, end, kw_moves_expect_success, "CLUSTER SETSLOT %u %s %s", slot, state, id);
}

struct kw_topo_view *kw_moves_view(const redisReply *reply) {
    struct kw_topo_view *view = NULL;
    bool text = reply && reply->type == REDIS_REPLY_STRING;
    return text && kw_topo_view_parse(&view, reply->str, reply->len, "127.0.0.1") == 0 ? view : NULL;
}

void kw_moves_script(struct kw_moves *moves, struct kw_move_end *end, struct kw_move_call *call,
                     enum kw_move_script script) {
    kw_move_call_script(call, script, kw_moves_probe(moves, end));
}

void kw_moves_spare_script(struct kw_moves *moves, struct kw_move_end *end, struct kw_move_call *call,
                           enum kw_move_script script) {
    kw_moves_script(moves, end, call, script);
    if (!moves->spare[0]) kw_move_spare(moves->spare, kw_slot_set_next(&moves->op.window, 0));
    kw_move_call_text(call, moves->spare);
}

void kw_moves_say_asking(struct kw_moves *moves, struct kw_move_call *call) {
    kw_moves_command(moves, &moves->to, kw_moves_expect_success, "ASKING");
    kw_moves_say(moves, &moves->to, call, kw_moves_expect_success);
}

static void on_begun(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    const struct kw_probe *target = kw_moves_probe(moves, &moves->to);
    bool good = kw_moves_is_good(moves, reply) && target;
    kw_move_call_deinit(&moves->repairs);
    moves->repair_count = 0;
    if (good) {
        kw_moves_spare_script(moves, &moves->to, &moves->repairs, KW_SCRIPT_REPAIR);
        moves->repair_count = kw_move_call_repairs(&moves->repairs, reply, target->info.run_id);
    }
    kw_moves_answered(moves, good);
}

/*
 * A node that has joined just now may not know yet who owns a slot. It would serve no client there, and never hear of
 * the owner once it imports the slot. So it is told.
 */
static void on_owners(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    struct kw_topo_view *view = kw_moves_view(reply);
    const struct kw_slot_set *window = &moves->op.window;
    struct kw_slot_set unknown = {0};
    unsigned slot = view ? kw_slot_set_next(window, 0) : KW_SLOT_COUNT;
    for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        if (!kw_topo_view_owner(view, slot)) kw_slot_set_add(&unknown, slot);
    }
    set_slots(moves, &moves->to, &unknown, "NODE", moves->from.id);
    kw_moves_answered(moves, view != NULL);
    kw_topo_view_free(view);
}

static void begin(struct kw_moves *moves) {
    struct kw_move_call call = {0};
    kw_moves_command(moves, &moves->to, on_owners, "CLUSTER NODES");
    kw_moves_spare_script(moves, &moves->from, &call, KW_SCRIPT_BEGIN);
    kw_move_call_text(&call, kw_moves_probe(moves, &moves->to)->info.run_id);
    kw_moves_say(moves, &moves->from, &call, on_begun);
    kw_moves_prepare_sending(moves);
}

/* In one write, so that no client comes between: what was lost is back when the slots are open. */
static void accept_window(struct kw_moves *moves) {
    set_slots(moves, &moves->to, &moves->op.window, "IMPORTING", moves->from.id);
    if (moves->repair_count == 0) return;
    kw_log(KW_LOG_NOTICE, "migration: Repairing %u key%s that may be missing or incomplete on the target shard.",
           moves->repair_count, moves->repair_count == 1 ? "" : "s");
    kw_moves_say_asking(moves, &moves->repairs);
}

/* ---- marking the window on the source */

/* Sends KW_SCRIPT_MARK. With `target` NULL, the script only reserves the window and looks for locks. */
static void send_mark_script(struct kw_moves *moves, const char *target, kw_control_link_reply_fn *fn) {
    struct kw_move_call call = {0};
    const struct kw_slot_set *window = &moves->op.window;
    kw_moves_script(moves, &moves->from, &call, KW_SCRIPT_MARK);
    kw_move_call_text(&call, target ? target : "");
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        kw_move_call_number(&call, slot);
        kw_move_call_word(&call, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
    }
    kw_moves_say(moves, &moves->from, &call, fn);
}

/* The reply of KW_SCRIPT_MARK has three lists of slots: with locks, with locks and marked, and only marked. */
enum { MARK_LOCKED, MARK_STUCK, MARK_MARKED, MARK_FIELDS };

bool kw_moves_can_continue(const struct kw_moves *moves, const struct kw_move_end *end) {
    return !moves->task.closing && end->link && kw_moves_probe(moves, end);
}

static void unmark(struct kw_moves *moves, const redisReply *slots) {
    for (size_t i = 0; i < slots->elements; i++)
        kw_moves_command(moves, &moves->from, kw_moves_expect_success, "CLUSTER SETSLOT %u STABLE",
                         (unsigned)slots->element[i]->integer);
}

static void on_empty_slots(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(moves, reply) && reply->type == REDIS_REPLY_ARRAY &&
                kw_moves_can_continue(moves, &moves->from);
    if (good) unmark(moves, reply);
    kw_moves_answered(moves, good);
}

/* Unmarking a slot hides the keys that clients have created on the target, so slots with such keys stay marked. */
static void unmark_if_empty(struct kw_moves *moves, const redisReply *slots) {
    struct kw_move_call call = {0};
    if (slots->elements == 0 || !kw_moves_can_continue(moves, &moves->to)) return;
    kw_moves_script(moves, &moves->to, &call, KW_SCRIPT_EMPTY);
    for (size_t i = 0; i < slots->elements; i++) kw_move_call_number(&call, slots->element[i]->integer);
    kw_moves_say(moves, &moves->to, &call, on_empty_slots);
}

/*
 * Returns false if the script failed. Clears `heard`, so that the step is repeated, if it found locks.
 *
 * A transaction can run only in stable slots, so a marked slot with locks is unmarked. If the locks stay, their holder
 * may be waiting for another slot of the window. No key has been sent yet, because that requires a window without
 * locks.
 */
static bool read_locked_slots(struct kw_moves *moves, const redisReply *reply) {
    bool good = kw_moves_is_good(moves, reply) && reply->type == REDIS_REPLY_ARRAY && reply->elements == MARK_FIELDS &&
                kw_moves_can_continue(moves, &moves->from);
    if (!good || reply->element[MARK_LOCKED]->elements == 0) return good;
    moves->heard = false;
    unmark(moves, reply->element[MARK_STUCK]);
    if (moves->stall.first_ms && moves->stall.last_ms - moves->stall.first_ms >= UNMARK_MS)
        unmark_if_empty(moves, reply->element[MARK_MARKED]);
    return true;
}

static void on_marked(void *ctx, const redisReply *reply) {
    kw_moves_answered(ctx, read_locked_slots(ctx, reply));
}

/* Sent only now, because the script expires and each SETSLOT may have waited for the replicas. */
static void on_slots_set(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = reply && kw_moves_can_continue(moves, &moves->from);
    if (good) send_mark_script(moves, NULL, on_marked);
    kw_moves_answered(moves, good);
}

static void on_slot_set(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool locked = reply && reply->type == REDIS_REPLY_ERROR && kw_module_is_rejection(reply->str);
    if (locked) moves->heard = false;
    kw_moves_answered(moves, locked || kw_moves_is_good(moves, reply));
}

static void on_reserved(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = read_locked_slots(moves, reply);
    if (good && moves->heard) {
        const struct kw_slot_set *window = &moves->op.window;
        kw_control_link_gather(moves->from.link, true);
        for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT;
             slot = kw_slot_set_next(window, slot + 1))
            kw_moves_command(moves, &moves->from, on_slot_set, "CLUSTER SETSLOT %u MIGRATING %s", slot, moves->to.id);
        kw_moves_command(moves, &moves->from, on_slots_set, "PING");
        kw_control_link_gather(moves->from.link, false);
    }
    kw_moves_answered(moves, good);
}

/*
 * A slot with locks must not be marked. One script marks the whole window or none of it, because a transaction that
 * holds a lock in one slot may still need another. Valkey forbids SETSLOT in scripts, so there the script runs before
 * and after the commands.
 */
static void mark(struct kw_moves *moves) {
    moves->heard = true;
    if (!kw_moves_probe(moves, &moves->from)->info.has_module) {
        set_slots(moves, &moves->from, &moves->op.window, "MIGRATING", moves->to.id);
    } else if (kw_moves_is_valkey(moves, &moves->from)) {
        send_mark_script(moves, NULL, on_reserved);
    } else {
        send_mark_script(moves, moves->to.id, on_marked);
    }
}

/* ---- confirming and clearing */

static void on_confirmed(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(moves, reply) && reply->type == REDIS_REPLY_INTEGER;
    if (good && reply->integer == 0) moves->heard = false;
    kw_moves_answered(moves, good);
}

static void on_target_confirmed(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    if (reply && reply->type == REDIS_REPLY_INTEGER && reply->integer < moves->target_replicas) moves->heard = false;
    on_confirmed(ctx, reply);
}

/* A failover assumes that durable keys are on as many replicas as promised, so migrated keys must be too. */
static long long replicas_to_confirm(const struct kw_moves *moves, long long connected) {
    long long durable = kw_durability_weakest(kw_raft_node_state(moves->options.raft_node));
    if (durable == 0) return 1;
    return durable < connected ? durable : connected;
}

/* Since Redis 7.2, WAIT waits for the last write of its own connection only; the keys came by another. */
static void touch_target(struct kw_moves *moves) {
    struct kw_move_call call = {0};
    kw_moves_spare_script(moves, &moves->to, &call, KW_SCRIPT_TOUCH);
    kw_moves_say_asking(moves, &call);
}

/*
 * A node that has replicas waits until one has it all, also while they still copy: then these keys are the last to
 * arrive, and would be the first to be missing.
 */
static void on_replicas(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    struct kw_move_end *end = moves->replying;
    struct kw_node_info info;
    bool good = reply && reply->type == REDIS_REPLY_STRING && kw_node_info_parse(&info, reply->str, reply->len) &&
                end->link && kw_moves_probe(moves, end);
    if (good && info.replicas > 0) {
        bool target = end == &moves->to;
        if (target) {
            moves->target_replicas = replicas_to_confirm(moves, info.replicas);
            touch_target(moves);
        }
        kw_moves_command(moves, end, target ? on_target_confirmed : on_confirmed, "WAIT %lld %d",
                         target ? moves->target_replicas : 1, WAIT_MS);
    }
    kw_moves_answered(moves, good);
}

static void on_cleared(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(moves, reply) && reply->type == REDIS_REPLY_INTEGER;
    moves->progress.cleared = good && reply->integer == 0;
    if (!moves->progress.cleared) moves->progress.empty = false;
    moves->next_slot = 0;
    kw_moves_answered(moves, good);
}

static void clear(struct kw_moves *moves) {
    struct kw_move_call call = {0};
    kw_moves_spare_script(moves, &moves->from, &call, KW_SCRIPT_CLEAR);
    kw_move_call_slots(&call, &moves->op.window);
    kw_moves_say(moves, &moves->from, &call, on_cleared);
}

/* ---- who owns it */

static void on_awake(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(moves, reply) && moves->to.link &&
                kw_clock_us() - moves->doing_us < KW_MOVE_EXPIRE_MS * 1000ULL;
    if (good) set_slots(moves, &moves->to, &moves->op.window, "NODE", moves->to.id);
    kw_moves_answered(moves, good);
}

/* By a script, since it raises the target's epoch: see expiry.h. Valkey can only be seen to be awake just before. */
static void take(struct kw_moves *moves) {
    struct kw_move_call call = {0};
    if (kw_moves_is_valkey(moves, &moves->to)) {
        kw_moves_command(moves, &moves->to, on_awake, "PING");
        return;
    }
    kw_moves_script(moves, &moves->to, &call, KW_SCRIPT_TAKE);
    kw_move_call_text(&call, moves->to.id);
    kw_move_call_slots(&call, &moves->op.window);
    kw_moves_say(moves, &moves->to, &call, kw_moves_expect_success);
}

/* A node with a higher epoch would win where both claim a slot. */
static void on_epoch(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    struct kw_topo_view *view = kw_moves_probe(moves, &moves->to) ? kw_moves_view(reply) : NULL;
    unsigned slots;
    if (view) {
        kw_topo_view_self_claims(view, &slots, &moves->epoch);
        if (moves->epoch < kw_topo_view_highest_epoch(view)) {
            struct kw_move_call bump = {0};
            kw_moves_script(moves, &moves->to, &bump, KW_SCRIPT_BUMP);
            kw_moves_say(moves, &moves->to, &bump, kw_moves_expect_success);
            moves->heard = false;
        }
        kw_topo_view_free(view);
    }
    kw_moves_answered(moves, view != NULL);
}

/* A replica that is promoted takes the slots of which it has not heard that they are another's. */
static void on_heard(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    struct kw_topo_view *view = kw_moves_view(reply);
    const char *owner = view ? kw_topo_view_owner(view, kw_slot_set_last(&moves->op.window)) : NULL;
    bool late = kw_clock_ms() - moves->step_ms >= HEARD_MS;
    if (view && !late && (!owner || strcmp(owner, moves->to.id) != 0)) moves->heard = false;
    kw_topo_view_free(view);
    kw_moves_answered(moves, true);
}

static void settle(struct kw_moves *moves) {
    const struct kw_map *map = kw_moves_map(moves);
    int source = kw_map_find(map, moves->from.id), target = kw_map_find(map, moves->to.id);
    const char *argv[] = {"CLUSTER", "NODES"};
    moves->heard = true;
    kw_moves_command(moves, &moves->to, on_epoch, "CLUSTER NODES");
    for (unsigned i = 0; i < map->node_count; i++) {
        int primary = map->nodes[i].primary_index;
        if (map->nodes[i].primary || (primary != source && primary != target)) continue;
        int err = kw_failover_command(moves->options.failover, map->nodes[i].id, on_heard, moves, 2, argv);
        if (!err) expect(moves, 0);
    }
}

/* ---- all together */

void kw_moves_act(struct kw_moves *moves) {
    moves->good = true;
    moves->step_rejected = false;
    moves->waiting = 1; /* until all is sent */
    moves->task.refs++;
    kw_control_link_gather(moves->from.link, true);
    kw_control_link_gather(moves->to.link, true);
    switch (moves->doing.action) {
    case KW_MOVE_MEASURE: kw_moves_measure(moves); break;
    case KW_MOVE_BEGIN: begin(moves); break;
    case KW_MOVE_ACCEPT: accept_window(moves); break;
    case KW_MOVE_MARK: mark(moves); break;
    case KW_MOVE_SEND: kw_moves_send(moves); break;
    case KW_MOVE_CONFIRM:
        moves->heard = true;
        /* Queried each time, because a replica may have just connected. */
        kw_moves_command(moves, &moves->to, on_replicas, "INFO replication");
        kw_moves_command(moves, &moves->from, on_replicas, "INFO replication");
        break;
    case KW_MOVE_CLEAR: clear(moves); break;
    case KW_MOVE_SURVEY: kw_moves_survey(moves); break;
    case KW_MOVE_TAKE: take(moves); break;
    case KW_MOVE_TELL: set_slots(moves, &moves->from, &moves->op.window, "NODE", moves->to.id); break;
    case KW_MOVE_SETTLE: settle(moves); break;
    default: break;
    }
    kw_control_link_gather(moves->from.link, false);
    kw_control_link_gather(moves->to.link, false);
    kw_moves_answered(moves, true);
}
