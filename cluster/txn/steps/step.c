/* Writes the requests for the steps of each phase. module/txn/protocol/ reads them. */
#include "cluster/txn/steps/step.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "cluster/txn/shortcuts.h"
#include "cluster/txn/state/state.h"
#include "cluster/txn/steps/segment.h"

enum {
    WINDOW_BYTES = 32 * 1024, /* of the commands that a hop gets after the current one */
    ACQUIRE_RESERVE_MS = 20,
};

/* The arguments common to all steps. */
struct header {
    const char *step, *id;
    struct kw_str flags, keys;
    uint16_t home_slot;
    size_t key_count;
    long long since_ms;
    unsigned reserve_ms;
    const struct kw_txn *txn; /* NULL in a request without a coordinator */
    bool is_repeated;         /* the node must check that the step has not taken it down before */
    bool has_copies;          /* LOCK returns copies of its keys, and BEGIN gets them */
    struct kw_arg prefetch_prefix;
    uint64_t written_keys;
    struct kw_str queues; /* pairs of a key and its safe length */
    size_t queue_count;
    struct kw_str missing; /* the keys that must not exist */
    size_t missing_count;
    struct kw_str sources; /* the keys that may need a draft */
    size_t source_count;
};

/* ---- Building blocks */

void kw_txn_step_append_lock_hash(struct kw_str *out, unsigned slot) {
    kw_str_append_text(out, "keyway:{");
    kw_str_append(out, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
    kw_str_append_text(out, "}locks");
}

void kw_txn_step_free(struct kw_txn_step *step) {
    kw_str_deinit(&step->call.request);
    kw_str_deinit(&step->slots);
    kw_str_deinit(&step->commands);
    kw_free(step->call.watch);
    kw_free(step);
}

static struct kw_txn_step *new_step(const struct kw_txn *txn, unsigned slot) {
    struct kw_txn_step *step = kw_calloc(1, sizeof(*step));
    step->call.slot = (uint16_t)slot;
    step->call.command = "KW.STEP";
    step->shard = kw_txn_shard(txn, slot);
    return step;
}

/* Returns this phase's step for the slot's shard, and creates it if necessary. */
static struct kw_txn_step *step_for(struct kw_txn *txn, unsigned slot) {
    unsigned shard = kw_txn_shard(txn, slot);
    struct kw_txn_step **at = &txn->unsent;
    while (*at && (*at)->shard != shard) at = &(*at)->next;
    if (!*at) *at = new_step(txn, slot);
    return *at;
}

static void make_read_only(struct kw_txn_step *step) {
    step->call.command = "KW.STEP_RO";
    step->call.read_only = true;
}

static void add_slot(struct kw_txn_step *step, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    uint16_t value = (uint16_t)slot;
    kw_str_append(&step->slots, &value, sizeof(value));
}

static void put_bytes(struct kw_txn_step *step, const char *bytes, size_t len) {
    kw_str_resp_bulk(&step->call.request, bytes, len);
}

static void put_text(struct kw_txn_step *step, const char *text) {
    put_bytes(step, text, strlen(text));
}

static void put_number(struct kw_txn_step *step, unsigned long long number) {
    kw_str_resp_count(&step->call.request, number);
}

/* `items` has `count` bulk strings. */
static void put_list(struct kw_txn_step *step, const struct kw_str *items, size_t count) {
    put_number(step, count);
    if (count) kw_str_append(&step->call.request, items->data, items->len);
}

static struct header new_header(const struct kw_txn *txn, const char *step) {
    return (struct header){
        .txn = txn, .step = step, .id = txn->id, .home_slot = txn->home_slot, .since_ms = txn->since_ms};
}

static void set_flag(struct header *header, const char *name, bool value) {
    if (!value) return;
    kw_str_append_text(&header->flags, name);
    kw_str_append(&header->flags, " ", 1);
}

static void add_key(struct header *header, struct kw_arg name) {
    kw_str_resp_bulk(&header->keys, name.data, name.len);
    header->key_count++;
}

/* Writes the header and the step's slots, and frees the header. */
static void put_header(struct kw_txn_step *step, struct header *header, int resp) {
    size_t slot_count = kw_txn_step_slot_count(step);
    set_flag(header, "repeated", header->is_repeated);
    set_flag(header, "limits_prefetch", header->prefetch_prefix.len > 0);
    set_flag(header, "lists_writes", header->written_keys);
    set_flag(header, "copies", header->has_copies);
    set_flag(header, "checks_waiters", header->queue_count > 0);
    set_flag(header, "expects_missing", header->missing_count > 0);
    set_flag(header, "may_draft", header->source_count > 0);
    put_text(step, header->step);
    put_text(step, header->id);
    put_bytes(step, header->flags.data, header->flags.len);
    put_number(step, (unsigned long long)header->since_ms);
    put_number(step, header->reserve_ms);
    put_number(step, (unsigned)resp);
    put_number(step, header->home_slot);
    put_list(step, &header->keys, header->key_count);
    put_number(step, slot_count);
    for (size_t i = 0; i < slot_count; i++) put_number(step, kw_txn_step_slot(step, i));
    if (header->is_repeated) {
        char ticket[KW_TXN_ID_SIZE];
        snprintf(ticket, sizeof(ticket), "%s.%u", header->txn->options.name, header->txn->crash.ticket);
        put_text(step, ticket);
        put_number(step, header->txn->hops.failures);
    }
    if (header->prefetch_prefix.len > 0) put_bytes(step, header->prefetch_prefix.data, header->prefetch_prefix.len);
    if (header->written_keys) put_number(step, header->written_keys);
    if (header->queue_count > 0) put_list(step, &header->queues, 2 * header->queue_count);
    if (header->missing_count > 0) put_list(step, &header->missing, header->missing_count);
    if (header->source_count > 0) {
        put_number(step, (unsigned long long)header->txn->options.max_bytes);
        put_list(step, &header->sources, header->source_count);
    }
    if (header->has_copies) put_list(step, &header->txn->hops.copies, header->txn->hops.copies_count);
    kw_str_deinit(&header->flags);
    kw_str_deinit(&header->keys);
    kw_str_deinit(&header->queues);
    kw_str_deinit(&header->missing);
    kw_str_deinit(&header->sources);
}

static void add_token(struct kw_txn_step *step, struct header *header) {
    add_key(header, kw_arg_of(KW_TXN_TOKEN));
    add_slot(step, KW_TXN_TOKEN_SLOT);
}

/* Has the node refuse a transaction that could make a blocked client miss an element of this key. */
static void add_waiter_check(const struct kw_txn *txn, struct header *header, const struct kw_txn_key *key) {
    if (txn->options.serves_waiter) return;
    uint32_t safe_length = txn->options.is_merged ? kw_queue_use_safe_length(key->queue_use) : 0;
    /* An earlier attempt has found an undeclared key, but not what the script does to it. */
    bool may_remove = key->declared ? key->queue_use.effects & KW_QUEUE_REMOVES : txn->program.script_writes;
    if (safe_length == 0 && !may_remove) return;
    kw_str_resp_bulk(&header->queues, key->name.data, key->name.len);
    kw_str_resp_count(&header->queues, safe_length);
    header->queue_count++;
}

/* Returns true if the node should refuse the step if this key is large. The watches can be checked only once. */
static bool may_need_draft(const struct kw_txn *txn, const struct kw_txn_key *key) {
    if (!key->destination || !txn->attempt.can_lock || !kw_shortcuts_allow(KW_SHORTCUT_DRAFTS)) return false;
    if (txn->phase == KW_PHASE_BEGINNING ? txn->options.client_watches : txn->phase != KW_PHASE_LOCKING) return false;
    return kw_txn_draft_count(txn) < KW_TXN_MAX_DRAFTS && !kw_txn_state_find_draft(txn, key);
}

/* Returns true if a draft has yet to be adopted, and none has been given up. */
static bool has_drafts(const struct kw_txn *txn) {
    bool is_waiting = false;
    for (const struct kw_txn_draft *draft = txn->drafts; draft; draft = draft->next) {
        if (!draft->has_caught_up) return false;
        is_waiting |= !draft->has_ended;
    }
    return is_waiting;
}

/* Adds the program's keys on the step's shard. */
static void add_shard_keys(const struct kw_txn *txn, struct kw_txn_step *step, struct header *header, bool adds_slots) {
    for (size_t i = 0; i < txn->program.key_count; i++) {
        const struct kw_txn_key *key = txn->program.keys[i];
        if (kw_txn_shard(txn, key->slot) != step->shard) continue;
        add_key(header, key->name);
        add_waiter_check(txn, header, key);
        if (key->must_be_missing) kw_str_resp_bulk(&header->missing, key->name.data, key->name.len);
        header->missing_count += key->must_be_missing;
        if (may_need_draft(txn, key)) {
            kw_str_resp_bulk(&header->sources, key->name.data, key->name.len);
            header->source_count++;
        }
        bool repeats_slot = i > 0 && txn->program.keys[i - 1]->slot == key->slot;
        if (adds_slots && !repeats_slot) add_slot(step, key->slot);
    }
}

/* Adds each slot that may have the transaction's locks to its shard's step. With `only`, skips the other shards. */
static void add_locked_slots(struct kw_txn *txn, const struct kw_txn_step *only) {
    for (unsigned word = 0; word < KW_ARRAY_LEN(txn->attempt.locked.bits); word++) {
        for (uint64_t bits = txn->attempt.locked.bits[word]; bits; bits &= bits - 1) {
            unsigned slot = word * 64 + (unsigned)__builtin_ctzll(bits);
            if (!only || kw_txn_shard(txn, slot) == only->shard) add_slot(step_for(txn, slot), slot);
        }
    }
}

/* ---- Programs */

static struct kw_str prefixes;

static void list_prefixes(void) {
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++)
        kw_str_append_text(&prefixes, kw_namespace_get(database)->tag);
}

