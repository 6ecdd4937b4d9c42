/*
 * The steps that run a program with scripts, or with commands that span slots. A hop runs the program as far as this
 * node can. If the transaction continues elsewhere, the hop locks the keys that it has used and stores its result.
 *
 *   first       Commits, unless the program finishes here and no other shard holds locks for it
 *   hop         Continues at a key that the transaction has locked, which is the request's only key
 *   watched     Reads without locks. It may use only the request's keys, which the coordinator is watching.
 *   forwarded   Runs one script without a coordinator, and starts a transaction only if it needs another shard
 *
 * While it is paused, a hop has replied to lua/scripts/txn/hop.lua with one of the arrays that are described there.
 */
#include "module/txn/hop/hop.h"

#include <string.h>

#include "base/family_patterns.h"
#include "module/txn/emulator/emulator.h"
#include "module/txn/hop/key_copy.h"
#include "module/txn/locks/parking.h"
#include "module/txn/step/step.h"

enum { FORWARDED_DEADLINE_MS = 500, MAX_PREFIX_BYTES = 256, LARGE_JOURNAL_BYTES = 65536 };
enum { LOCK_BYTES = 256 }; /* what it takes to lock a key and to replicate that, apart from its name */

/* ---- Keys */

struct kw_hop_key *kw_hop_get_key(struct kw_hop *h, struct kw_text name) {
    return kw_arena_map_put(&h->keys, &h->step->arena, name, sizeof(struct kw_hop_key));
}

/* Takes up a key that an earlier step of the transaction has locked. */
static void resume_key(struct kw_step *s, struct kw_hop_key *key, struct kw_text detail) {
    key->detail = detail;
    (void)kw_step_lock_skip_mark(&key->detail);
    kw_expiry_fields_restore(&s->expiry, key->name);
    if (kw_expiry_resume(&s->expiry, key->name, key->detail)) key->detail = TEXT("");
    if (key->detail.len != detail.len) kw_step_lock_set(s, key->name, key->detail);
}

bool kw_hop_acquire(struct kw_hop *h, struct kw_hop_key *key) {
    struct kw_step *s = h->step;
    if (key->state != KW_KEY_UNTRIED) return key->state == KW_KEY_AVAILABLE;
    key->state = KW_KEY_UNAVAILABLE;
    if ((h->is_watched && !key->is_watched) || !kw_step_is_local(s, kw_key_slot(key->name))) return false;
    if (s->server->features.is_blocked(key->name, true)) return false;
    struct kw_step_lock held = kw_step_lock_find(s, key->name);
    if (held.owner.len && !kw_text_equals(held.owner, s->id)) return false;
    if (held.owner.len) resume_key(s, key, held.detail);
    key->state = KW_KEY_AVAILABLE;
    *h->last_used = key;
    h->last_used = &key->next_used;
    h->journal.lock_bytes += key->name.len + LOCK_BYTES;
    return true;
}

bool kw_hop_is_at_last_command(const struct kw_hop *h) {
    return h->finished + 1 == h->frames.count && !h->step->flags.has_more;
}

bool kw_hop_use(struct kw_hop *h, struct kw_text name, bool writes) {
    struct kw_step *s = h->step;
    bool has_room = h->keys.count < KW_MAX_INDEXED_KEYS && !h->journal.is_full;
    if (has_room || h->is_watched || kw_arena_map_get(&h->keys, name))
        return kw_hop_acquire(h, kw_hop_get_key(h, name));
    if (!kw_step_is_local(s, kw_key_slot(name)) || s->server->features.is_blocked(name, true)) return false;
    if (kw_step_lock_find(s, name).owner.len) return kw_hop_acquire(h, kw_hop_get_key(h, name));
    /* A program that cannot continue in another hop needs no more locks. */
    if (!h->can_lock || (h->journal.is_full && kw_hop_is_at_last_command(h))) return true;
    if (!h->brief || !kw_text_equals((struct kw_text){h->brief->name, h->brief->length}, name)) {
        struct kw_hop_brief_key *key = kw_arena_alloc(&s->arena, sizeof(*key) + name.len);
        *key = (struct kw_hop_brief_key){.next = h->brief, .length = (uint32_t)name.len};
        memcpy(key->name, name.data, name.len);
        h->brief = key;
        h->journal.lock_bytes += name.len + LOCK_BYTES;
    }
    h->brief->is_written |= writes;
    return true;
}

void kw_hop_refuse(struct kw_hop *h, const char *status) {
    if (!h->is_refused) kw_step_status(h->step, status);
    h->is_suspended = h->is_refused = true;
}

/* Storing a large journal could make the node evict keys and locks. Until it writes, a first hop can still give up. */
static void check_room_for_journal(struct kw_hop *h) {
    if (!h->can_lock || h->has_written || h->entry || h->journal.log.len < LARGE_JOURNAL_BYTES) return;
    h->obstacle = h->step->server->obstacle(false);
    if (!h->obstacle && h->step->server->is_evicting()) h->obstacle = "EVICTING";
    h->can_lock = !h->obstacle;
    if (h->obstacle && h->step->flags.distributed) kw_hop_refuse(h, h->obstacle);
}

/* A flush is a write to the key that stands for its shard. */
static uint64_t written_bits(struct kw_text name) {
    return kw_key_is_shard(name) ? (1ULL << KW_WRITTEN_KEY_BITS) - 1 : 1ULL << kw_text_hash(name) % KW_WRITTEN_KEY_BITS;
}

