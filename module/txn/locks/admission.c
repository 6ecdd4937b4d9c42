/*
 * A step is refused while another transaction has locked or reserved its keys, a change of the families or a flush is
 * in progress, or a blocked client must be served first. The coordinator then tries again.
 */
#include "module/txn/locks/admission.h"

#include "base/database_tags.h"
#include "module/txn/locks/parking.h"
#include "module/txn/node/reservation.h"

/*
 * A transaction with watches locks its keys before it commits. A reservation or a hold waits for those locks anyway.
 * Refusing the commit would only make EXEC return a null, because the watches can be checked only once.
 */
static bool is_admitted(struct kw_step *s) {
    if (s->keys.count == 0 || !kw_step_is_local(s, kw_key_slot(s->keys.items[0]))) return false;
    return kw_step_lock_is_own(s, kw_step_lock_find(s, s->keys.items[0]));
}

const char *kw_lock_admission_enter(struct kw_step *s) {
    bool is_reserved = false;
    for (size_t i = 0; i < s->slot_count; i++) {
        /* The token has its own reservation, so that waiting for it does not hold up the other keys of its slot. */
        bool is_for_token = s->flags.has_token && s->slots[i] == kw_key_slot(TEXT(KW_TOKEN_PREFIX));
        if (!is_for_token) s->server->reserve(s->slots[i], s->since_ms, s->reserve_ms);
        if (!is_reserved) is_reserved = s->server->is_reserved(s->slots[i], s->since_ms);
    }
    return s->server->obstacle(is_reserved && !is_admitted(s));
}

bool kw_lock_admission_check_owner(struct kw_step *s, struct kw_text key, struct kw_step_lock held) {
    if (kw_step_lock_is_free(held) || kw_step_lock_is_own(s, held)) return true;
    kw_step_status(s, "CONFLICT");
    kw_builder_bulk(&s->reply, held.owner);
    kw_builder_header(&s->reply, ':', kw_parking_is_parked(s, kw_key_slot(key), held.owner));
    return false;
}

/* A 0.2.0 proxy appends a key prefix to the token's name. All such names exclude each other. */
static bool check_token(struct kw_step *s, struct kw_text name) {
    s->server->reserve(KW_TOKEN_RESERVATION, s->since_ms, s->reserve_ms);
    if (s->server->is_reserved(KW_TOKEN_RESERVATION, s->since_ms)) return kw_step_refuse(s, "RESERVED");

    struct kw_text_list locks = kw_step_lock_list(s, kw_key_slot(name));
    for (size_t i = 0; i < locks.count; i += 2) {
        if (!kw_stored_keys_is_token(locks.items[i])) continue;
        if (!kw_lock_admission_check_owner(s, locks.items[i], kw_step_lock_parse(locks.items[i + 1]))) return false;
    }
    return true;
}

/* A change of the families waits for a transaction's locks, so one that may have checked its watches can finish. */
static bool is_paused(struct kw_step *s, struct kw_text key) {
    if (!s->server->features.is_blocked(key, false)) return false;
    if (s->server->features.is_blocked(key, true)) return true;
    return !kw_step_lock_is_own(s, kw_step_lock_find(s, key));
}

static bool check_key(struct kw_step *s, struct kw_text key) {
    if (!kw_step_check_local(s, kw_key_slot(key))) return false;
    if (is_paused(s, key)) return kw_step_refuse(s, "PAUSED");
    if (kw_stored_keys_is_token(key)) return check_token(s, key);
    return kw_lock_admission_check_owner(s, key, kw_step_lock_find(s, key));
}

/* A client that waits in a proxy could not pop from a key that this transaction has already locked. */
static bool owes_element(struct kw_step *s, struct kw_text key) {
    return s->server->features.owes_element(key) && !kw_step_lock_is_own(s, kw_step_lock_find(s, key));
}

bool kw_lock_admission_is_owed(struct kw_step *s, struct kw_text key) {
    if (!s->server->features.owes_element(key) || !kw_step_is_local(s, kw_key_slot(key))) return false;
    return kw_step_lock_is_free(kw_step_lock_find(s, key));
}