/* Returns the prefixes of the stored names in databases 1 to 15, concatenated. They are constant after startup. */
static const char *database_prefixes(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, list_prefixes);
    return prefixes.data;
}

static void put_frame(struct kw_txn_step *step, const struct kw_txn_program *program, size_t index) {
    KW_ASSERT(index < program->command_count);
    put_bytes(step, program->frames.data + program->commands[index].offset, program->commands[index].len);
}

static unsigned slot_of_command(const struct kw_txn *txn, size_t index) {
    int slot = txn->program.commands[index].slot;
    return slot < 0 ? txn->home_slot : (unsigned)slot;
}

static bool is_pending_on(const struct kw_txn *txn, size_t index, unsigned shard) {
    return !txn->replies[index].ran && kw_txn_shard(txn, slot_of_command(txn, index)) == shard;
}

static void choose_commands(const struct kw_txn *txn, struct kw_txn_step *step) {
    for (size_t i = 0; i < txn->program.command_count; i++) {
        if (is_pending_on(txn, i, step->shard)) kw_str_append(&step->commands, &i, sizeof(i));
    }
}

/* Writes the commands of a batch that are to run on the step's shard. */
static void put_batch(const struct kw_txn *txn, struct kw_txn_step *step) {
    if (!step->commands.len) choose_commands(txn, step);
    size_t count = kw_txn_step_command_count(step);
    put_number(step, 2 * count);
    for (size_t i = 0; i < count; i++) {
        size_t index = kw_txn_step_command(step, i);
        put_number(step, slot_of_command(txn, index));
        put_frame(step, &txn->program, index);
    }
}