bool kw_hop_prepare_write(struct kw_hop *h, struct kw_text_list keys) {
    check_room_for_journal(h);
    if (h->is_refused) return false;
    if (h->is_watched || h->step->flags.tries_home || !kw_step_check_memory(h->step, h->entry_slot)) {
        kw_hop_refuse(h, "WRITE");
        return false;
    }
    /* A forwarded script has not been admitted yet, because it commits only if it writes. */
    if (h->is_forwarded && !h->has_written && !kw_flush_hold_admits_commit(h->step, keys)) {
        kw_hop_refuse(h, "RESERVED");
        return false;
    }
    for (size_t i = 0; i < keys.count; i++) {
        struct kw_hop_key *key = kw_arena_map_get(&h->keys, keys.items[i]);
        if (key) key->is_written = true;
        h->step->written_keys |= written_bits(keys.items[i]);
    }
    return h->has_written = true;
}

static void hold_key(struct kw_step *s, const struct kw_hop_key *key, struct kw_builder *slots, bool continues) {
    struct kw_text detail = continues ? kw_expiry_suspend(&s->expiry, key->name) : TEXT("");
    if (continues && s->hop->large.is_needed)
        detail =
            kw_arena_join(&s->scratch, LIST(s->written_keys & written_bits(key->name) ? TEXT("!") : TEXT("~"), detail));
    kw_builder_header(slots, ':', kw_key_slot(key->name));
    if (!key->detail.data)
        kw_step_lock_take(s, key->name, detail);
    else if (!kw_text_equals(key->detail, detail))
        kw_step_lock_set(s, key->name, detail);
}

static void save_used_fields(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (!kw_expiry_fields_collect(&s->expiry)) return;
    for (const struct kw_hop_key *key = h->used; key; key = key->next_used) {
        kw_expiry_fields_save(&s->expiry, key->name);
        kw_arena_reset(&s->scratch);
    }
    for (const struct kw_hop_brief_key *brief = h->brief; brief; brief = brief->next) {
        kw_expiry_fields_save(&s->expiry, (struct kw_text){brief->name, brief->length});
        kw_arena_reset(&s->scratch);
    }
}

/* Locks the keys that this hop has used. Until the next hop, their new elements must not reach a blocked client. */
static void hold_used_keys(struct kw_hop *h, struct kw_builder *slots, bool continues) {
    struct kw_step *s = h->step;
    /* The program has ended, so it can do without the locks that were too many to record. */
    bool takes_locks = continues || s->flags.has_more || !h->journal.is_full;
    for (const struct kw_hop_key *key = h->used; key; key = key->next_used) {
        if (takes_locks || key->detail.data || key == h->entry) hold_key(s, key, slots, continues);
        if (key->is_written && continues) kw_step_require(s, s->server->unblock(key->name, false));
        kw_arena_reset(&s->scratch);
    }
    for (const struct kw_hop_brief_key *brief = h->brief; brief && takes_locks; brief = brief->next) {
        struct kw_hop_key key = {.name = {brief->name, brief->length}};
        /* Locking a key again would lose its suspended expiry time. */
        if (!kw_step_lock_find(s, key.name).owner.len) hold_key(s, &key, slots, continues);
        if (brief->is_written && continues) kw_step_require(s, s->server->unblock(key.name, false));
        kw_arena_reset(&s->scratch);
    }
}

/* ---- Results */

/* Returns the longest prefix, up to a colon, of all keys that the hop has used. See kw_txn_prefix_of_token(). */
static struct kw_text common_prefix(const struct kw_hop *h) {
    struct kw_text prefix = h->used->name;
    for (const struct kw_hop_key *key = h->used; key; key = key->next_used) {
        while (!kw_step_prefix_covers(prefix, key->name)) {
            const char *colon =
                memrchr(prefix.data, ':', prefix.len < MAX_PREFIX_BYTES ? prefix.len : MAX_PREFIX_BYTES);
            prefix.len = colon ? (size_t)(colon - prefix.data) : 0;
        }
    }
    return prefix;
}

/* Returns the common prefix, and then the first keys that the hop has used, from which the proxy takes a sample. */
static struct kw_text_list describe_used_keys(const struct kw_hop *h) {
    enum { MAX_NAMES = 16 }; /* at least KW_TXN_USED_KEYS_MAX */
    struct kw_builder names = {.arena = &h->step->arena};
    kw_builder_push(&names, common_prefix(h));
    for (const struct kw_hop_key *key = h->used; key && kw_builder_list(&names).count <= MAX_NAMES;
         key = key->next_used) {
        if (key->name.len <= MAX_PREFIX_BYTES) kw_builder_push(&names, key->name);
    }
    return kw_builder_list(&names);
}

/* A script that has finished with copies of its other keys needs no further hop, and no lock on this shard. */
static bool ends_as_batch(const struct kw_hop *h) {
    return h->step->flags.copies && !h->is_suspended && (h->has_written || h->deferred.len > 0);
}

