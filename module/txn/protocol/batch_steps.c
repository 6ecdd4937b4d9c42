/* A request has the slot and the frame of each command. The reply has one item for each. */
#include "module/txn/protocol/batch_steps.h"

#include "module/txn/locks/admission.h"
#include "module/txn/locks/parking.h"
#include "module/txn/locks/release.h"
#include "module/txn/locks/step_record.h"
#include "module/txn/step/command.h"

enum { ALREADY_APPLIED = 0 }; /* this integer takes the place of a command's reply */

static struct kw_text_list take_commands(struct kw_step *s) {
    struct kw_text_list commands = kw_step_take_list(s);
    s->is_malformed |= commands.count % 2 != 0;
    for (size_t i = 0; i < commands.count; i += 2) (void)kw_step_to_number(s, commands.items[i], KW_SLOT_COUNT - 1);
    return commands;
}

/* Skips the commands whose slots are in `finished`, which may be NULL. */
static void run_commands(struct kw_step *s, struct kw_text_list commands, bool writes,
                         const struct kw_arena_map *finished) {
    for (size_t i = 0; i < commands.count && !kw_step_has_failed(s); i += 2) {
        struct kw_text slot = commands.items[i], frame = commands.items[i + 1];
        if (finished && kw_arena_map_get(finished, slot))
            kw_builder_header(&s->reply, ':', ALREADY_APPLIED);
        else if (kw_step_command_is_frame(frame))
            kw_builder_bulk(&s->reply, kw_step_command_run(s, kw_reply_strings(&s->scratch, frame), writes));
        else
            kw_builder_bulk(&s->reply, frame);
        kw_arena_reset(&s->scratch);
    }
}

void kw_batch_steps_read(struct kw_step *s) {
    struct kw_text_list commands = take_commands(s);
    if (!kw_step_check_request(s, true)) return;
    if (!kw_lock_admission_check_keys(s)) return;
    if (!kw_parking_check_uncommitted(s)) return;
    run_commands(s, commands, false, NULL);
}

/* ---- The home shard */

/* A batch holds locks on its home shard if its client watches keys. Its commands must see and change the real TTLs. */
static void resume_home_keys(struct kw_step *s) {
    for (size_t i = 0; i < s->keys.count; i++) {
        struct kw_text key = s->keys.items[i];
        if (kw_expiry_resume(&s->expiry, key, kw_step_lock_find(s, key).detail)) kw_step_lock_set(s, key, TEXT(""));
    }
}

static bool check_begin(struct kw_step *s) {
    const char *obstacle = kw_lock_admission_enter(s);
    if (kw_lock_admission_flush_blocks_commit(s, s->keys)) return kw_step_refuse(s, "RESERVED");
    if (kw_step_obstacle_is(obstacle, "RESERVED")) return kw_step_refuse(s, "RESERVED");
    /* A batch on one shard stores no lock and no record, so the other obstacles do not concern it. */
    if (obstacle && s->flags.distributed) return kw_step_refuse(s, obstacle);

    if (!kw_step_check_local(s, s->home_slot)) return false;
    if (!kw_lock_admission_check_keys(s) || !kw_step_check_missing(s)) return false;
    if (s->flags.distributed && !kw_step_record_check_deadline(s, s->home_slot)) return false;
    if (!kw_step_check_memory(s, s->home_slot)) return false;
    return kw_parking_check_uncommitted(s);
}

void kw_batch_steps_begin(struct kw_step *s) {
    struct kw_text_list commands = take_commands(s);
    struct kw_text other_frames = kw_step_take(s);
    if (!kw_step_check_request(s, true)) return;
    if (!check_begin(s)) return;
    if (s->flags.distributed) {
        resume_home_keys(s);
        kw_step_record_commit_batch(s, other_frames);
    }
    run_commands(s, commands, s->flags.writes, NULL);
}

/* ---- The other shards */

static bool holds_listed(const struct kw_step *s, struct kw_text_list locks, struct kw_text key) {
    for (size_t i = 0; i < locks.count; i += 2)
        if (kw_text_equals(locks.items[i], key))
            return kw_text_equals(kw_step_lock_parse(locks.items[i + 1]).owner, s->id);
    return false;
}

/*
 * The coordinator and a recovery can both send this step, and either can send it twice. An INCR must still run only
 * once. A slot's commands therefore run only if its locks are still there, and the same step releases those.
 */
void kw_batch_steps_apply(struct kw_step *s) {
    struct kw_text_list commands = take_commands(s);
    if (!kw_step_check_request(s, true)) return;
    for (size_t i = 0; i < s->keys.count; i++)
        if (!kw_step_check_local(s, kw_key_slot(s->keys.items[i]))) return;

    struct kw_text_list *locks = kw_arena_alloc(&s->arena, s->keys.count * sizeof(*locks));
    struct kw_arena_map finished = {0};
    int lowest_locked = KW_NO_SLOT; /* all coordinators must count the attempts in the same slot */
    for (size_t i = 0; i < s->keys.count; i++) {
        int slot = kw_key_slot(s->keys.items[i]);
        locks[i] = kw_step_lock_list(s, slot);
        if (!holds_listed(s, locks[i], s->keys.items[i]))
            (void)kw_arena_map_put(&finished, &s->arena, kw_arena_integer(&s->arena, slot), sizeof(struct kw_text));
        else if (lowest_locked == KW_NO_SLOT || slot < lowest_locked)
            lowest_locked = slot;
    }
    if (lowest_locked != KW_NO_SLOT && !kw_parking_check_attempt(s, lowest_locked)) return;

    s->flags.releases = true;
    for (size_t i = 0; i < s->keys.count; i++) kw_lock_release_listed(s, kw_key_slot(s->keys.items[i]), locks[i]);
    run_commands(s, commands, true, &finished);
}