static void put_remote_frames(const struct kw_txn *txn, struct kw_txn_step *step) {
    struct kw_str frames = {0};
    for (size_t i = 0; i < txn->program.command_count; i++) {
        const struct kw_txn_command *command = &txn->program.commands[i];
        if (!is_pending_on(txn, i, step->shard))
            kw_str_append(&frames, txn->program.frames.data + command->offset, command->len);
    }
    put_bytes(step, frames.data, frames.len);
    kw_str_deinit(&frames);
}

static bool is_single_slot(const struct kw_txn_command *command) {
    return command->kind == KW_TXN_READ || command->kind == KW_TXN_WRITE;
}

static bool uses_runner(const struct kw_txn *txn) {
    return txn->phase == KW_PHASE_HOPPING && kw_txn_segment_is_long(txn) &&
           txn->hops.segment_count >= txn->hops.replays_until;
}

/* Returns the coroutine that the step continues, or NULL if it must replay the journal. */
static const struct kw_txn_coroutine *resumed_coroutine(const struct kw_txn *txn, const struct kw_txn_step *step) {
    const struct kw_txn_coroutine *coroutine =
        uses_runner(txn) ? kw_txn_segment_find_coroutine(txn, step->shard) : NULL;
    return coroutine && coroutine->note_len > 0 ? coroutine : NULL;
}

/* Limits what each hop of a long MULTI must parse. Adjacent single-slot commands share a journal and stay together. */
static size_t window_end(const struct kw_txn *txn) {
    const struct kw_txn_command *commands = txn->program.commands;
    size_t end = txn->hops.cursor + 1, bytes = 0;
    if (uses_runner(txn)) return end;
    for (; end < txn->program.command_count; end++) {
        bytes += commands[end].len;
        bool shares_journal = is_single_slot(&commands[end - 1]) && is_single_slot(&commands[end]);
        if (bytes > WINDOW_BYTES && !shares_journal) break;
    }
    return MIN(end, txn->program.command_count);
}

/* The node has the embedded script. If the record is going to need its text, sending that is cheaper than asking. */
static void put_sources(const struct kw_txn *txn, struct kw_txn_step *step) {
    const struct kw_txn_program *program = &txn->program;
    bool writes_record = txn->phase == KW_PHASE_BEGINNING && txn->attempt.distributed;
    put_number(step, 2 * program->source_count);
    for (size_t i = 0; i < program->source_count; i++) {
        const struct kw_txn_source *source = &program->sources[i];
        bool is_embedded = program->runtime && i == 0 && !uses_runner(txn);
        put_text(step, source->sha1);
        put_bytes(step, source->text.data, is_embedded && !writes_record ? 0 : source->text.len);
    }
}

