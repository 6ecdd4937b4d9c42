/* A step that meets a lock never waits for it. It names the holder, and the coordinator decides what to do. */
#include "module/txn/protocol/lock_steps.h"

#include "module/txn/emulator/draft.h"
#include "module/txn/hop/key_copy.h"
#include "module/txn/locks/admission.h"
#include "module/txn/locks/parking.h"
#include "module/txn/locks/release.h"
#include "module/txn/locks/step_record.h"

/* For a key that the transaction sees before any of its commands runs here. */
static void lock_and_keep(struct kw_step *s, struct kw_text key) {
    if (kw_step_has_failed(s)) return;
    if (!kw_step_lock_is_free(kw_step_lock_find(s, key))) return; /* locking it again would lose its expiry time */
    bool is_seen = s->flags.watches || kw_key_copy_add_to_reply(s, key);
    kw_step_lock_take(s, key, is_seen ? kw_expiry_suspend(&s->expiry, key) : TEXT(""));
}

static bool check_lock(struct kw_step *s) {
    if (!kw_step_check_request(s, s->keys.count > 0)) return false;
    const char *obstacle = kw_lock_admission_enter(s);
    if (kw_lock_admission_flush_blocks_locks(s)) return kw_step_refuse(s, "RESERVED");
    if (obstacle) return kw_step_refuse(s, obstacle);
    if (!kw_lock_admission_check_keys(s) || !kw_step_check_missing(s)) return false;
    if (!kw_step_check_memory(s, kw_key_slot(s->keys.items[0]))) return false;
    return kw_parking_check_uncommitted(s) && kw_draft_check_sources(s);
}

void kw_lock_steps_lock(struct kw_step *s) {
    if (!check_lock(s)) return;
    for (size_t i = 0; i < s->keys.count; i++) {
        if (s->flags.copies || s->flags.watches)
            lock_and_keep(s, s->keys.items[i]);
        else
            kw_step_lock_take(s, s->keys.items[i], TEXT(""));
    }
}

/*
 * The lock is tentative. Suppose that the coordinator has stalled, and a recovery has finished the transaction. A hop
 * under this new lock would find no stored result, and would repeat its writes. The coordinator therefore confirms with
 * a renew step that the record still exists, and only then passes the nonce to a hop.
 */
void kw_lock_steps_acquire(struct kw_step *s) {
    struct kw_text nonce = kw_step_take(s);
    if (!kw_step_check_request(s, s->keys.count == 1)) return;
    struct kw_text key = s->keys.items[0];
    if (kw_lock_admission_is_owed(s, key)) {
        kw_step_refuse(s, "PAUSED"); /* without a reservation, which could keep the blocked client from popping */
        return;
    }
    if (!kw_step_check_not_paused(s, kw_lock_admission_enter(s))) return;
    if (!kw_step_check_local(s, kw_key_slot(key))) return;
    if (s->flags.leaves_tombstone) kw_step_record_leave_tombstone(s, kw_key_slot(key), TEXT("GONE"));

    struct kw_step_lock held = kw_step_lock_find(s, key);
    if (!kw_lock_admission_check_owner(s, key, held)) return;
    if (kw_step_lock_is_free(held)) {
        kw_step_lock_take(s, key, kw_arena_join(&s->arena, LIST(TEXT(KW_DETAIL_TENTATIVE), nonce)));
    } else if (kw_text_skip(&held.detail, KW_DETAIL_TENTATIVE)) {
        nonce = held.detail;
    } else {
        nonce = TEXT(""); /* an ordinary lock needs none */
    }
    kw_builder_bulk(&s->reply, nonce);
}

void kw_lock_steps_release(struct kw_step *s) {
    if (!kw_step_check_request(s, true)) return;
    (void)kw_lock_admission_enter(s);
    /* If the record outlived a slot's results, a stale coordinator could confirm a new lock there and repeat a hop. */
    if (s->flags.home_first && !kw_step_check_local(s, s->home_slot)) return;
    for (size_t i = 0; i < s->slot_count; i++)
        if (kw_step_check_local(s, s->slots[i])) kw_lock_release_slot(s, s->slots[i]);
}