/* take_hop_result() in cluster/txn/steps/outcome.c reads these fields. `locked` and `released` are slot numbers. */
static void reply_with_result(struct kw_hop *h, struct kw_text locked, struct kw_text released) {
    struct kw_builder *reply = &h->step->reply;
    struct kw_text_list wanted = kw_builder_list(&h->wanted);
    size_t started = h->finished + h->is_suspended;
    bool has_prefix = h->step->flags.has_undeclared && h->used;
    int flags = (h->has_written ? KW_RESULT_WROTE : 0) | (h->holds_wanted ? KW_RESULT_HOLDS_WANTED_KEY : 0);
    flags |= (ends_as_batch(h) ? KW_RESULT_DEFERS : 0) | (h->large.copy.data ? KW_RESULT_COPIES : 0);
    if (h->is_suspended && kw_journal_owes_writes(&h->journal)) flags |= KW_RESULT_OWES_WRITES;
    if (h->step->flags.merged && started < h->frames.count) flags |= KW_RESULT_SKIPS;
    if (h->merged.owes_writes) flags |= KW_RESULT_OWES_WRITES;
    if (h->first_copy.data) flags |= KW_RESULT_USED_COPY;
    kw_builder_header(reply, ':', (long long)h->step->written_keys << KW_RESULT_FLAG_BITS | flags);
    kw_builder_header(reply, '*', (long long)h->finished);
    kw_builder_text(reply, kw_builder_contents(&h->replies));
    kw_builder_bulk(reply, locked);
    kw_builder_bulk(reply, released);
    kw_builder_strings(reply, has_prefix ? describe_used_keys(h) : (struct kw_text_list){0});
    kw_builder_bulk(reply, h->is_suspended ? kw_builder_contents(&h->journal.log) : TEXT(""));
    if (flags & KW_RESULT_SKIPS) kw_builder_header(reply, ':', (long long)started);
    if (flags & KW_RESULT_USED_COPY)
        kw_builder_strings(reply, h->used ? (struct kw_text_list){0} : LIST(h->first_copy));
    if (ends_as_batch(h)) kw_builder_bulk(reply, kw_builder_contents(&h->deferred));
    if (h->large.copy.data) kw_builder_strings(reply, LIST(h->large.source, h->large.copy));
    for (size_t i = 0; i < wanted.count; i++) kw_builder_bulk(reply, wanted.items[i]);
}

/* Adds the step's reply and its scripts' results to the record, together with `fields`. See repeat_result(). */
static void store_reply(struct kw_hop *h, struct kw_builder *fields) {
    struct kw_step *s = h->step;
    struct kw_builder stored = {.arena = &s->arena};
    kw_builder_bulk(&stored, kw_builder_contents(&s->reply));
    kw_builder_bulk(&stored, h->packed_results);
    kw_builder_push(fields, h->number);
    kw_builder_push(fields, kw_builder_contents(&stored));
    kw_step_set_fields(s, kw_key_internal_name(&s->arena, h->entry_slot, "txn:", s->id), kw_builder_list(fields));
}

/*
 * Ends a hop that leaves locks behind, also in `slots`. Storing its result in the same step makes the hop idempotent.
 * `fields` has what else the record gets.
 */
static void store_result(struct kw_hop *h, struct kw_builder *slots, struct kw_builder *fields, bool continues) {
    struct kw_step *s = h->step;
    kw_builder_header(slots, ':', h->entry_slot);
    if (continues) save_used_fields(h);
    hold_used_keys(h, slots, continues);
    if (h->large.copy.data && !kw_step_lock_find(s, h->large.copy).owner.len)
        kw_step_lock_set(s, h->large.copy, TEXT(""));
    reply_with_result(h, kw_builder_contents(slots), TEXT(""));
    store_reply(h, fields);
}

/* Starts a reply that pauses the hop, or passes stored results to the script. `count` more elements follow. */
static struct kw_builder tell_script(struct kw_hop *h, const char *action, size_t count) {
    struct kw_builder message = {.arena = &h->step->scratch};
    kw_builder_header(&message, '*', (long long)count + 2);
    kw_builder_bulk(&message, (struct kw_text){action, strlen(action)});
    kw_builder_bulk(&message, h->step->secret);
    return message;
}

/* Returns true if the hop must first get its scripts' results or the embedded script's text. */
static bool pauses_to_store(struct kw_hop *h, bool commits) {
    bool lacks_source = commits && h->sources.count > 0 && h->sources.items[1].len == 0;
    if (h->is_storing || !h->step->secret.len || !(h->has_results || lacks_source)) return h->is_storing = false;
    struct kw_builder message = tell_script(h, "store", 0);
    h->step->server->reply(kw_builder_contents(&message));
    return h->is_storing = true;
}

/*
 * Ends the first hop of a transaction that continues on other shards. This is the commit point, which stores what a
 * recovery needs. The lock on the record lets the sweeper find it, and keeps a key-by-key migration away from the slot.
 */
static void commit(struct kw_hop *h) {
    struct kw_step *s = h->step;
    struct kw_builder slots = {.arena = &s->arena}, fields = {.arena = &s->arena};
    for (size_t i = 0; i < s->keys.count; i++) {
        if (kw_hop_get_key(h, s->keys.items[i])->state == KW_KEY_AVAILABLE) continue;
        /* The home slot may have migrated next to a copied key. Locking that again would lose its expiry time. */
        if (!kw_text_equals(kw_step_lock_find(s, s->keys.items[i]).owner, s->id))
            kw_step_lock_take(s, s->keys.items[i], TEXT(""));
        kw_builder_header(&slots, ':', kw_key_slot(s->keys.items[i]));
    }
    kw_step_lock_set(s, kw_key_internal_name(&s->arena, s->home_slot, "txn:", s->id), TEXT(""));
    struct kw_text_list record = LIST(TEXT("protocol"), s->resp == 3 ? TEXT("hops3") : TEXT("hops2"), TEXT("program"),
                                      kw_arena_join(&s->arena, h->frames));
    kw_builder_append(&fields, record.items, record.count * sizeof(struct kw_text));
    kw_builder_append(&fields, h->sources.items, h->sources.count * sizeof(struct kw_text));
    store_result(h, &slots, &fields, h->is_suspended);
}