/* A coroutine has its text, keys and arguments. Sending them again would make a loop over ARGV quadratic. */
static void put_resumed_script(const struct kw_txn *txn, struct kw_txn_step *step) {
    const struct kw_txn_command *command = &txn->program.commands[txn->hops.cursor];
    struct kw_resp_reader reader = kw_resp_reader_over(txn->program.frames.data + command->offset, command->len);
    (void)kw_resp_take_array(&reader);
    struct kw_arg name = kw_resp_take_string(&reader), sha1 = kw_resp_take_string(&reader);
    struct kw_str frame = {0};
    kw_resp_command(&frame, "%.*s %.*s 0", KW_ARG(name), KW_ARG(sha1));
    put_bytes(step, frame.data, frame.len);
    put_number(step, 2); /* the list of sources */
    put_bytes(step, sha1.data, sha1.len);
    put_text(step, "");
    kw_str_deinit(&frame);
}

/* `resumed` may be NULL. kw_coroutine_read_request() reads what follows the segments. */
static void put_journal(const struct kw_txn *txn, struct kw_txn_step *step, const struct kw_txn_coroutine *resumed) {
    const struct kw_str *segments = &txn->hops.segments;
    const struct kw_txn_coroutine from = resumed ? *resumed : (struct kw_txn_coroutine){0};
    put_number(step, txn->hops.segment_count - from.skipped);
    if (segments->len > 0)
        kw_str_append(&step->call.request, segments->data + from.skipped_bytes, segments->len - from.skipped_bytes);
    if (!uses_runner(txn)) return;
    put_bytes(step, segments->data + from.note_offset, from.note_len);
    put_number(step, from.skipped_bytes);
}

/* Writes the commands from txn->hops.cursor to `end`, their scripts, and the state of the first one. */
static void put_hop(const struct kw_txn *txn, struct kw_txn_step *step, size_t end) {
    const struct kw_txn_program *program = &txn->program;
    KW_ASSERT(program->needs_hops);
    KW_ASSERT(txn->hops.cursor <= end && end <= program->command_count);
    struct kw_str kinds = {0};
    if (program->source_count || program->needs_script)
        step->call.script = program->runtime ? program->runtime : txn->options.hop_script;
    if (uses_runner(txn)) step->call.script = txn->options.runner;
    if (!program->writes && !txn->hops.has_written) step->call.command = "KW.HOP";
    put_number(step, (unsigned long long)txn->options.max_bytes);
    put_text(step, database_prefixes());
    for (size_t i = txn->hops.cursor; i < end; i++) {
        kw_str_append(&kinds, &(char){(char)program->commands[i].kind}, 1);
    }
    put_bytes(step, kinds.data, kinds.len);
    put_number(step, kinds.len);
    const struct kw_txn_coroutine *resumed = resumed_coroutine(txn, step);
    if (resumed) {
        put_resumed_script(txn, step);
    } else {
        for (size_t i = txn->hops.cursor; i < end; i++) put_frame(step, program, i);
        put_sources(txn, step);
    }
    put_number(step, txn->hops.count);
    put_text(step, txn->hops.nonce);
    put_text(step, ""); /* a field for 0.2.0 */
    put_journal(txn, step, resumed);
    kw_str_deinit(&kinds);
}

static struct header command_header(const struct kw_txn *txn, struct kw_txn_step *step, const char *name) {
    struct header header = new_header(txn, name);
    step->call.runs_commands = true;
    header.is_repeated = txn->crash.is_possible;
    header.prefetch_prefix = (struct kw_arg){txn->program.prefetch_prefix.data, txn->program.prefetch_prefix.len};
    set_flag(&header, "can_lock", txn->attempt.can_lock);
    set_flag(&header, "has_undeclared", txn->program.has_undeclared);
    set_flag(&header, "has_drafts", has_drafts(txn));
    set_flag(&header, "is_current", txn->program.needs_hops);
    set_flag(&header, "no_prefetching", !kw_shortcuts_allow(KW_SHORTCUT_PREFETCHING) || uses_runner(txn));
    set_flag(&header, "no_deferring", !kw_shortcuts_allow(KW_SHORTCUT_DEFERRED_WRITES));
    return header;
}

/* ---- Phases */

static void watch_shard_keys(struct kw_txn *txn, struct kw_txn_step *step) {
    step->call.watch = kw_calloc(txn->program.key_count + 1, sizeof(struct kw_txn_key *));
    for (size_t i = 0; i < txn->program.key_count; i++) {
        struct kw_txn_key *key = txn->program.keys[i];
        if (key->watched || kw_txn_shard(txn, key->slot) != step->shard) continue;
        key->watched = true;
        step->call.watch[step->call.watch_count++] = key;
    }
}

