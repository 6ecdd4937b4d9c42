/*
 * Starts and finishes each kind of hop (enum kw_hop_kind). An open_*() function returns true if the program can run. It
 * then runs as far as this node can take it. If the transaction continues elsewhere, a finish_*() function locks the
 * keys that the hop has used, and stores its result.
 *
 * A hop pauses for each script, and once more if it must store what only lua/scripts/txn/hop.lua has. Its finish_*()
 * function then runs again, and must reach the same decision.
 */
#include "module/txn/protocol/hop_steps.h"

#include <string.h>

#include "module/txn/emulator/draft.h"
#include "module/txn/hop/hop.h"
#include "module/txn/hop/key_copy.h"
#include "module/txn/locks/admission.h"
#include "module/txn/locks/parking.h"
#include "module/txn/locks/release.h"
#include "module/txn/locks/step_record.h"
#include "module/txn/program/hop_program.h"
#include "module/txn/protocol/hop_result.h"

/* ---- Storing a result */

/* The request omits the text of a script that is embedded in hop.lua. */
static bool lacks_source(const struct kw_hop *h) {
    return h->sources.count > 0 && h->sources.items[1].len == 0;
}

/* Returns true if the hop has paused, because it must first get its scripts' results or the embedded script's text. */
static bool pause_to_store(struct kw_hop *h, bool stores_program) {
    if (h->state == KW_HOP_STORING) return false; /* it has just got them */
    if (!kw_step_is_in_script(h->step)) return false;
    bool needs_source = stores_program && lacks_source(h);
    if (!h->has_results && !needs_source) return false;

    struct kw_builder message = kw_hop_start_message(h, "store", 0);
    h->step->server->reply(kw_builder_contents(&message));
    h->state = KW_HOP_STORING;
    return true;
}

/* Returns a copy of the list in which one item is replaced. */
static struct kw_text_list replace_item(struct kw_arena *arena, struct kw_text_list list, size_t index,
                                        struct kw_text item) {
    struct kw_text *items = kw_arena_copy_list(arena, list);
    items[index] = kw_arena_copy(arena, item);
    return (struct kw_text_list){items, list.count};
}

/* Takes what hop.lua supplies after that pause. Returns false, and fails the step, if it is malformed. */
static bool take_supplies(struct kw_hop *h, struct kw_text_list args) {
    enum { RESULTS, SOURCE, COUNT }; /* the script of 0.2.0 passes one more */
    struct kw_step *s = h->step;
    if (!kw_step_check_request(s, args.count >= COUNT)) return false;
    if (h->has_results) h->packed_results = kw_arena_copy(&s->arena, args.items[RESULTS]);
    if (h->kind != KW_HOP_LATER && lacks_source(h))
        h->sources = replace_item(&s->arena, h->sources, 1, args.items[SOURCE]);
    return true;
}

/* Ends a hop that leaves locks behind, also in `slots`. `fields` has what the record gets besides the result. */
static void lock_and_store(struct kw_hop *h, struct kw_builder *slots, struct kw_builder *fields, bool continues) {
    struct kw_step *s = h->step;
    kw_builder_header(slots, ':', h->entry_slot);
    kw_hop_key_lock_used(h, slots, continues);
    if (h->large.copy.data && kw_step_lock_is_free(kw_step_lock_find(s, h->large.copy)))
        kw_step_lock_set(s, h->large.copy, TEXT(""));
    kw_hop_result_reply(h, kw_builder_contents(slots), TEXT(""));
    kw_hop_result_store(h, fields);
}

/* Locks the request's keys that the hop has not reached, and adds their slots. */
static void lock_unused_keys(struct kw_hop *h, struct kw_builder *slots) {
    struct kw_step *s = h->step;
    for (size_t i = 0; i < s->keys.count; i++) {
        struct kw_text key = s->keys.items[i];
        if (kw_hop_key_get(h, key)->state == KW_KEY_AVAILABLE) continue;
        /* The home slot may have migrated next to a copied key. Locking that again would lose its expiry time. */
        if (!kw_step_lock_is_own(s, kw_step_lock_find(s, key))) kw_step_lock_take(s, key, TEXT(""));
        kw_builder_header(slots, ':', kw_key_slot(key));
    }
}