/* ---- Commands */

static void declare(struct kw_hop *h, struct kw_text_list keys) {
    for (size_t i = 0; i < keys.count; i++) kw_hop_get_key(h, keys.items[i])->is_declared = true;
}

/* Returns the keys of a call of a script, which is EVALSHA, the digest, the number of keys, and the arguments. */
static struct kw_text_list script_keys(struct kw_step *s, struct kw_text_list argv) {
    uint64_t count = 0;
    bool is_valid = argv.count >= 3 && kw_text_to_number(argv.items[2], argv.count - 3, &count);
    return kw_step_check_request(s, is_valid && s->secret.len) ? (struct kw_text_list){argv.items + 3, count}
                                                               : (struct kw_text_list){0};
}

struct kw_text_list kw_hop_upcoming_keys(struct kw_hop *h) {
    enum { MAX_KEYS = 64 };
    struct kw_step *s = h->step;
    struct kw_builder all = {.arena = &s->scratch};
    for (size_t i = h->finished; i < h->frames.count && i < h->finished + MAX_KEYS && !h->is_forwarded; i++) {
        struct kw_text_list argv = kw_reply_strings(&s->scratch, h->frames.items[i]);
        if (argv.count == 0) continue;
        struct kw_text_list keys =
            h->kinds.data[i] == 's' ? script_keys(s, argv) : kw_step_keys_of(s, s->server->describe(argv), argv).names;
        for (size_t at = 0; at < keys.count && kw_builder_list(&all).count < MAX_KEYS; at++)
            kw_builder_push(&all, keys.items[at]);
    }
    declare(h, kw_builder_list(&all));
    return kw_builder_list(&all);
}

/* Has the script run the client's script. Returns false if the frame is invalid. */
static bool start_script(struct kw_hop *h, struct kw_text frame) {
    struct kw_step *s = h->step;
    struct kw_builder message = tell_script(h, "run", h->is_forwarded ? 0 : 4);
    h->is_read_only = s->flags.read_only;
    if (!h->is_forwarded) {
        struct kw_text_list argv = kw_reply_strings(&s->scratch, frame), keys = script_keys(s, argv);
        size_t at = 0;
        while (!s->error.len && at < h->sources.count && !kw_text_equals(h->sources.items[at], argv.items[1])) at += 2;
        if (!kw_step_check_request(s, at < h->sources.count)) return false;
        for (size_t i = 0; i < keys.count; i++) {
            struct kw_hop_key *key = kw_hop_get_key(h, keys.items[i]);
            if (!key->is_declared && !h->entry && !h->is_watched && key->state == KW_KEY_UNTRIED)
                key->state = KW_KEY_UNAVAILABLE; /* a first hop's request has all of this shard's declared keys */
            key->is_declared = true;
        }
        h->is_read_only = kw_text_is(argv.items[0], "evalsha_ro");
        kw_builder_bulk(&message, h->sources.items[at]);
        kw_builder_bulk(&message, h->sources.items[at + 1]);
        kw_builder_strings(&message, keys);
        kw_builder_strings(&message, (struct kw_text_list){keys.items + keys.count, argv.count - 3 - keys.count});
    }
    h->script_runs++;
    s->server->reply(kw_builder_contents(&message));
    return true;
}

/* The keys are journaled unless they are fixed, so that a shard whose server lacks the command can continue it. */
static struct kw_step_keys find_emulated_keys(struct kw_hop *h, struct kw_text_list argv, bool *writes) {
    struct kw_step *s = h->step;
    const struct kw_server_command *command = s->server->describe(argv);
    struct kw_step_keys keys = kw_step_keys_of(s, command, argv);
    struct kw_text reply;
    *writes = command && command->writes;
    if (command && !command->has_movable_keys) return keys;
    if (kw_journal_start_call(h, &(struct kw_journal_call){.name = TEXT("GETKEYS")}, &reply)) {
        struct kw_builder description = {.arena = &s->scratch};
        kw_builder_header(&description, '*', (long long)keys.names.count + 1);
        kw_builder_header(&description, ':', *writes);
        for (size_t i = 0; i < keys.names.count; i++)
            kw_builder_header(&description, ':', (long long)keys.positions[i]);
        (void)kw_journal_finish_call(h, kw_builder_contents(&description));
        return keys;
    }
    struct kw_text_list fields = kw_reply_elements(&s->scratch, reply);
    struct kw_text *names = kw_arena_alloc(&s->scratch, fields.count * sizeof(*names));
    size_t *positions = kw_arena_alloc(&s->scratch, fields.count * sizeof(*positions));
    for (size_t i = 1; i < fields.count; i++) {
        positions[i - 1] = (size_t)kw_reply_head(fields.items[i]).integer;
        if (positions[i - 1] >= argv.count || positions[i - 1] <= (i > 1 ? positions[i - 2] : 0))
            return (struct kw_step_keys){0};
        names[i - 1] = argv.items[positions[i - 1]];
    }
    *writes = fields.count && kw_reply_head(fields.items[0]).integer;
    return (struct kw_step_keys){{names, fields.count ? fields.count - 1 : 0}, positions, false};
}