/* lua/scripts/txn/read.lua describes the request. */
static void put_read_without_module(const struct kw_txn *txn, struct kw_txn_step *step) {
    struct kw_arg *argv = NULL;
    struct kw_key_positions keys;
    size_t argc =
        kw_request_parser_next_argv(&(struct kw_arg){txn->program.frames.data, txn->program.frames.len}, &argv);
    put_number(step, (unsigned)txn->program.resp);
    put_number(step, (unsigned long long)txn->options.max_bytes);
    put_number(step, argc);
    kw_resp_command_append_args(&step->call.request, argv, argc);
    kw_command_keys_init(&keys);
    (void)kw_command_keys(kw_command_resolve(argv, argc), argv, argc, &keys);
    put_number(step, 2ULL * keys.count);
    for (unsigned i = 0; i < keys.count; i++) {
        unsigned slot = kw_slot_of_key(argv[keys.pos[i]].data, argv[keys.pos[i]].len);
        put_number(step, keys.pos[i] + 1ULL);
        put_bytes(step, kw_slot_tag(slot), kw_txn_shard(txn, slot) == step->shard ? KW_SLOT_TAG_LEN : 0);
    }
    put_list(step, &txn->hops.segments, txn->hops.segment_count);
    step->call.script = txn->options.read_script;
    step->call.runs_commands = true;
    kw_command_keys_deinit(&keys);
    kw_free(argv);
}

static void plan_read(struct kw_txn *txn) {
    step_for(txn, kw_txn_entry_slot(txn));
    for (size_t i = 0; i < txn->program.key_count && !txn->program.needs_hops; i++) {
        step_for(txn, txn->program.keys[i]->slot);
    }
    for (struct kw_txn_step *step = txn->unsent; step; step = step->next) {
        watch_shard_keys(txn, step);
        if (txn->options.lacks_module) {
            put_read_without_module(txn, step);
            continue;
        }
        struct header header = command_header(txn, step, txn->program.needs_hops ? "watched" : "read");
        add_shard_keys(txn, step, &header, false);
        put_header(step, &header, txn->program.resp);
        if (txn->program.needs_hops) {
            put_hop(txn, step, window_end(txn)); /* it may need temporary keys, so it is not read-only */
        } else {
            put_batch(txn, step);
            make_read_only(step);
        }
    }
}

/* BEGIN normally checks and uses the keys on the home shard in one step, so they need no LOCK. */
static bool locks_shard(const struct kw_txn *txn, unsigned shard) {
    return txn->attempt.locks_home || shard != kw_txn_shard(txn, txn->home_slot);
}

/*
 * Returns true if a full shard rejects the transaction before it starts, because of this key. A script with the token
 * is checked at its first write instead, on any shard, so the keys that its earlier attempts have found do not count.
 */
static bool needs_memory_for(const struct kw_txn *txn, const struct kw_txn_key *key) {
    return key->declared || !txn->attempt.has_token || !kw_txn_program_is_lone_script(&txn->program);
}

/* Returns true if there is such a key on the shard, or else on any other. */
static bool needs_memory_on(const struct kw_txn *txn, unsigned shard, bool is_on_shard) {
    for (size_t i = 0; i < txn->program.key_count && txn->program.needs_memory; i++) {
        const struct kw_txn_key *key = txn->program.keys[i];
        if ((kw_txn_shard(txn, key->slot) == shard) == is_on_shard && needs_memory_for(txn, key)) return true;
    }
    return false;
}

/*
 * The locks are replicated before the commit point. Otherwise, a failover could lose one, and another client could
 * change that key between the transaction's writes on the home shard and those on this shard.
 */
static void put_lock(const struct kw_txn *txn, struct kw_txn_step *step, bool has_token) {
    struct header header = new_header(txn, "lock");
    header.reserve_ms = txn->reserve_ms;
    header.has_copies = txn->attempt.copies_keys;
    header.is_repeated = txn->crash.is_suspect; /* its home may have changed since it has lost a node */
    if (locks_shard(txn, step->shard)) add_shard_keys(txn, step, &header, true);
    set_flag(&header, "needs_memory", header.key_count > 0 && needs_memory_on(txn, step->shard, true));
    set_flag(&header, "has_token", has_token);
    set_flag(&header, "watches", txn->options.client_watches);
    if (has_token) add_token(step, &header);
    put_header(step, &header, txn->program.resp);
    step->call.replicate = true;
}

static void plan_lock(struct kw_txn *txn) {
    for (size_t i = 0; i < txn->program.key_count; i++) {
        unsigned slot = txn->program.keys[i]->slot;
        if (locks_shard(txn, kw_txn_shard(txn, slot))) step_for(txn, slot);
    }
    const struct kw_txn_step *token_step = txn->attempt.has_token ? step_for(txn, KW_TXN_TOKEN_SLOT) : NULL;
    for (struct kw_txn_step *step = txn->unsent; step; step = step->next) put_lock(txn, step, step == token_step);
}

/* Transactions that lock nothing on their home shard would otherwise keep each other out, and never stop reserving. */
static bool reserves_home(const struct kw_txn *txn) {
    bool may_lock_home = txn->program.needs_hops && !txn->attempt.copies_keys;
    return may_lock_home || txn->wait.reserves_home;
}

static bool lists_home_slots(const struct kw_txn *txn) {
    if (txn->attempt.locks_home) return false; /* LOCK has listed them */
    return txn->attempt.distributed || txn->reserve_ms > 0;
}