/*
 * Ends the first hop of a transaction that continues on other shards. This is the commit point, which stores what a
 * recovery needs. The lock on the record lets the sweeper find it, and keeps a key-by-key migration away from the slot.
 */
static void commit_hops(struct kw_hop *h) {
    struct kw_step *s = h->step;
    struct kw_builder slots = {.arena = &s->arena};
    lock_unused_keys(h, &slots);
    kw_step_lock_set(s, kw_step_record_name(s), TEXT(""));

    struct kw_builder fields = {.arena = &s->arena};
    kw_builder_push(&fields, TEXT("protocol"));
    kw_builder_push(&fields, s->resp == 3 ? TEXT("hops3") : TEXT("hops2"));
    kw_builder_push(&fields, TEXT("program"));
    kw_builder_push(&fields, kw_arena_join(&s->arena, h->frames));
    kw_builder_append(&fields, h->sources.items, h->sources.count * sizeof(struct kw_text));
    lock_and_store(h, &slots, &fields, h->is_suspended);
}

/* ---- The first hop */

static bool is_single_script(const struct kw_hop *h) {
    return kw_text_is(h->kinds, "s");
}

static bool open_first(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (s->flags.can_lock) h->obstacle = kw_lock_admission_enter(s);
    if (kw_lock_admission_flush_blocks_commit(s, s->keys)) h->obstacle = "RESERVED";
    h->can_lock = s->flags.can_lock && !h->obstacle;
    kw_hop_key_declare(h, s->keys);

    /* A node that could evict a lock still runs a program that may well finish here without one. */
    bool runs_without_locks = !s->flags.distributed && kw_step_obstacle_is(h->obstacle, "EVICTING");
    if (h->obstacle && !runs_without_locks) return kw_step_refuse(s, h->obstacle);
    if (!kw_step_check_local(s, s->home_slot)) return false;
    if (!kw_lock_admission_check_keys(s)) return false;
    if (s->flags.distributed && !kw_step_record_check_deadline(s, s->home_slot)) return false;
    /* A single script may never write, so its memory is checked at its first write or at the commit. */
    if (!is_single_script(h) && !kw_step_check_memory(s, s->home_slot)) return false;
    return kw_parking_check_uncommitted(s) && kw_draft_check_sources(s);
}

static struct kw_text first_wanted(const struct kw_hop *h) {
    return kw_builder_list(&h->wanted).items[0];
}

/* A suspended hop that has not written, or has been undone, can give up, so that the coordinator starts over in a
 * better way. */
static bool should_restart(struct kw_hop *h) {
    const struct kw_step *s = h->step;
    if (!h->is_suspended || h->has_written) return false;
    if (s->flags.undoes) return true;               /* only the token's holder waits for keys while it has locks */
    if (s->flags.tries_home) return true;           /* it can then lock the other shards */
    if (s->flags.may_move && !h->used) return true; /* it can choose a better home */
    if (!h->can_lock) return true;                  /* it can read without locks */
    /* A 0.2.0 proxy can take a token before it locks an undeclared key. */
    return s->flags.may_restart && !kw_hop_key_get(h, first_wanted(h))->is_declared;
}

static void reply_with_restart(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (h->needs_token) {
        kw_step_status(s, "TOKEN");
        return;
    }
    const char *obstacle = h->obstacle ? h->obstacle : "OK";
    kw_step_status(s, "RESTART");
    kw_builder_bulk(&s->reply, first_wanted(h));
    kw_builder_header(&s->reply, ':', h->used != NULL);
    kw_builder_bulk(&s->reply, (struct kw_text){obstacle, strlen(obstacle)});
}

/*
 * A program that has finished here still needs a record if it has written under locks on other shards. If its reply
 * were lost, the coordinator would find no record, take the transaction for aborted, and run those writes again.
 */
static bool needs_record(const struct kw_hop *h) {
    return h->is_suspended || (h->step->flags.distributed && h->has_written);
}