/* Once a key is locked, no further client can block on it. */
static bool check_waiters(struct kw_step *s) {
    for (size_t i = 0; i + 1 < s->queues.count; i += 2) {
        uint64_t safe_length = kw_step_to_number(s, s->queues.items[i + 1], UINT32_MAX);
        if (!kw_step_check_request(s, true)) return false;
        if (!kw_step_check(s, !s->server->is_awaited(s->queues.items[i], safe_length), "AWAITED")) return false;
        if (owes_element(s, s->queues.items[i])) return kw_step_refuse(s, "PAUSED");
    }
    return true;
}

bool kw_lock_admission_check_keys(struct kw_step *s) {
    KW_MODULE_ASSERT(s->id.len > 0); /* an empty ID would own every free key */
    for (size_t i = 0; i < s->keys.count; i++)
        if (!check_key(s, s->keys.items[i])) return false;
    return check_waiters(s);
}

/* ---- Flushes */

bool kw_lock_admission_hold_for_script(struct kw_step *s, struct kw_text id, int database) {
    struct kw_flush_hold *hold =
        kw_flush_hold_set(&s->server->node->flush_holds, id, database, s->server->now_ms(), KW_MAX_FLUSH_HOLD_MS);
    if (hold) hold->is_of_script = true;
    return hold != NULL;
}

/* Returns false if a mark has found no room for its hold. */
static bool hold_for_marks(struct kw_step *s, int slot) {
    struct kw_text_list locks = kw_step_lock_list(s, slot);
    bool is_complete = true;
    for (size_t i = 0; i < locks.count; i += 2) {
        struct kw_text name = locks.items[i];
        long long database;
        if (!kw_key_skip_tag(&name) || !kw_text_skip(&name, KW_FLUSH_KIND)) continue;
        if (!kw_text_to_integer(name, &database) || database < 0 || database > KW_LAST_DATABASE)
            database = KW_ALL_DATABASES;
        is_complete &=
            kw_lock_admission_hold_for_script(s, kw_step_lock_parse(locks.items[i + 1]).owner, (int)database);
    }
    return is_complete;
}

/*
 * Renews the hold of each script that is still flushing. Otherwise:
 *
 *   1. A script has flushed shard 1. Shard 2 takes long, or fails over, and the holds expire or are lost.
 *   2. A transfer between the two shards runs.
 *   3. The script flushes shard 2, and only the transfer's debit remains.
 *
 * Returns the holds, or NULL if one is missing.
 */
static struct kw_flush_holds *current_holds(struct kw_step *s) {
    struct kw_flush_holds *holds = &s->server->node->flush_holds;
    if (!kw_flush_hold_needs_marks(holds, s->server->now_ms())) return holds;

    for (size_t i = 0; i < holds->count; i++) holds->items[i].is_of_script = false;
    holds->may_lack_scripts = false;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (s->server->has_locks(slot) && kw_step_is_local(s, slot))
            holds->may_lack_scripts |= !hold_for_marks(s, slot);
    }
    return holds->may_lack_scripts ? NULL : holds;
}

static bool may_have_holds(const struct kw_step *s) {
    return s->server->node->flush_holds.count > 0 || s->server->node->flush_holds.may_lack_scripts;
}

bool kw_lock_admission_flush_blocks_locks(struct kw_step *s) {
    if (!may_have_holds(s)) return false;
    struct kw_flush_holds *holds = current_holds(s);
    return !holds || !kw_flush_hold_admits_locks(holds, s->keys, s->since_ms, s->server->now_ms());
}

bool kw_lock_admission_flush_blocks_key(const struct kw_step_server *server, struct kw_text key, uint64_t since_ms) {
    struct kw_step step = {.server = server, .keys = LIST(key), .since_ms = since_ms};
    bool is_blocked = kw_lock_admission_flush_blocks_locks(&step);
    kw_arena_deinit(&step.scratch);
    kw_arena_deinit(&step.arena);
    return is_blocked;
}

bool kw_lock_admission_flush_blocks_commit(struct kw_step *s, struct kw_text_list keys) {
    if (!may_have_holds(s)) return false;
    struct kw_flush_holds *holds = current_holds(s);
    if (holds && !kw_flush_hold_has_scripts(holds) && is_admitted(s)) return false;
    return !holds || !kw_flush_hold_admits_commit(holds, keys, s->since_ms, s->server->now_ms());
}