/* The node applies its own maxmemory rule to a script outside MULTI, in whichever hop it first writes. */
static void set_memory_flags(const struct kw_txn *txn, struct header *header) {
    if (!txn->program.needs_memory) return;
    bool is_lone_script = kw_txn_program_is_lone_script(&txn->program);
    set_flag(header, "needs_memory", !is_lone_script || needs_memory_on(txn, kw_txn_shard(txn, txn->home_slot), false));
    set_flag(header, "limits_memory", is_lone_script);
}

static void put_begin_header(const struct kw_txn *txn, struct kw_txn_step *step) {
    const struct kw_txn_program *program = &txn->program;
    struct header header = command_header(txn, step, program->needs_hops ? "first" : "begin");
    if (reserves_home(txn)) header.reserve_ms = txn->reserve_ms;
    header.has_copies = txn->attempt.copies_keys && txn->attempt.distributed;
    add_shard_keys(txn, step, &header, lists_home_slots(txn));
    set_flag(&header, "distributed", txn->attempt.distributed);
    set_flag(&header, "merged", txn->options.is_merged && program->needs_hops);
    set_flag(&header, "tries_home", txn->tries_home);
    set_flag(&header, "writes", program->writes);
    set_memory_flags(txn, &header);
    set_flag(&header, "may_move", program->key_count == 0 && !txn->has_moved);
    set_flag(&header, "undoes", program->is_open && !txn->attempt.has_token);
    put_header(step, &header, program->resp);
}

/* Creating the record counts as the first heartbeat. No recovery starts before the deadline either. */
static void start_heartbeat(struct kw_txn *txn) {
    uint64_t deadline_us = txn->attempt.started_us + txn->deadline_ms * 1000ULL;
    txn->renew_us = txn->time.now_us + KW_TXN_RENEW_US;
    txn->crash.alone_until_us = MAX(txn->time.now_us + KW_TXN_HEARTBEAT_TIMEOUT_US, deadline_us);
}

/*
 * The record is replicated before any other shard writes. Otherwise, a failover could lose it along with the home
 * shard's writes, and leave only the other half of the transaction.
 */
static void plan_begin(struct kw_txn *txn) {
    const struct kw_txn_program *program = &txn->program;
    struct kw_txn_step *step = step_for(txn, txn->home_slot);
    bool may_write = kw_txn_program_may_write(program);
    put_begin_header(txn, step);
    if (program->needs_hops) {
        put_hop(txn, step, program->command_count);
    } else {
        put_batch(txn, step);
        put_remote_frames(txn, step);
        if (!may_write && !txn->attempt.distributed) make_read_only(step);
    }
    step->call.replicate = txn->attempt.distributed || (txn->options.durable && may_write);
    step->call.needs_mark = may_write && !txn->attempt.distributed && !txn->tries_home;
    start_heartbeat(txn);
    if (txn->options.client_watches && !txn->watches_consumed) {
        step->call.kind = KW_TXN_CALL_GUARDED_SCRIPT;
        txn->watches_consumed = true;
    }
}

/*
 * A merged script may only have read its copy, which leaves no command for that slot. The final release follows all
 * other steps, so the key would stay locked while another member's shard stalls. A step that may be repeated leaves
 * such slots out, because it must count its attempts in the same slot as a recovery, which does not know them.
 */
static void add_unwritten_slots(struct kw_txn *txn, struct kw_slot_set *pending) {
    if (!txn->options.is_merged || txn->program.deferred_count == 0 || txn->crash.is_possible || txn->retries > 0)
        return;
    for (size_t i = 0; i < txn->program.key_count; i++) {
        unsigned slot = txn->program.keys[i]->slot;
        if (slot == txn->home_slot || kw_slot_set_has(pending, slot) || !kw_slot_set_has(&txn->attempt.locked, slot))
            continue;
        kw_slot_set_add(pending, slot);
        add_slot(step_for(txn, slot), slot);
    }
}

static void plan_apply(struct kw_txn *txn) {
    struct kw_slot_set pending = {0};
    for (size_t i = 0; i < txn->program.command_count; i++) {
        unsigned slot = slot_of_command(txn, i);
        if (txn->replies[i].ran || kw_slot_set_has(&pending, slot)) continue;
        kw_slot_set_add(&pending, slot);
        add_slot(step_for(txn, slot), slot);
    }
    add_unwritten_slots(txn, &pending);
    for (struct kw_txn_step *step = txn->unsent; step; step = step->next) {
        struct header header = command_header(txn, step, "apply");
        choose_commands(txn, step);
        set_flag(&header, "recorded", kw_txn_first_reply(txn, step)->is_recorded);
        for (size_t i = 0; i < txn->program.key_count; i++) {
            const struct kw_txn_key *key = txn->program.keys[i];
            if (!kw_slot_set_has(&pending, key->slot) || kw_txn_shard(txn, key->slot) != step->shard) continue;
            kw_slot_set_remove(&pending, key->slot); /* a slot's locks are released together, so one key suffices */
            add_key(&header, key->name);
        }
        put_header(step, &header, txn->program.resp);
        put_batch(txn, step);
        step->call.replicate = true;
    }
}

