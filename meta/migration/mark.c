/*
 * MARK: sets the window's slots to MIGRATING on the source, which then replies with ASK for the keys that it lacks.
 *
 * A cross-slot transaction can run only in stable slots, so no slot is marked while the window has a transaction's
 * lock. Otherwise:
 *
 *   1. A transaction locks a key in slot A, and has yet to lock one in slot B.
 *   2. The source marks B. The migration waits for the lock in A, and the transaction waits for B to become stable.
 *
 * On Redis, one script therefore marks the whole window or none of it. Valkey forbids SETSLOT in scripts, so there the
 * script only looks for locks, before and after the commands. The step is repeated until it finds none.
 */
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"
#include "meta/migration/internal.h"

enum { UNMARK_MS = 500 }; /* of waiting for locks, before the rest of the window is unmarked */

/* The reply of mark.lua has three lists of slots: with locks, with locks and marked, and only marked. */
enum { MARK_LOCKED, MARK_STUCK, MARK_MARKED, MARK_FIELDS };

/* Sends mark.lua. With `target` NULL, the script only reserves the window and looks for locks. */
static void send_mark_script(struct kw_migration *mig, const char *target, kw_migration_reply_fn *fn) {
    const struct kw_slot_set *window = &mig->op.window;
    struct kw_node_command call = kw_migration_step_script(mig, &mig->from, kw_lua_migration_mark, 0);
    kw_node_command_text(&call, target ? target : "");
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        kw_node_command_number(&call, slot);
        kw_node_command_arg(&call, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
    }
    kw_migration_step_send(mig, &mig->from, &call, fn);
}

/* ---- letting a transaction finish */

static void unmark(struct kw_migration *mig, const redisReply *slots) {
    for (size_t i = 0; i < slots->elements; i++)
        kw_migration_step_unmark(mig, &mig->from, (unsigned)slots->element[i]->integer);
}

static bool on_empty_slots(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_type(mig, reply, REDIS_REPLY_ARRAY)) return false;
    if (!kw_migration_step_can_continue(mig, &mig->from)) return false;
    unmark(mig, reply);
    return true;
}

/* Another tool may have left keys on the target. Unmarking would hide them, so their slots stay marked. */
static void unmark_if_empty(struct kw_migration *mig, const redisReply *slots) {
    if (slots->elements == 0 || !kw_migration_step_can_continue(mig, &mig->to)) return;
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_empty, 0);
    for (size_t i = 0; i < slots->elements; i++) kw_node_command_number(&call, slots->element[i]->integer);
    kw_migration_step_send(mig, &mig->to, &call, on_empty_slots);
}

/*
 * Returns false if the script failed. Clears `step_achieved`, so that the step is repeated, if it found locks.
 *
 * Unmarking a slot would hide the keys that clients have created on the target. It relies on there being none, because
 * ACCEPT requires a window without locks.
 */
static bool read_locked_slots(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_fields(mig, reply, MARK_FIELDS)) return false;
    if (!kw_migration_step_can_continue(mig, &mig->from)) return false;
    if (reply->element[MARK_LOCKED]->elements == 0) return true;

    mig->step_achieved = false;
    unmark(mig, reply->element[MARK_STUCK]);

    /* If the locks stay, their holder may be waiting for another slot of the window. */
    if (kw_migration_stalled_ms(mig) >= UNMARK_MS) unmark_if_empty(mig, reply->element[MARK_MARKED]);
    return true;
}

/* ---- marking */

/* This waits for the last reply to SETSLOT. Each may wait for the replicas, so a pipelined script could be late. */
static void check_marks(struct kw_migration *mig) {
    send_mark_script(mig, NULL, read_locked_slots);
}

static bool on_slot_set(struct kw_migration *mig, const redisReply *reply) {
    bool is_locked = kw_redis_reply_is(reply, REDIS_REPLY_ERROR) && kw_module_is_rejection(reply->str);
    if (!is_locked) return kw_migration_step_check_reply(mig, reply);
    mig->step_achieved = false;
    return true;
}

static bool on_reserved(struct kw_migration *mig, const redisReply *reply) {
    if (!read_locked_slots(mig, reply)) return false;
    if (!mig->step_achieved) return true;

    kw_control_link_cork(mig->from.link, true);
    kw_migration_step_set_slots_with(mig, &mig->from, &mig->op.window, "MIGRATING", mig->to.id, on_slot_set);
    mig->after_replies = check_marks;
    kw_control_link_cork(mig->from.link, false);
    return true;
}

void kw_migration_mark_window(struct kw_migration *mig) {
    KW_ASSERT(mig->op.step == KW_MIGRATION_OPEN);
    if (kw_migration_is_valkey(mig, &mig->from)) {
        send_mark_script(mig, NULL, on_reserved);
    } else {
        send_mark_script(mig, mig->to.id, read_locked_slots);
    }
}