static void finish_as_batch(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (!kw_step_check_memory(s, h->entry_slot)) return;
    if (pause_to_store(h, false)) return;
    kw_step_record_commit_batch(s, kw_builder_contents(&h->deferred));
    kw_hop_result_reply(h, TEXT(""), TEXT(""));
    kw_hop_result_store(h, &(struct kw_builder){.arena = &s->arena});
}

static void finish_with_commit(struct kw_hop *h) {
    if (!kw_step_check_memory(h->step, h->entry_slot)) return;
    if (pause_to_store(h, true)) return;
    kw_merged_scripts_pass_on_writes(h);
    commit_hops(h);
}

static void finish_first(struct kw_hop *h) {
    if (h->is_suspended) kw_hop_key_check_room(h);
    if (h->is_refused) return;

    if (kw_hop_result_is_batch(h))
        finish_as_batch(h);
    else if (!needs_record(h))
        kw_hop_result_reply(h, TEXT(""), TEXT(""));
    else if (should_restart(h))
        reply_with_restart(h);
    else
        finish_with_commit(h);
}

/* ---- Later hops */

/* A tentative lock counts only with its nonce, which a coordinator passes once it has confirmed the record. */
static bool is_confirmed(struct kw_step_lock held, struct kw_text nonce) {
    if (!kw_text_skip(&held.detail, KW_DETAIL_TENTATIVE)) return true;
    return kw_text_equals(held.detail, nonce);
}

/*
 * Suppose that a hop is delayed until a recovery has finished its transaction, and has deleted the stored results with
 * the locks. The hop would write again. It therefore runs only while the transaction holds its first key. With the flag
 * `takes_lock`, it can lock that key itself, unless a tombstone or the deadline says that the transaction may have
 * ended.
 */
static bool claim_entry(struct kw_hop *h, struct kw_text nonce) {
    struct kw_step *s = h->step;
    struct kw_step_lock held = kw_step_lock_find(s, h->entry->name);
    if (kw_step_lock_is_free(held)) return s->flags.takes_lock && kw_step_record_check_deadline(s, h->entry_slot);
    if (!kw_step_lock_is_own(s, held) || !is_confirmed(held, nonce)) return false;
    h->entry->detail = held.detail;
    return true;
}

static bool open_later(struct kw_hop *h, struct kw_text nonce, struct kw_text deadlocked_key) {
    struct kw_step *s = h->step;
    if (!s->flags.at_home) h->entry_slot = kw_key_slot(s->keys.items[0]);
    struct kw_text record = kw_key_internal_name(&s->arena, h->entry_slot, "txn:", s->id);
    if (!kw_step_check_not_paused(s, s->server->obstacle(false))) return false;
    if (!kw_step_check_local(s, h->entry_slot)) return false;
    if (kw_hop_result_repeat(h, record)) return false;

    h->entry = kw_hop_key_get(h, s->flags.at_home ? record : s->keys.items[0]);
    if (s->server->features.is_blocked(h->entry->name, true)) return kw_step_refuse(s, "PAUSED");
    if (s->flags.takes_lock && kw_lock_admission_is_owed(s, h->entry->name)) return kw_step_refuse(s, "PAUSED");
    if (!claim_entry(h, nonce)) return kw_step_refuse(s, "GONE");
    if (s->flags.deadlocked) h->deadlocked = kw_hop_key_get(h, deadlocked_key);
    h->has_written = s->flags.has_written;
    h->can_lock = true;
    return kw_parking_check_attempt(s, h->entry_slot);
}

static void finish_with_release(struct kw_hop *h) {
    struct kw_step *s = h->step;
    struct kw_builder slots = {.arena = &s->arena};
    for (size_t i = 0; i < s->slot_count; i++) {
        if (!kw_step_is_local(s, s->slots[i])) continue;
        kw_lock_release_slot(s, s->slots[i]);
        kw_builder_header(&slots, ':', s->slots[i]);
    }
    kw_hop_result_reply(h, TEXT(""), kw_builder_contents(&slots));
}