/* Runs a command on one slot, or takes the reply that the proxy has determined in advance. */
static struct kw_text run_frame(struct kw_hop *h, struct kw_text frame, bool writes) {
    struct kw_step *s = h->step;
    struct kw_text_list argv = kw_reply_strings(&s->scratch, frame);
    if (frame.len == 0 || frame.data[0] != '*') return frame;
    struct kw_text_list keys = argv.count ? kw_step_keys_of(s, s->server->describe(argv), argv).names : argv;
    struct kw_text reply;
    declare(h, keys);
    if (!kw_journal_start_call(h, &(struct kw_journal_call){.name = TEXT("frame"), .keys = keys, .writes = writes},
                               &reply))
        return reply;
    return kw_journal_finish_call(h, kw_step_run_command(s, argv, writes));
}

static struct kw_text emulate_frame(struct kw_hop *h, struct kw_text frame) {
    struct kw_text_list argv = kw_reply_strings(&h->step->scratch, frame);
    bool writes = false;
    struct kw_step_keys keys = argv.count ? find_emulated_keys(h, argv, &writes) : (struct kw_step_keys){0};
    if (keys.names.count == 0) return run_frame(h, frame, writes); /* the server reports what is wrong */
    declare(h, keys.names);
    return kw_emulator_run(h, argv, keys, writes, true);
}

/* Runs the next command, or all of the single-slot commands that come next. Returns their number. */
static size_t run_commands(struct kw_hop *h, struct kw_builder *replies) {
    const char *kinds = h->kinds.data;
    size_t at = h->finished;
    if (kinds[at] != 'r' && kinds[at] != 'w') {
        kw_builder_bulk(replies, emulate_frame(h, h->frames.items[at]));
        return 1;
    }
    kw_journal_begin_scatter(h);
    for (; at < h->frames.count && (kinds[at] == 'r' || kinds[at] == 'w'); at++) {
        kw_builder_bulk(replies, run_frame(h, h->frames.items[at], kinds[at] == 'w'));
        kw_arena_reset(&h->step->scratch);
    }
    (void)kw_journal_end_scatter(h);
    return at - h->finished;
}

/* Accepts the replies of `count` commands, unless they must continue in another hop. Returns true if it did. */
static bool end_commands(struct kw_hop *h, const struct kw_builder *replies, size_t count) {
    if (h->journal.deferred && !h->is_suspended) kw_journal_suspend(h, h->journal.deferred);
    if (h->is_refused || (h->is_suspended && !h->failure.len)) return false;
    for (size_t i = 0; h->failure.len && i < count; i++) kw_builder_bulk(&h->replies, h->failure);
    if (!h->failure.len) kw_builder_text(&h->replies, kw_builder_contents(replies));
    h->finished += count;
    h->failure.len = h->wanted.len = 0;
    h->is_suspended = h->holds_wanted = h->large.is_needed = false;
    return true;
}

/* Runs commands until one is suspended or is a script, and then ends the hop or pauses it. */
static bool run_program(struct kw_hop *h) {
    struct kw_step *s = h->step;
    while (h->finished < h->frames.count && !h->is_suspended && kw_merged_scripts_admit_next(h)) {
        if (!kw_step_check_request(s, kw_journal_open(h)) || !kw_merged_scripts_run_owed_writes(h)) break;
        struct kw_builder replies = {.arena = &s->arena};
        kw_arena_reset(&s->scratch);
        if (h->kinds.data[h->finished] == 's') {
            kw_journal_open_time(h);
            return start_script(h, h->frames.items[h->finished]);
        }
        size_t count = run_commands(h, &replies);
        (void)end_commands(h, &replies, count);
    }
    if (!s->error.len && (!h->is_refused || h->is_forwarded)) h->finish(h);
    return h->is_storing;
}

/* ---- The calls of a script */

/* Before 7.4, Redis rejects XREAD in a script if it has this option. */
static bool rejects_block_option(const struct kw_server_command *command, struct kw_text_list argv) {
    if (!command->denies_block_option) return false;
    for (size_t i = 1; i + 1 < argv.count && !kw_text_is(argv.items[i], "streams"); i++) {
        if (kw_text_is(argv.items[i], "block")) return true;
        if (kw_text_is(argv.items[i], "group")) i += 2;
    }
    return false;
}

static struct kw_text run_call(struct kw_hop *h, struct kw_text_list argv) {
    struct kw_step *s = h->step;
    const struct kw_server_command *command = s->server->describe(argv);
    if (h->is_suspended || h->is_storing) return KW_SUSPENDED;
    if (!command) return TEXT("-ERR Unknown Redis command called from script\r\n");
    /* The proxy rejects this command too, but cannot see a name that the script computes. */
    if (kw_text_is(command->name, "clusterscan")) {
        return TEXT("-ERR 'clusterscan' is not supported through Keyway: it returns the stored key names of all "
                    "databases. Use SCAN, which covers all shards\r\n");
    }
    struct kw_step_keys keys = kw_step_keys_of(s, command, argv);
    if (keys.are_unknown) return KW_UNKNOWN_KEYS_ERROR;
    if (command->may_replicate && h->is_read_only)
        return TEXT("-ERR Write commands are not allowed from read-only scripts.\r\n");
    for (size_t i = 0; i < keys.names.count; i++) {
        if (kw_key_is_internal(argv.items[keys.positions[i]]))
            return TEXT("-ERR Key names that begin with 'keyway:{', 'keyway:q{' or 'keyway:fence:{' are reserved for "
                        "Keyway\r\n");
    }
    if (rejects_block_option(command, argv)) {
        struct kw_text reason = TEXT(" command is not allowed with BLOCK option from scripts\r\n");
        return kw_arena_join(&s->scratch, LIST(TEXT("-ERR "), argv.items[0], reason));
    }
    h->journal.denies_oom = command->denies_oom;
    if (!kw_key_list_shares_slot(keys.names) || kw_emulator_is_needed(argv, command)) {
        kw_script_time_note_call(&h->journal.time, command->name, argv);
        return kw_emulator_run(h, argv, keys, command->writes, false);
    }
    const struct kw_journal_call call = {argv.items[0], keys.names, command->writes, argv};
    struct kw_text reply = kw_journal_run_call(h, &call, h->resp == 3 ? KW_CALL_RESP3 : 0);
    kw_script_time_note_call(&h->journal.time, command->name, h->is_suspended ? keys.names : argv);
    return reply;
}