static void plan_hop(struct kw_txn *txn) {
    struct kw_txn_step *step = step_for(txn, kw_txn_entry_slot(txn));
    struct header header = command_header(txn, step, "hop");
    size_t end = window_end(txn);
    if (!txn->hops.at_home) add_key(&header, kw_txn_entry_key(txn));
    /* For a long script, listing the slots in every hop would cost more than a separate release. */
    bool releases = !txn->hops.locked_on_demand && !uses_runner(txn);
    if (releases) add_locked_slots(txn, step);
    header.written_keys = txn->hops.written_keys;
    set_flag(&header, "distributed", true);
    set_flag(&header, "at_home", txn->hops.at_home);
    set_flag(&header, "has_written", txn->hops.has_written);
    set_flag(&header, "limits_memory", txn->program.needs_memory && kw_txn_program_is_lone_script(&txn->program));
    set_flag(&header, "has_more", end < txn->program.command_count);
    set_flag(&header, "releases", releases);
    set_flag(&header, "resumable", uses_runner(txn));
    set_flag(&header, "takes_lock", txn->hops.takes_lock);
    set_flag(&header, "recorded", kw_txn_first_reply(txn, step)->is_recorded);
    put_header(step, &header, txn->program.resp);
    put_hop(txn, step, end);
    step->call.replicate = true;
}

struct kw_txn_step *kw_txn_step_add(struct kw_txn *txn, const struct kw_txn_step_spec *spec) {
    struct kw_txn_step *step = new_step(txn, kw_slot_of_key(spec->keys[0].data, spec->keys[0].len));
    struct header header = new_header(txn, spec->name);
    if (txn->attempt.committed) header.written_keys = txn->hops.written_keys;
    for (size_t i = 0; i < KW_ARRAY_LEN(spec->keys) && spec->keys[i].data; i++) add_key(&header, spec->keys[i]);
    if (spec->missing) kw_str_resp_bulk(&header.missing, spec->missing->name.data, spec->missing->name.len);
    header.missing_count = spec->missing != NULL;
    put_header(step, &header, txn->program.resp);
    if (spec->is_read_only) make_read_only(step);
    step->call.replicate = !spec->is_read_only;
    step->next = txn->unsent;
    return txn->unsent = step;
}

/* A committed transaction has the highest priority, and holds a reservation while it waits. */
static void plan_acquire(struct kw_txn *txn) {
    struct kw_txn_step *step = step_for(txn, kw_txn_entry_slot(txn));
    struct header header = new_header(txn, "acquire");
    header.since_ms = 0;
    header.reserve_ms = txn->retries ? ACQUIRE_RESERVE_MS : 0;
    step->call.replicate = txn->recovering || txn->hops.was_lost;
    set_flag(&header, "leaves_tombstone", step->call.replicate);
    add_key(&header, kw_txn_entry_key(txn));
    add_slot(step, kw_txn_entry_slot(txn));
    put_header(step, &header, txn->program.resp);
    snprintf(txn->hops.nonce, sizeof(txn->hops.nonce), "%s.%llx", txn->options.name, (unsigned long long)txn->random);
    put_text(step, txn->hops.nonce);
}

static void put_renewal(const struct kw_txn *txn, struct kw_txn_step *step) {
    struct header header = new_header(txn, "renew");
    header.is_repeated = txn->crash.is_possible;
    put_header(step, &header, txn->program.resp);
    put_number(step, txn->hops.count);
    put_text(step, txn->wait.holder);
}

struct kw_txn_step *kw_txn_step_new_renewal(struct kw_txn *txn) {
    KW_ASSERT(!txn->renewal && (txn->attempt.committed || txn->phase == KW_PHASE_BEGINNING));
    struct kw_txn_step *step = new_step(txn, txn->home_slot);
    put_renewal(txn, step);
    return step;
}

static void plan_resolve(struct kw_txn *txn) {
    struct kw_txn_step *step = step_for(txn, txn->home_slot);
    struct header header = new_header(txn, "resolve");
    set_flag(&header, "take_over", txn->takes_over);
    step->call.inquiry = txn->attempt.mark;
    put_header(step, &header, txn->program.resp);
    step->call.replicate = true;
}

/* It waits for the replicas, because a primary that has been replaced would not have a recovery's tombstone. */
static void plan_verify(struct kw_txn *txn) {
    struct kw_txn_step *step = step_for(txn, txn->home_slot);
    struct header header = new_header(txn, "verify");
    put_header(step, &header, txn->program.resp);
    step->call.replicate = true;
}

static const char *release_name(enum kw_txn_phase phase) {
    switch (phase) {
    case KW_PHASE_PURGING: return "purge";
    case KW_PHASE_PARKING: return "park";
    default: return "release";
    }
}

