/* The table of steps. A step parses its request, checks everything that could make it refuse, and only then writes. */
#include "module/txn/protocol/step_dispatch.h"

#include "module/txn/emulator/draft.h"
#include "module/txn/emulator/large_value.h"
#include "module/txn/locks/parking.h"
#include "module/txn/locks/release.h"
#include "module/txn/locks/step_lock.h"
#include "module/txn/protocol/batch_steps.h"
#include "module/txn/protocol/hop_steps.h"
#include "module/txn/protocol/lock_steps.h"
#include "module/txn/protocol/recovery_steps.h"

struct step_type {
    const char *name;
    void (*run)(struct kw_step *s);
    void (*run_in_slot)(struct kw_step *s, int slot); /* instead, for each of the node's slots that has locks */
    bool skips_other_holders;
};

/* Any other step is a hop. */
static const struct step_type step_types[] = {
    {"lock", .run = kw_lock_steps_lock},
    {"begin", .run = kw_batch_steps_begin},
    {"apply", .run = kw_batch_steps_apply},
    {"release", .run = kw_lock_steps_release},
    {"read", .run = kw_batch_steps_read},
    {"acquire", .run = kw_lock_steps_acquire},
    {"renew", .run = kw_recovery_steps_renew},
    {"inspect", .run = kw_recovery_steps_inspect},
    {"resolve", .run = kw_recovery_steps_resolve},
    {"verify", .run = kw_recovery_steps_verify},
    {"sample", .run = kw_recovery_steps_sample},
    {"read-part", .run = kw_large_value_read_part},
    {"write-part", .run = kw_large_value_write_part},
    {"copy-part", .run = kw_large_value_copy_part},
    {"read-draft", .run = kw_draft_read},
    {"write-draft", .run = kw_draft_write},
    {"copy-draft", .run = kw_draft_copy},
    {"adopt-draft", .run = kw_draft_adopt},
    /* For a transaction that has no record, or is aborted. */
    {"purge", .run_in_slot = kw_lock_release_slot, .skips_other_holders = true},
    {"park", .run_in_slot = kw_parking_mark},
    {"unpark", .run_in_slot = kw_parking_unmark},
    {"retry", .run_in_slot = kw_parking_retry},
    {"retry-once", .run_in_slot = kw_parking_retry_once},
    {"abort-script", .run_in_slot = kw_recovery_steps_abort_script},
    {"list", .run_in_slot = kw_parking_list_holders},
};

/*
 * A recovery passes the slot in which it has seen a lock, and skips the slots of other holders. Otherwise, the cost of
 * many recoveries would be quadratic. The filter can miss an inherited lock, which a later recovery then finds.
 */
static bool skips_slot(const struct kw_step *s, const struct step_type *type, int slot) {
    if (!type->skips_other_holders || s->slot_count != 1) return false;
    return slot != s->slots[0] && !kw_step_lock_may_hold_slot(s, slot);
}

static void run_in_locked_slots(struct kw_step *s, const struct step_type *type) {
    if (!kw_step_check_request(s, true)) return;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (!s->server->has_locks(slot) || skips_slot(s, type, slot)) continue;
        if (kw_step_has_failed(s)) return;
        if (!kw_step_is_local(s, slot)) continue;
        type->run_in_slot(s, slot);
        kw_arena_reset(&s->scratch);
    }
}

/* Returns true if the step has paused. */
static bool run(struct kw_step *s) {
    for (size_t i = 0; i < KW_ARRAY_LEN(step_types); i++) {
        const struct step_type *type = &step_types[i];
        if (!kw_text_is(s->name, type->name)) continue;
        if (type->run)
            type->run(s);
        else
            run_in_locked_slots(s, type);
        return false;
    }
    return kw_hop_steps_start(s);
}

static void reply_and_free(struct kw_step *s) {
    kw_expiry_settle(&s->expiry);
    kw_step_require(s, !s->expiry.has_failed);
    if (kw_step_has_failed(s))
        s->server->reply(s->error);
    else
        s->server->reply_string(kw_builder_contents(&s->reply));
    kw_step_free(s);
}

struct kw_step *kw_step_dispatch_start(const struct kw_step_server *server, struct kw_text request,
                                       struct kw_text secret) {
    struct kw_step *s = kw_step_new(server, request, secret);
    if (run(s)) {
        KW_MODULE_ASSERT(s->hop && kw_step_is_in_script(s)); /* only a script can resume it */
        return s;
    }
    reply_and_free(s);
    return NULL;
}

struct kw_step *kw_step_dispatch_resume(struct kw_step *s, struct kw_text_list args) {
    if (kw_hop_steps_resume(s->hop, args)) return s;
    reply_and_free(s);
    return NULL;
}