static struct kw_text client_name(struct kw_step *s, struct kw_text stored) {
    struct kw_arg name = kw_family_patterns_strip_learned((struct kw_arg){stored.data, stored.len});
    if (name.len < stored.len) return (struct kw_text){name.data, name.len};
    return s->server->features.client_name(&s->scratch, stored);
}

static struct kw_text restore_error(struct kw_step *s, struct kw_text_list keys, struct kw_text error) {
    for (size_t i = 0; i < keys.count; i++) {
        struct kw_text stored = keys.items[i], name = client_name(s, stored);
        const char *at = name.len < stored.len ? memmem(error.data, error.len, stored.data, stored.len) : NULL;
        if (!at) continue;
        struct kw_text head = {error.data, (size_t)(at - error.data)};
        return kw_arena_join(&s->scratch, LIST(head, name, kw_text_from(error, head.len + stored.len)));
    }
    return error;
}

/* Takes a key and its elements, a map of keys to their entries, or an array of such pairs. */
static struct kw_text restore_pairs(struct kw_step *s, struct kw_text reply, bool has_several) {
    struct kw_builder restored = {.arena = &s->scratch};
    struct kw_text rest = reply, uncopied = reply, entries;
    struct kw_reply_token token;
    for (const char *at = rest.data; kw_reply_read_token(&rest, &token); at = rest.data) {
        if (token.type != '$') continue;
        struct kw_text name = client_name(s, token.text);
        if (name.len < token.text.len) {
            kw_builder_append(&restored, uncopied.data, (size_t)(at - uncopied.data));
            kw_builder_bulk(&restored, name);
            uncopied = rest;
        }
        if (!has_several || !kw_reply_read(&rest, &entries)) break;
    }
    if (restored.len == 0) return reply;
    kw_builder_text(&restored, uncopied);
    return kw_builder_contents(&restored);
}

/* If the script's proxy has missed a change of the families, no preamble restores the names of the moved keys. */
static struct kw_text restore_names(struct kw_step *s, struct kw_text_list argv, struct kw_text reply) {
    static const char *const pops[] = {"lmpop", "zmpop", "blmpop", "bzmpop", "blpop", "brpop", "bzpopmin", "bzpopmax"};
    if (kw_reply_is_error(reply))
        return restore_error(s, kw_step_keys_of(s, s->server->describe(argv), argv).names, reply);
    if (reply.len == 0 || (reply.data[0] != '*' && reply.data[0] != '%')) return reply;
    struct kw_text command = argv.items[0];
    if (kw_text_is(command, "xread") || kw_text_is(command, "xreadgroup")) return restore_pairs(s, reply, true);
    for (size_t i = 0; i < KW_ARRAY_LEN(pops); i++)
        if (kw_text_is(command, pops[i])) return restore_pairs(s, reply, false);
    return reply;
}

void kw_hop_call(struct kw_step *s, struct kw_text_list argv, int resp) {
    KW_MODULE_ASSERT(s->hop && s->secret.len && argv.count > 0);
    s->hop->resp = resp;
    s->server->reply(restore_names(s, argv, run_call(s->hop, argv)));
    kw_arena_reset(&s->scratch);
}

bool kw_hop_call_writes(const struct kw_step *s, const struct kw_server_command *command) {
    return command && command->writes && !s->hop->is_read_only && !s->hop->is_watched;
}

/* ---- The kinds of hops. An open_*() function returns true if the program can run. */

/*
 * A hop that was suspended before it wrote can give up, so that the coordinator starts over. It can then lock the other
 * shards, choose a better home, take the token before it locks an undeclared key, or read without locks.
 */
static bool restarts(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (!h->is_suspended || h->has_written) return false;
    struct kw_text wanted = kw_builder_list(&h->wanted).items[0];
    bool is_misplaced = s->flags.tries_home || (s->flags.may_move && !h->used);
    if (!is_misplaced && h->can_lock && (!s->flags.may_restart || kw_hop_get_key(h, wanted)->is_declared)) return false;
    kw_step_status(s, "RESTART");
    kw_builder_bulk(&s->reply, wanted);
    kw_builder_header(&s->reply, ':', h->used != NULL);
    kw_builder_bulk(&s->reply, h->obstacle ? (struct kw_text){h->obstacle, strlen(h->obstacle)} : TEXT("OK"));
    return true;
}

static void finish_first(struct kw_hop *h) {
    if (h->is_suspended) check_room_for_journal(h);
    if (h->is_refused) return;
    if (ends_as_batch(h)) {
        if (!kw_step_check_memory(h->step, h->entry_slot) || pauses_to_store(h, false)) return;
        kw_step_commit_batch(h->step, kw_builder_contents(&h->deferred));
        reply_with_result(h, TEXT(""), TEXT(""));
        store_reply(h, &(struct kw_builder){.arena = &h->step->arena});
    } else if (!h->is_suspended && !(h->step->flags.distributed && h->has_written)) {
        reply_with_result(h, TEXT(""), TEXT(""));
    } else if (!restarts(h) && kw_step_check_memory(h->step, h->entry_slot) && !pauses_to_store(h, true)) {
        kw_merged_scripts_pass_on_writes(h);
        commit(h);
    }
}