void kw_txn_step_plan_release(struct kw_txn *txn) {
    bool home_first = txn->phase == KW_PHASE_RELEASING_HOME;
    if (txn->phase == KW_PHASE_PURGING) {
        add_slot(step_for(txn, txn->seen_slot), txn->seen_slot);
    } else {
        add_locked_slots(txn, home_first ? step_for(txn, txn->home_slot) : NULL);
    }
    for (struct kw_txn_step *step = txn->unsent; step; step = step->next) {
        struct header header = new_header(txn, release_name(txn->phase));
        if (txn->attempt.retry_after_release) header.reserve_ms = txn->reserve_ms; /* zero drops the reservations */
        set_flag(&header, "home_first", home_first);
        set_flag(&header, "releases", txn->summary.ran);
        set_flag(&header, "has_token", txn->attempt.has_token);
        set_flag(&header, "keeps_token", txn->phase == KW_PHASE_PARKING && kw_txn_state_may_need_token(txn));
        put_header(step, &header, txn->program.resp);
        step->call.replicate = home_first;
        if (kw_txn_segment_find_coroutine(txn, step->shard)) step->call.forgets = txn->options.runner;
    }
}

void kw_txn_step_plan_phase(struct kw_txn *txn) {
    KW_ASSERT(!txn->unsent && txn->outstanding == 0);
    switch (txn->phase) {
    case KW_PHASE_READING: plan_read(txn); break;
    case KW_PHASE_CHECKING_READS: step_for(txn, txn->home_slot)->call.kind = KW_TXN_CALL_VALIDATE_READS; break;
    case KW_PHASE_LOCKING: plan_lock(txn); break;
    case KW_PHASE_CHECKING_CLIENT:
        step_for(txn, txn->home_slot)->call.kind = KW_TXN_CALL_VALIDATE_CLIENT;
        txn->watches_consumed = true;
        break;
    case KW_PHASE_BEGINNING: plan_begin(txn); break;
    case KW_PHASE_RESOLVING: plan_resolve(txn); break;
    case KW_PHASE_APPLYING: plan_apply(txn); break;
    case KW_PHASE_HOPPING: plan_hop(txn); break;
    case KW_PHASE_ACQUIRING: plan_acquire(txn); break;
    case KW_PHASE_CONFIRMING: put_renewal(txn, step_for(txn, txn->home_slot)); break;
    case KW_PHASE_VERIFYING: plan_verify(txn); break;
    case KW_PHASE_RELEASING_HOME:
    case KW_PHASE_RELEASING:
    case KW_PHASE_PARKING:
    case KW_PHASE_PURGING: kw_txn_step_plan_release(txn); break;
    case KW_PHASE_DRAFTING:
    case KW_PHASE_COPYING: /* see copy.c */
    case KW_PHASE_STARTING:
    case KW_PHASE_FINISHED: break;
    }
}

/* ---- Requests without a coordinator */

struct kw_str kw_txn_step_node_request(const char *step, const char *id, const uint16_t *slots, size_t count) {
    struct kw_txn_step built = {.slots = {(char *)slots, count * sizeof(*slots), 0}};
    put_header(&built, &(struct header){.step = step, .id = id}, 2);
    return built.call.request;
}

void kw_txn_step_append_forwarded(struct kw_str *out, const struct kw_txn_forwarded *script) {
    struct kw_txn_step step = {0};
    struct header header = {.step = "forwarded", .id = script->name, .home_slot = (uint16_t)script->slot};
    set_flag(&header, "can_lock", script->can_lock);
    set_flag(&header, "limits_memory", script->needs_memory);
    set_flag(&header, "has_undeclared", true);
    set_flag(&header, "read_only", script->read_only);
    set_flag(&header, "confined", script->is_confined);
    set_flag(&header, "in_database_0", script->in_database_0);
    put_header(&step, &header, script->resp);
    put_number(&step, (unsigned long long)script->max_bytes);
    put_text(&step, database_prefixes());
    /* Only the node's script needs the frame and the text. The rest is as in put_hop(). */
    const char *const program[] = {"s", "1", "", "2", script->sha1, "", "0", "", "", "0"};
    for (size_t i = 0; i < KW_ARRAY_LEN(program); i++) put_text(&step, program[i]);
    kw_str_append_text(&step.call.request, kw_client_user_secret());
    kw_str_resp_bulk(out, step.call.request.data, step.call.request.len);
    kw_str_resp_text(out, script->read_only ? "KW.STEP_RO" : "KW.HOP");
    kw_str_deinit(&step.call.request);
}

struct kw_arg kw_txn_step_forwarded_name(struct kw_arg request) {
    struct kw_resp_reader reader = kw_resp_reader_over(request.data, request.len);
    (void)kw_resp_take_string(&reader);
    return kw_resp_take_string(&reader);
}