static void finish_later(struct kw_hop *h) {
    struct kw_step *s = h->step;
    bool continues = h->is_suspended || s->flags.has_more;
    if (!continues && s->flags.releases) {
        finish_with_release(h);
        return;
    }
    if (pause_to_store(h, false)) return;
    /* The stored result needs a lock in its slot, even if the hop has not used its first key. */
    bool will_lock_entry = h->entry->detail.data || h->entry->state == KW_KEY_AVAILABLE;
    if (!will_lock_entry) kw_step_lock_take(s, h->entry->name, TEXT(""));
    struct kw_builder slots = {.arena = &s->arena}, fields = {.arena = &s->arena};
    lock_and_store(h, &slots, &fields, continues);
}

/* ---- Hops without locks */

static bool open_watched(struct kw_hop *h) {
    struct kw_step *s = h->step;
    for (size_t i = 0; i < s->keys.count; i++) kw_hop_key_get(h, s->keys.items[i])->is_watched = true;
    return kw_lock_admission_check_keys(s) && kw_parking_check_uncommitted(s);
}

/* WATCH does not notice a field that has expired, until the server gets around to deleting it. */
static bool needs_locks_for_fields(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (!h->is_suspended || !s->flags.can_lock || !kw_expiry_fields_collect(&s->expiry)) return false;
    for (const struct kw_hop_key *key = h->used; key; key = key->next_used)
        if (kw_expiry_fields_expire_soon(&s->expiry, key->name)) return true;
    return false;
}

static void finish_watched(struct kw_hop *h) {
    if (needs_locks_for_fields(h))
        kw_step_status(h->step, "WRITE");
    else
        kw_hop_result_reply(h, TEXT(""), TEXT(""));
}

/* ---- Forwarded scripts. Counting a rejection keeps the client's pipelined commands in order. */

static bool open_forwarded(struct kw_hop *h) {
    struct kw_step *s = h->step;
    const char *obstacle = s->flags.can_lock ? s->server->obstacle(false) : NULL;
    h->can_lock = s->flags.can_lock && !obstacle;
    if (!kw_step_check_request(s, kw_step_is_in_script(s) && is_single_script(h))) return false;
    s->is_serving = true; /* the node has just accepted the declared key of hop.lua */
    if (kw_step_obstacle_is(obstacle, "PAUSED") || !kw_step_is_local(s, s->home_slot)) {
        s->server->count_rejection(s->home_slot);
        s->error = TEXT("-TRYAGAIN Multiple keys request during rehashing of slot\r\n");
        return false;
    }
    return true;
}

/* This error makes the proxy start a coordinator. */
static void finish_forwarded(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (!h->is_suspended) return;
    if (s->flags.confined || h->has_written) {
        kw_hop_reject_script(h, TEXT("TRYAGAIN The script had to stop for a flush or a change of the key families."),
                             TEXT("Call it again if that is safe."));
        s->error = h->failure;
        return;
    }
    s->server->count_rejection(s->home_slot);
    s->error = kw_arena_join(&s->arena, LIST(TEXT("-KWRESTART "), s->id, TEXT("\r\n")));
}

/* ---- The request */

static bool parse_kind(struct kw_text name, enum kw_hop_kind *kind) {
    static const char *const names[] = {
        [KW_HOP_FIRST] = "first",
        [KW_HOP_LATER] = "hop",
        [KW_HOP_WATCHED] = "watched",
        [KW_HOP_FORWARDED] = "forwarded",
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (!kw_text_is(name, names[i])) continue;
        *kind = (enum kw_hop_kind)i;
        return true;
    }
    return false;
}

static bool starts_only_scripts(const struct kw_hop *h) {
    if (h->kind != KW_HOP_FIRST) return false;
    for (size_t i = 0; i < h->kinds.len; i++)
        if (h->kinds.data[i] != KW_HOP_SCRIPT) return false;
    return true;
}

static bool may_use_copies(const struct kw_hop *h) {
    if (!h->step->flags.distributed || !starts_only_scripts(h)) return false;
    return h->step->flags.merged || h->frames.count == 1;
}