static bool open_first(struct kw_hop *h) {
    struct kw_step *s = h->step;
    h->obstacle = s->flags.can_lock ? kw_step_enter(s) : NULL;
    if (!kw_flush_hold_admits_commit(s, s->keys)) h->obstacle = "RESERVED";
    h->can_lock = s->flags.can_lock && !h->obstacle;
    declare(h, s->keys);
    bool may_run = !h->obstacle || (!s->flags.distributed && strcmp(h->obstacle, "EVICTING") == 0);
    return kw_step_check(s, may_run, h->obstacle) && kw_step_check_local(s, s->home_slot) && kw_step_check_keys(s) &&
           (!s->flags.distributed || kw_step_check_deadline(s, s->home_slot)) &&
           (kw_text_is(h->kinds, "s") || kw_step_check_memory(s, s->home_slot)) && kw_parking_check_uncommitted(s);
}

static void finish_later(struct kw_hop *h) {
    struct kw_step *s = h->step;
    struct kw_builder slots = {.arena = &s->arena}, fields = {.arena = &s->arena};
    bool continues = h->is_suspended || s->flags.has_more;
    if (continues || !s->flags.releases) {
        if (pauses_to_store(h, false)) return;
        if (!h->entry->detail.data && h->entry->state != KW_KEY_AVAILABLE)
            kw_step_lock_take(s, h->entry->name, TEXT(""));
        store_result(h, &slots, &fields, continues);
        return;
    }
    for (size_t i = 0; i < s->slot_count; i++) {
        if (!kw_step_is_local(s, s->slots[i])) continue;
        kw_step_release_slot(s, s->slots[i]);
        kw_builder_header(&slots, ':', s->slots[i]);
    }
    reply_with_result(h, TEXT(""), kw_builder_contents(&slots));
}

/* Replies with the result of a hop that has run before. Returns false if there is none. */
static bool repeat_result(struct kw_hop *h, struct kw_text record) {
    struct kw_step *s = h->step;
    struct kw_text stored =
        s->server->has_locks(h->entry_slot) ? s->server->get_field(&s->arena, record, h->number) : (struct kw_text){0};
    struct kw_text result = TEXT("");
    if (!stored.data) return false;
    (void)kw_step_check_request(s, kw_reply_read_bulk(&stored, &result) &&
                                       kw_reply_read_bulk(&stored, &h->packed_results));
    s->reply.len = 0;
    kw_builder_text(&s->reply, result);
    if (s->error.len || !h->packed_results.len || !s->secret.len) return true;
    struct kw_builder message = tell_script(h, "stored", 1);
    kw_builder_bulk(&message, h->packed_results);
    s->server->reply(kw_builder_contents(&message));
    return h->is_storing = h->is_refused = true;
}

/* With the flag `takes_lock`, the hop can lock its key itself, unless the transaction may have ended. */
static bool open_later(struct kw_hop *h, struct kw_text nonce, struct kw_text deadlocked_key) {
    struct kw_step *s = h->step;
    const char *obstacle = s->server->obstacle(false);
    h->entry_slot = s->flags.at_home ? s->home_slot : kw_key_slot(s->keys.items[0]);
    struct kw_text record = kw_key_internal_name(&s->arena, h->entry_slot, "txn:", s->id);
    if (!kw_step_check(s, !obstacle || strcmp(obstacle, "PAUSED") != 0, obstacle) ||
        !kw_step_check_local(s, h->entry_slot) || repeat_result(h, record))
        return false;
    h->entry = kw_hop_get_key(h, s->flags.at_home ? record : s->keys.items[0]);
    if (!kw_step_check(s, !s->server->features.is_blocked(h->entry->name, true), "PAUSED")) return false;
    struct kw_step_lock held = kw_step_lock_find(s, h->entry->name);
    struct kw_text tentative = held.detail;
    bool is_held =
        kw_text_equals(held.owner, s->id) && (!kw_text_skip(&tentative, "?") || kw_text_equals(tentative, nonce));
    bool may_lock = !is_held && !held.owner.len && s->flags.takes_lock && kw_step_check_deadline(s, h->entry_slot);
    if (is_held) h->entry->detail = held.detail;
    h->deadlocked = s->flags.deadlocked ? kw_hop_get_key(h, deadlocked_key) : NULL;
    h->has_written = s->flags.has_written;
    h->can_lock = true;
    return kw_step_check(s, is_held || may_lock, "GONE") && kw_parking_check_attempt(s, h->entry_slot);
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
    if (kw_step_check(h->step, !needs_locks_for_fields(h), "WRITE")) reply_with_result(h, TEXT(""), TEXT(""));
}

static bool open_watched(struct kw_hop *h) {
    h->is_watched = true;
    for (size_t i = 0; i < h->step->keys.count; i++) kw_hop_get_key(h, h->step->keys.items[i])->is_watched = true;
    return kw_step_check_keys(h->step) && kw_parking_check_uncommitted(h->step);
}

void kw_hop_complete_id(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (!h->is_forwarded || h->has_full_id) return;
    struct kw_text deadline = kw_arena_integer(&s->arena, s->server->now_ms() + FORWARDED_DEADLINE_MS);
    struct kw_text slot = kw_arena_integer(&s->arena, s->home_slot);
    s->id = kw_arena_join(&s->arena, LIST(deadline, TEXT("-"), slot, TEXT("-N-"), s->id));
    h->has_full_id = true;
}

