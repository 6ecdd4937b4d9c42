/* A lock can stand for more than its key: a suspended TTL, a hidden copy, a flush's hold or a pending eviction. */
#include "module/txn/locks/release.h"

#include "module/txn/locks/step_lock.h"
#include "module/txn/node/reservation.h"

/* Takes the name of a lock. See mark_if_locked() in eviction_guard.c. */
static void evict_if_marked(struct kw_step *s, struct kw_text key) {
    if (kw_key_skip_tag(&key) && kw_text_skip(&key, KW_EVICTED_KIND)) kw_expiry_evict_again(&s->expiry, key);
}

/* Ends whatever the lock on this key stands for. */
static void clean_up(struct kw_step *s, struct kw_text key, struct kw_text detail) {
    if (kw_stored_keys_is_large_copy(key)) kw_step_remove(s, key);
    if (kw_key_is_shard(key)) kw_flush_hold_remove(&s->server->node->flush_holds, s->id);
    evict_if_marked(s, key);
    (void)kw_step_lock_skip_mark(&detail);
    (void)kw_expiry_resume(&s->expiry, key, detail);
    if (kw_stored_keys_is_token(key)) s->server->reserve(KW_TOKEN_RESERVATION, s->since_ms, s->reserve_ms);
}

/*
 * The slot's record must go in the same step as its locks. Suppose that a hop's result were deleted while its key is
 * still locked. A delayed copy of that hop would find its lock but no result, and would run its writes a second time.
 */
void kw_lock_release_listed(struct kw_step *s, int slot, struct kw_text_list locks) {
    kw_step_remove(s, kw_key_internal_name(&s->scratch, slot, "txn:", s->id));

    struct kw_builder released = {.arena = &s->scratch};
    for (size_t i = 0; i < locks.count && !kw_step_has_failed(s); i += 2) {
        struct kw_step_lock held = kw_step_lock_parse(locks.items[i + 1]);
        if (!kw_step_lock_is_own(s, held)) continue;
        kw_builder_push(&released, locks.items[i]);
        kw_builder_push(&released, (struct kw_text){0});
        clean_up(s, locks.items[i], held.detail);
    }
    if (released.len == 0) return;

    if (s->flags.releases) s->server->reserve(slot, s->since_ms, 0); /* or the next in line would wait for its expiry */
    if (kw_builder_list(&released).count < locks.count)
        kw_step_set_fields(s, kw_step_lock_hash(s, slot), kw_builder_list(&released));
    else
        kw_step_remove(s, kw_step_lock_hash(s, slot)); /* which is cheaper */
}

void kw_lock_release_slot(struct kw_step *s, int slot) {
    kw_lock_release_listed(s, slot, kw_step_lock_list(s, slot));
}