static bool is_valid_request(const struct kw_hop *h) {
    const struct kw_step *s = h->step;
    if (h->frames.count != h->kinds.len || h->sources.count % 2 != 0) return false;
    if (s->flags.merged && !starts_only_scripts(h)) return false;
    if (s->flags.resumable && (h->kind != KW_HOP_LATER || !is_single_script(h))) return false;
    if (s->flags.undoes && (h->kind != KW_HOP_FIRST || s->flags.merged || h->segments.count > 0)) return false;
    if (s->flags.copies && !may_use_copies(h)) return false;
    bool starts_at_key = h->kind == KW_HOP_LATER && !s->flags.at_home;
    return !starts_at_key || s->keys.count == 1;
}

/* Reads the rest of the request. Returns true if the program can run. */
static bool open_hop(struct kw_hop *h) {
    struct kw_step *s = h->step;
    h->max_bytes = kw_step_take(s);
    h->database_prefixes = kw_step_take(s);
    h->kinds = kw_step_take(s);
    h->frames = kw_step_take_list(s);
    h->sources = kw_step_take_list(s);
    h->number = kw_step_take(s);
    struct kw_text nonce = kw_step_take(s);
    struct kw_text deadlocked_key = kw_step_take(s);
    h->segments = kw_step_take_list(s);
    if (s->flags.resumable) kw_coroutine_read_request(h);
    if (!kw_step_check_request(s, parse_kind(s->name, &h->kind) && is_valid_request(h))) return false;
    if (s->flags.copies && !kw_step_check_request(s, kw_key_copy_open_all(h))) return false;

    switch (h->kind) {
    case KW_HOP_FIRST: return open_first(h);
    case KW_HOP_LATER: return open_later(h, nonce, deadlocked_key);
    case KW_HOP_WATCHED: return open_watched(h);
    case KW_HOP_FORWARDED: return open_forwarded(h);
    }
    return false;
}

static void end_undo(struct kw_hop *h) {
    enum { MAX_REPEATED_BYTES = 1 << 20 }; /* of the log, which is about 10,000 small writes */
    if (!h->is_suspended && !kw_step_has_failed(h->step)) {
        kw_undo_commit(&h->undo);
        return;
    }
    /* Each further key would repeat all of this work, and block the node again. */
    h->needs_token |= h->can_lock && h->undo.bytes > MAX_REPEATED_BYTES;
    kw_undo_roll_back(&h->undo);
    h->has_written = false;
}

static void finish_hop(struct kw_hop *h) {
    if (h->undo.is_active) end_undo(h);
    if (kw_step_has_failed(h->step)) return;
    /* A status would not reach the proxy of a forwarded script, so a refused one needs its error too. */
    if (h->is_refused && h->kind != KW_HOP_FORWARDED) return;

    switch (h->kind) {
    case KW_HOP_FIRST: finish_first(h); break;
    case KW_HOP_LATER: finish_later(h); break;
    case KW_HOP_WATCHED: finish_watched(h); break;
    case KW_HOP_FORWARDED: finish_forwarded(h); break;
    }
}

bool kw_hop_steps_start(struct kw_step *s) {
    struct kw_hop *h = s->hop = kw_arena_alloc(&s->arena, sizeof(*h));
    *h = (struct kw_hop){.step = s,
                         .entry_slot = s->home_slot,
                         .last_used = &h->used,
                         .replies.arena = &s->arena,
                         .wanted.arena = &s->arena,
                         .deferred.arena = &s->arena};
    if (!open_hop(h)) return h->state == KW_HOP_REPEATING;
    if (h->kind == KW_HOP_FORWARDED || s->flags.undoes) kw_undo_start(&h->undo, s);
    if (kw_hop_program_run(h)) return true;
    finish_hop(h);
    return h->state == KW_HOP_STORING;
}

bool kw_hop_steps_resume(struct kw_hop *h, struct kw_text_list args) {
    switch (h->state) {
    case KW_HOP_RUNNING:
        if (h->step->flags.resumable && args.count > 0) kw_coroutine_finish_run(h, args.items[0]);
        if (kw_hop_program_resume(h)) return true;
        finish_hop(h);
        return h->state == KW_HOP_STORING;
    case KW_HOP_STORING:
        if (take_supplies(h, args)) finish_hop(h);
        return false;
    case KW_HOP_REPEATING: return false;
    }
    return false;
}