/*
 * If the script needs another shard, an error makes the proxy start a
 * coordinator. Counting a rejection keeps the client's pipelined commands in order.
 */
static void finish_forwarded(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (!h->is_suspended || (h->has_written && pauses_to_store(h, true))) return;
    s->server->count_rejection(s->home_slot);
    if (h->has_written) {
        kw_hop_complete_id(h);
        s->keys = script_keys(s, kw_reply_strings(&s->arena, h->frames.items[0]));
        commit(h);
    }
    struct kw_text code = h->has_written ? TEXT("-KWSUSPENDED ") : TEXT("-KWRESTART ");
    if (!s->error.len) s->error = kw_arena_join(&s->arena, LIST(code, s->id, TEXT("\r\n")));
}

static bool open_forwarded(struct kw_hop *h) {
    struct kw_step *s = h->step;
    const char *obstacle = s->flags.can_lock ? s->server->obstacle(false) : NULL;
    h->is_forwarded = true;
    h->can_lock = s->flags.can_lock && !obstacle;
    if (!kw_step_check_request(s, s->secret.len && kw_text_is(h->kinds, "s") && s->home_slot == h->entry_slot))
        return false;
    if ((!obstacle || strcmp(obstacle, "PAUSED") != 0) && kw_step_is_local(s, s->home_slot)) return true;
    s->server->count_rejection(s->home_slot);
    s->error = TEXT("-TRYAGAIN Multiple keys request during rehashing of slot\r\n");
    return false;
}

/* ---- Interface */

static bool has_only_scripts(const struct kw_hop *h) {
    for (size_t i = 0; i < h->kinds.len; i++)
        if (h->kinds.data[i] != 's') return false;
    return true;
}

bool kw_hop_start(struct kw_step *s, struct kw_text name) {
    struct kw_hop *h = s->hop = kw_arena_alloc(&s->arena, sizeof(*h));
    *h = (struct kw_hop){.step = s,
                         .entry_slot = s->home_slot,
                         .last_used = &h->used,
                         .replies.arena = &s->arena,
                         .wanted.arena = &s->arena,
                         .deferred.arena = &s->arena};
    h->max_bytes = kw_step_take(s);
    h->database_prefixes = kw_step_take(s);
    h->kinds = kw_step_take(s);
    h->frames = kw_step_take_list(s);
    h->sources = kw_step_take_list(s);
    h->number = kw_step_take(s);
    struct kw_text nonce = kw_step_take(s), deadlocked_key = kw_step_take(s);
    h->segments = kw_step_take_list(s);
    if (!kw_step_check_request(s, h->frames.count == h->kinds.len && h->sources.count % 2 == 0)) return false;
    bool starts_scripts = kw_text_is(name, "first") && has_only_scripts(h);
    if (s->flags.merged && !kw_step_check_request(s, starts_scripts)) return false;
    bool may_copy = starts_scripts && (s->flags.merged || h->frames.count == 1) && s->flags.distributed;
    if (s->flags.copies && !kw_step_check_request(s, may_copy && kw_key_copy_open_all(h))) return false;
    bool may_run = false;
    if (kw_text_is(name, "forwarded")) {
        h->finish = finish_forwarded;
        may_run = open_forwarded(h);
    } else if (kw_text_is(name, "first")) {
        h->finish = finish_first;
        may_run = open_first(h);
    } else if (kw_text_is(name, "watched")) {
        h->finish = finish_watched;
        may_run = open_watched(h);
    } else if (kw_step_check_request(s, kw_text_is(name, "hop") && (s->flags.at_home || s->keys.count == 1))) {
        h->finish = finish_later;
        may_run = open_later(h, nonce, deadlocked_key);
    }
    return may_run ? run_program(h) : h->is_storing;
}

/* Returns a copy of the list in which one item is replaced. */
static struct kw_text_list replace_item(struct kw_arena *arena, struct kw_text_list list, size_t index,
                                        struct kw_text item) {
    struct kw_text *items = kw_arena_copy_list(arena, list);
    items[index] = kw_arena_copy(arena, item);
    return (struct kw_text_list){items, list.count};
}

bool kw_hop_resume(struct kw_hop *h, struct kw_text_list args) {
    struct kw_step *s = h->step;
    if (h->journal.time.state == KW_TIME_DRY_RUN) {
        kw_journal_end_dry_run(h);
        return start_script(h, h->frames.items[h->finished]);
    }
    if (!h->is_storing) {
        if (h->is_suspended) kw_journal_save_time(h);
        struct kw_builder reply = {.arena = &s->arena};
        kw_builder_header(&reply, ':', (long long)h->script_runs); /* stands for the script's result */
        if (h->is_forwarded && h->failure.len) s->error = h->failure;
        h->has_results |= end_commands(h, &reply, 1);
        return run_program(h);
    }
    if (h->is_refused && !h->is_forwarded) return false; /* the stored result */
    if (!kw_step_check_request(s, args.count == 3)) return false;
    if (h->has_results) h->packed_results = kw_arena_copy(&s->arena, args.items[0]);
    if (h->sources.count > 0 && h->sources.items[1].len == 0 && !h->entry)
        h->sources = replace_item(&s->arena, h->sources, 1, args.items[1]);
    if (h->is_forwarded) h->frames = replace_item(&s->arena, h->frames, 0, args.items[2]);
    h->finish(h);
    return false;
}
