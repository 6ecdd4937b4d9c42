/*
 * See coordinator.h. The coordinator moves through phases. steps.c creates a phase's steps from the state, each reply
 * updates the state, and the phase's end_*() function picks the next phase when all replies are in. A phase that has to
 * be repeated is simply planned again, with the current slot map.
 */
#include "cluster/txn/coordinator.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/slot.h"
#include "cluster/txn/coordinator_internal.h"

enum {
    MAX_FAILED_READS = 3,    /* before a read takes locks, if it can */
    MAX_WATCHED_KEYS = 1000, /* likewise, because WATCH takes quadratic time on Redis */
    MAX_ARGS_WITHOUT_MODULE = 7000,
    CONFLICTS_BEFORE_RESERVING = 2,
    MAX_RELEASE_RETRIES = 8, /* the sweeper releases what is left */
    MAX_WAIT_CHAIN = 32,
    WATCHED_DEADLINE_MS = 4000,
    MAX_DEADLINE_MS = 16000,
    MAX_BACKOFF_US = 4000,
    MAX_RETRY_DELAY_US = 20000,
    DEADLOCK_CHECK_US = 50 * 1000,
    RENEW_US = 100 * 1000,
    SILENCE_US = 400 * 1000,         /* without a heartbeat, before a recovery takes over */
    TOKEN_WAIT_US = 200 * 1000,      /* for an unavailable token, before the script runs without it */
    ABANDON_US = 5 * 1000 * 1000,    /* after the timeout, before the rest is left to a recovery */
    TOMBSTONE_US = 20 * 1000 * 1000, /* less than TOMBSTONE_MS in records.lua */
};

static const char no_module[] =
    "A node does not have the Keyway module. Run `keyway-cli doctor`, or give the keys a common hash tag.";
static const char may_evict[] = "A node is close to 'maxmemory' and could evict the locks. Add memory, choose a "
                                "volatile-* eviction policy, or give the keys a common hash tag.";

bool kw_txn_is_transient_error(const char *reply, size_t len) {
    static const char *const prefixes[] = {"-BUSY ",       "-LOADING ",  "-READONLY ", "-CLUSTERDOWN ",
                                           "-MASTERDOWN ", "-TRYAGAIN ", "-MOVED ",    "-ASK "};
    for (size_t i = 0; i < KW_ARRAY_LEN(prefixes); i++) {
        if (kw_txn_starts_with(reply, len, prefixes[i])) return true;
    }
    return false;
}

static void set_text(struct kw_str *str, const struct kw_arg *text) {
    kw_str_clear(str);
    kw_str_append(str, text->data, text->len);
}

/* xorshift64, for backoff and nonces. */
static uint64_t next_random(struct kw_txn *txn) {
    txn->random ^= txn->random << 13;
    txn->random ^= txn->random >> 7;
    return txn->random ^= txn->random << 17;
}

/* ---- Phases */

static void enter(struct kw_txn *txn, enum kw_txn_phase phase, uint64_t plan_us) {
    /* Each renewal publishes `waits_for`. A stale value could close a cycle that is not a deadlock. */
    bool may_wait = phase == KW_PHASE_ACQUIRING || phase == KW_PHASE_CONFIRMING || phase == KW_PHASE_INSPECTING;
    if (!may_wait) txn->waits_for[0] = '\0';
    txn->retries = phase == txn->phase ? txn->retries : 0;
    txn->phase = phase;
    txn->planned = false;
    txn->plan_us = plan_us;
    (void)next_random(txn);
}

static void advance(struct kw_txn *txn, enum kw_txn_phase phase) {
    enter(txn, phase, 0);
    txn->retries = 0;
}

/* Repeats the current phase after a delay, or leaves the transaction to a later recovery. */
static void repeat(struct kw_txn *txn, const struct kw_txn_time *time, uint64_t max_delay_us) {
    uint64_t delay_us = txn->retries < 8 ? 250ULL << txn->retries : max_delay_us;
    bool abandoned = time->now_us > txn->progress_us + txn->options.timeout_us + ABANDON_US;
    txn->retries++;
    enter(txn, abandoned ? KW_PHASE_FINISHED : txn->phase,
          time->now_us + (delay_us < max_delay_us ? delay_us : max_delay_us));
}

static void release(struct kw_txn *txn, bool home_first) {
    bool holds_record = txn->committed && kw_slot_set_has(&txn->locked, txn->home_slot);
    advance(txn, home_first && holds_record ? KW_PHASE_RELEASING_HOME : KW_PHASE_RELEASING);
}

/* ---- Attempts */

static bool spans_shards(const struct kw_txn *txn) {
    unsigned home = kw_txn_shard(txn, txn->home_slot);
    for (size_t i = 0; i < txn->program.key_count; i++) {
        if (kw_txn_shard(txn, txn->program.keys[i]->slot) != home) return true;
    }
    return false;
}

/* The home shard's keys are not locked before BEGIN, so their slots can migrate in the meantime. */
static bool has_unlocked_remote_key(const struct kw_txn *txn) {
    unsigned home = kw_txn_shard(txn, txn->home_slot);
    for (size_t i = 0; i < txn->program.key_count && !txn->tries_home; i++) {
        unsigned slot = txn->program.keys[i]->slot;
        if (kw_txn_shard(txn, slot) != home && !kw_slot_set_has(&txn->locked, slot)) return true;
    }
    return false;
}

static enum kw_txn_locking check_locking(const struct kw_txn *txn, const char **reason) {
    *reason = txn->lock_failure;
    return *reason ? KW_TXN_LOCKING_UNAVAILABLE : txn->options.cluster.locking(txn->options.cluster.ctx, reason);
}

/* The client's watches can be checked only once. Under locks, nothing can fail after that. */
static bool prefers_reading(const struct kw_txn *txn) {
    return txn->tries_reads && txn->failed_reads < MAX_FAILED_READS && txn->program.key_count <= MAX_WATCHED_KEYS &&
           !(txn->options.client_watches && txn->program.needs_hops);
}

static void reset_attempt(struct kw_txn *txn, const struct kw_txn_time *time) {
    txn->summary.attempts++;
    txn->attempt_us = time->now_us;
    txn->cursor = txn->segment_count = 0;
    txn->hop = 0;
    txn->at_home = true;
    txn->committed = txn->retry_after_release = txn->distributed = txn->locks_home = txn->has_token = false;
    txn->has_written = txn->locked_on_demand = txn->deadlocked = txn->hop_takes_lock = txn->hop_was_lost = false;
    txn->nonce[0] = '\0';
    kw_str_clear(&txn->segments);
    kw_str_clear(&txn->reply_bytes);
    memset(&txn->locked, 0, sizeof(txn->locked));
    memset(txn->replies, 0, txn->program.command_count * sizeof(*txn->replies));
    for (size_t i = 0; i < txn->program.key_count; i++) txn->program.keys[i]->watched = false;
}

/* Returns the first phase of an attempt without locks, or KW_PHASE_FINISHED after setting the reply. */
static enum kw_txn_phase choose_without_locks(struct kw_txn *txn, const struct kw_txn_time *time, const char *reason) {
    bool only_reads = !kw_txn_program_may_write(&txn->program);
    if (txn->program.max_argc > MAX_ARGS_WITHOUT_MODULE) {
        kw_txn_reply_error(txn, time,
                           "ERR A cross-slot transaction needs the module for a command with over 7,000 arguments. ",
                           reason);
        return KW_PHASE_FINISHED;
    }
    if (!txn->summary.distributed)
        return only_reads && txn->options.client_watches ? KW_PHASE_READING : KW_PHASE_BEGINNING;
    if (!txn->program.writes) return KW_PHASE_READING; /* it stops before any write */
    kw_txn_reply_error(txn, time, "CROSSSLOT Cannot write to keys on different shards. ", reason);
    return KW_PHASE_FINISHED;
}

static enum kw_txn_phase choose_with_locks(struct kw_txn *txn) {
    if (txn->tries_home) return KW_PHASE_BEGINNING;
    if (prefers_reading(txn))
        return txn->summary.distributed || txn->options.client_watches ? KW_PHASE_READING : KW_PHASE_BEGINNING;
    txn->tries_reads = false;
    txn->wants_token |= txn->options.client_watches && txn->program.has_undeclared;
    txn->has_token = txn->wants_token && !txn->token_failed;
    txn->locks_home = txn->options.client_watches;
    return KW_PHASE_LOCKING;
}

static void start_attempt(struct kw_txn *txn, const struct kw_txn_time *time) {
    const char *reason = "";
    enum kw_txn_locking locking = check_locking(txn, &reason);
    if (txn->watches_consumed) kw_txn_reply_watch_failed(txn, time);
    if (txn->reply.len || txn->replied) {
        advance(txn, KW_PHASE_FINISHED);
        return;
    }
    txn->summary.distributed = spans_shards(txn);
    if (locking == KW_TXN_LOCKING_UNKNOWN && txn->summary.distributed && !prefers_reading(txn)) {
        kw_str_clear(&txn->last_error);
        kw_str_resp_error(&txn->last_error, "CLUSTERDOWN %s", reason);
        repeat(txn, time, MAX_RETRY_DELAY_US);
        return;
    }
    reset_attempt(txn, time);
    txn->can_lock = locking == KW_TXN_LOCKING_AVAILABLE;
    txn->tries_home &= txn->can_lock && txn->summary.distributed;
    advance(txn, txn->can_lock ? choose_with_locks(txn) : choose_without_locks(txn, time, reason));
    snprintf(txn->id, sizeof(txn->id), "%lld-%u-%c-%s.%u", time->wall_ms + txn->skew_ms + txn->deadline_ms,
             txn->home_slot, txn->has_token ? 'T' : 'N', txn->options.name, txn->summary.attempts);
}

/* Gives up an attempt that has changed nothing, and starts another one after releasing its locks. */
static void retry(struct kw_txn *txn) {
    txn->retry_after_release = true;
    release(txn, true);
}

static void note_conflict(struct kw_txn *txn, const struct kw_txn_time *time) {
    kw_str_clear(&txn->last_error);
    if (++txn->conflicts < CONFLICTS_BEFORE_RESERVING) return;
    txn->reserve_ms = (unsigned)(2 * (time->now_us - txn->attempt_us) + 2ULL * MAX_BACKOFF_US) / 1000;
}

/* Handles a step before the commit point that has not run. */
static void abort_attempt(struct kw_txn *txn, const struct kw_txn_time *time) {
    switch (txn->status) {
    case KW_STATUS_CONFLICT:
    case KW_STATUS_RESERVED: note_conflict(txn, time); break;
    case KW_STATUS_LATE: txn->deadline_ms *= txn->deadline_ms < MAX_DEADLINE_MS ? 2 : 1; break;
    case KW_STATUS_NOMODULE: txn->lock_failure = no_module; break;
    case KW_STATUS_EVICTING: txn->lock_failure = may_evict; break;
    case KW_STATUS_CHANGED: kw_txn_reply_watch_failed(txn, time); break;
    case KW_STATUS_ERROR: kw_txn_reply_node_error(txn, time); break;
    default: break;
    }
    retry(txn);
}

/* Backs off with jitter, so that conflicting transactions do not collide again. */
static void schedule_attempt(struct kw_txn *txn, const struct kw_txn_time *time) {
    unsigned failures = txn->summary.attempts;
    uint64_t limit_us = failures < 5 ? 125ULL << failures : txn->conflicts ? MAX_BACKOFF_US : MAX_RETRY_DELAY_US;
    enter(txn, KW_PHASE_STARTING, time->now_us + next_random(txn) % limit_us);
}

/* ---- Replies of steps */

static enum kw_txn_status parse_status(const struct kw_arg *word) {
    static const char *const names[] = {
        [KW_STATUS_OK] = "OK",
        [KW_STATUS_COMMITTED] = "COMMITTED",
        [KW_STATUS_ABORTED] = "ABORTED",
        [KW_STATUS_GONE] = "GONE",
        [KW_STATUS_RESTART] = "RESTART",
        [KW_STATUS_WRITE] = "WRITE",
        [KW_STATUS_CONFLICT] = "CONFLICT",
        [KW_STATUS_RESERVED] = "RESERVED",
        [KW_STATUS_PAUSED] = "PAUSED",
        [KW_STATUS_LATE] = "LATE",
        [KW_STATUS_MOVED] = "MOVED",
        [KW_STATUS_NOMODULE] = "NOMODULE",
        [KW_STATUS_EVICTING] = "EVICTING",
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (names[i] && kw_arg_is(word, names[i])) return (enum kw_txn_status)i;
    }
    return KW_STATUS_ERROR;
}

/* Stores one command's reply, in the form that lua/scripts/txn/frames.lua describes. */
static void take_command_reply(struct kw_txn *txn, size_t index, struct kw_resp_reader *reader) {
    struct kw_arg bytes = {"", 0};
    size_t offset = txn->reply_bytes.len;
    if (kw_resp_peek(reader) == '$') {
        bytes = kw_resp_take_string(reader);
    } else if (kw_resp_peek(reader) != '*') {
        (void)kw_resp_take_raw(reader);
    } else if (kw_resp_take_array(reader) > 0) {
        bytes = kw_resp_take_raw(reader);
    } else {
        kw_str_resp_null(&txn->reply_bytes, txn->program.resp);
    }
    kw_str_append(&txn->reply_bytes, bytes.data, bytes.len);
    txn->replies[index] = (struct kw_txn_reply){offset, txn->reply_bytes.len - offset, true};
}

static void mark_step_slots(struct kw_txn *txn, const struct kw_txn_step *step, bool locked) {
    for (size_t i = 0; i < step->slots.len / sizeof(uint16_t); i++) {
        (locked ? kw_slot_set_add : kw_slot_set_remove)(&txn->locked, ((const uint16_t *)step->slots.data)[i]);
    }
}

static void take_batch_replies(struct kw_txn *txn, const struct kw_txn_step *step, struct kw_resp_reader *reader) {
    size_t count = step->commands.len / sizeof(size_t);
    reader->failed |= kw_resp_take_array(reader) != count;
    for (size_t i = 0; i < count && !reader->failed; i++) {
        take_command_reply(txn, ((const size_t *)step->commands.data)[i], reader);
    }
}

static void take_slot_list(struct kw_txn *txn, struct kw_resp_reader *reader, bool locked) {
    struct kw_arg list = kw_resp_take_string(reader);
    for (size_t at = 0; at + KW_TXN_SLOT_LEN <= list.len; at += KW_TXN_SLOT_LEN) {
        unsigned slot = kw_slot_of_key(list.data + at, KW_TXN_SLOT_LEN);
        (locked ? kw_slot_set_add : kw_slot_set_remove)(&txn->locked, slot);
        txn->committed |= locked;
    }
}

/* The first hop has made no call. Starting at the key that it wants would have saved it. */
static void note_better_home(struct kw_txn *txn, const struct kw_arg *wanted) {
    const struct kw_txn_key *key = kw_txn_program_find_key(&txn->program, wanted);
    for (size_t i = 0; key && key->declared && i < txn->program.key_count; i++) {
        if (txn->program.keys[i] == key) txn->summary.better_home = i;
    }
}

/* Reads the fields of hop_result() in lua/scripts/txn/results.lua. */
static void take_hop_result(struct kw_txn *txn, struct kw_resp_reader *reader) {
    enum { WROTE = 1, HOLDS_WANTED_KEY = 2, USED_FULL_RUNTIME = 4 };
    long long flags = kw_resp_take_integer(reader);
    txn->has_written = flags & WROTE;
    txn->acquired = flags & HOLDS_WANTED_KEY;
    txn->skips_fast_path = flags & USED_FULL_RUNTIME;
    size_t finished = kw_resp_take_array(reader);
    reader->failed |= finished > txn->program.command_count - txn->cursor;
    for (size_t i = 0; i < finished && !reader->failed; i++) take_command_reply(txn, txn->cursor++, reader);
    if (finished > 0) {
        kw_str_clear(&txn->segments);
        txn->segment_count = 0;
    }
    take_slot_list(txn, reader, true);
    take_slot_list(txn, reader, false);
    struct kw_arg segment = kw_resp_take_string(reader);
    if (segment.len > 0) {
        kw_str_resp_bulk(&txn->segments, segment.data, segment.len);
        txn->segment_count++;
    }
    txn->at_home = kw_resp_peek(reader) != '$';
    for (size_t i = 0; kw_resp_peek(reader) == '$'; i++) {
        struct kw_arg key = kw_resp_take_string(reader);
        if (i == 0) set_text(&txn->entry_key, &key);
        if (i == 0 && txn->hop == 0 && txn->cursor == 0 && segment.len == 0) note_better_home(txn, &key);
        if (txn->phase == KW_PHASE_READING) (void)kw_txn_program_add_key(&txn->program, &key);
    }
    txn->hop++;
    txn->nonce[0] = '\0';
    txn->deadlocked = txn->hop_takes_lock = txn->hop_was_lost = false;
}

static void take_id(char id[KW_TXN_ID_SIZE], const struct kw_arg *text) {
    snprintf(id, KW_TXN_ID_SIZE, "%.*s", (int)text->len, text->data);
}

static void take_success(struct kw_txn *txn, const struct kw_txn_step *step, struct kw_resp_reader *reader) {
    struct kw_arg text;
    switch (txn->phase) {
    case KW_PHASE_LOCKING: mark_step_slots(txn, step, true); break;
    case KW_PHASE_READING:
    case KW_PHASE_BEGINNING:
    case KW_PHASE_HOPPING:
        if (txn->program.needs_hops) {
            take_hop_result(txn, reader);
        } else {
            take_batch_replies(txn, step, reader);
        }
        break;
    case KW_PHASE_APPLYING:
        take_batch_replies(txn, step, reader);
        mark_step_slots(txn, step, false);
        break;
    case KW_PHASE_ACQUIRING:
        text = kw_resp_take_string(reader);
        take_id(txn->nonce, &text);
        mark_step_slots(txn, step, true);
        break;
    case KW_PHASE_CONFIRMING: txn->at_home = kw_resp_take_integer(reader) != 0; break;
    case KW_PHASE_INSPECTING:
        text = kw_resp_take_string(reader);
        take_id(txn->inspected, &text);
        break;
    default: mark_step_slots(txn, step, false);
    }
}

static void take_restart(struct kw_txn *txn, struct kw_resp_reader *reader) {
    struct kw_arg name = kw_resp_take_string(reader);
    bool touched_keys = kw_resp_take_integer(reader) > 0, had_keys = txn->program.key_count > 0;
    struct kw_arg module = kw_resp_take_string(reader);
    unsigned slot = kw_txn_program_add_key(&txn->program, &name)->slot;
    if (!had_keys && !touched_keys) {
        txn->home_slot = (uint16_t)slot;
        txn->has_moved = true;
        return;
    }
    if (txn->can_lock && !kw_arg_is(&module, "OK"))
        txn->lock_failure = parse_status(&module) == KW_STATUS_EVICTING ? may_evict : no_module;
    txn->wants_token = true;
    txn->summary.used_remote |= kw_txn_shard(txn, slot) != kw_txn_shard(txn, txn->home_slot);
}

/* Returns false if the record is not one that this proxy can run. */
static bool take_record(struct kw_txn *txn, struct kw_resp_reader *reader) {
    if (!kw_txn_program_load(&txn->program, reader)) return false;
    txn->replies = kw_realloc(txn->replies, (txn->program.command_count + 1) * sizeof(*txn->replies));
    memset(txn->replies, 0, txn->program.command_count * sizeof(*txn->replies));
    return true;
}

static enum kw_txn_status take_error(struct kw_txn *txn, const struct kw_arg *reply) {
    /* After the commit point, only a failure inside the step's own script can have left partial work. */
    bool is_final = memmem(reply->data, reply->len, "script: ", 8) != NULL ||
                    (!txn->committed && !kw_txn_is_transient_error(reply->data, reply->len));
    set_text(is_final ? &txn->detail : &txn->last_error, reply);
    return is_final ? KW_STATUS_ERROR : KW_STATUS_MOVED;
}

static enum kw_txn_status take_reply(struct kw_txn *txn, const struct kw_txn_step *step, const struct kw_arg *reply,
                                     const struct kw_txn_time *time) {
    static const char malformed[] = "-ERR A node returned an unexpected reply to a step of the transaction.\r\n";
    struct kw_resp_reader reader = kw_resp_reader_over(reply->data, reply->len);
    if (kw_resp_peek(&reader) == '-') return take_error(txn, reply);
    if (kw_resp_peek(&reader) == '_' || kw_txn_starts_with(reply->data, reply->len, "*-1")) return KW_STATUS_CHANGED;
    (void)kw_resp_take_array(&reader);
    struct kw_arg word = kw_resp_take_string(&reader);
    enum kw_txn_status status = parse_status(&word);
    if (status == KW_STATUS_OK) {
        take_success(txn, step, &reader);
    } else if (status == KW_STATUS_CONFLICT) {
        word = kw_resp_take_string(&reader);
        take_id(txn->waits_for, &word);
    } else if (status == KW_STATUS_LATE) {
        txn->skew_ms = kw_resp_take_integer(&reader) - time->wall_ms;
    } else if (status == KW_STATUS_RESTART && !txn->tries_home) {
        take_restart(txn, &reader);
    } else if (status == KW_STATUS_COMMITTED) {
        long long heartbeat = kw_resp_take_integer(&reader);
        if (txn->recovering && txn->heartbeat >= 0 && heartbeat != txn->heartbeat && !txn->takes_over) {
            status = KW_STATUS_CONFLICT; /* its coordinator is alive */
        } else if (txn->takes_over && !take_record(txn, &reader)) {
            reader.failed = true;
        }
        txn->heartbeat = heartbeat;
    }
    if (status != KW_STATUS_ERROR && !reader.failed) return status;
    set_text(&txn->detail, &(struct kw_arg){malformed, strlen(malformed)});
    return KW_STATUS_ERROR;
}

static void take_loss(struct kw_txn *txn, const struct kw_txn_step *step) {
    if (txn->phase == KW_PHASE_LOCKING || txn->phase == KW_PHASE_ACQUIRING) mark_step_slots(txn, step, true);
    /* If the batch turns out to have committed, these commands have run. */
    for (size_t i = 0; i < step->commands.len / sizeof(size_t) && txn->phase == KW_PHASE_BEGINNING; i++) {
        txn->replies[((const size_t *)step->commands.data)[i]].ran = true;
    }
}

/* ---- Ends of phases */

/* The transaction cannot continue after its commit point. Holding its locks forever would be worse than ending it. */
static void end_with_error(struct kw_txn *txn, const struct kw_txn_time *time) {
    kw_txn_reply_node_error(txn, time);
    if (txn->has_written || !txn->program.needs_hops) txn->summary.fault = txn->detail.data + 1;
    release(txn, true);
}

/* Handles the statuses that all phases after the commit point share. Returns true if the phase has succeeded. */
static bool succeeded(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (txn->status == KW_STATUS_OK) return true;
    if (txn->status == KW_STATUS_GONE) {
        kw_txn_reply_lost(txn, time);
        release(txn, true);
    } else if (txn->status == KW_STATUS_ERROR) {
        end_with_error(txn, time);
    } else {
        repeat(txn, time, MAX_RETRY_DELAY_US);
    }
    return false;
}

/* Returns true, and sets the reply, if the script that has just been suspended must not continue. */
static bool stops_script(struct kw_txn *txn, const struct kw_txn_time *time) {
    static const char too_long[] = "The script switched between shards more often than 'cross-slot-max-hops' allows";
    if (txn->killed && !txn->has_written) {
        kw_txn_reply_error(txn, time, "ERR ", "Script killed by user with SCRIPT KILL...");
        return true;
    }
    bool is_script = txn->program.commands[txn->cursor].kind == KW_TXN_SCRIPT;
    if (!is_script || txn->options.max_hops == 0 || txn->segment_count <= txn->options.max_hops) return false;
    kw_txn_reply_error(txn, time, "ERR ", too_long);
    if (txn->has_written) txn->summary.fault = too_long;
    return true;
}

static void end_reading(struct kw_txn *txn, const struct kw_txn_time *time) {
    const char *reason = "";
    if (txn->status == KW_STATUS_OK) {
        bool more = txn->program.needs_hops && txn->cursor < txn->program.command_count;
        bool stops = more && (txn->replied || stops_script(txn, time));
        advance(txn, stops ? KW_PHASE_FINISHED : more ? KW_PHASE_READING : KW_PHASE_CHECKING_READS);
        return;
    }
    if (txn->status == KW_STATUS_WRITE) {
        txn->tries_reads = false;
        if (check_locking(txn, &reason) == KW_TXN_LOCKING_UNAVAILABLE)
            kw_txn_reply_error(txn, time, "CROSSSLOT Cannot write to keys on different shards. ", reason);
    }
    txn->failed_reads += txn->status == KW_STATUS_CONFLICT;
    abort_attempt(txn, time);
}

static void end_checking_reads(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (txn->status != KW_STATUS_OK) {
        txn->failed_reads++;
        note_conflict(txn, time);
        retry(txn);
    } else if (txn->options.client_watches) {
        advance(txn, KW_PHASE_CHECKING_CLIENT);
    } else {
        kw_txn_reply_results(txn, time);
        advance(txn, KW_PHASE_FINISHED);
    }
}

static bool holds_locks(const struct kw_txn *txn) {
    static const struct kw_slot_set none;
    return memcmp(&txn->locked, &none, sizeof(none)) != 0;
}

static void end_locking(struct kw_txn *txn, const struct kw_txn_time *time) {
    bool contended = txn->status == KW_STATUS_CONFLICT || txn->status == KW_STATUS_RESERVED;
    bool refused = txn->status >= KW_STATUS_NOMODULE;
    if (txn->status == KW_STATUS_OK && !txn->replied) {
        txn->distributed = holds_locks(txn);
        advance(txn, txn->options.client_watches ? KW_PHASE_CHECKING_CLIENT : KW_PHASE_BEGINNING);
    } else if (txn->has_token && !contended && (refused || time->now_us - txn->progress_us > TOKEN_WAIT_US)) {
        txn->token_failed = true; /* the problem may be only with the token's shard */
        retry(txn);
    } else {
        abort_attempt(txn, time);
    }
}

static void end_checking_client(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (txn->status != KW_STATUS_OK || txn->replied) {
        abort_attempt(txn, time);
    } else if (txn->locks_home) {
        advance(txn, KW_PHASE_BEGINNING);
    } else {
        kw_txn_reply_results(txn, time);
        advance(txn, KW_PHASE_FINISHED);
    }
}

/*
 * A hop that locks its own key must not arrive after the transaction has finished. So only the original coordinator
 * sends one, and never repeats one that was lost. A retry or a recovery first leaves a tombstone in the key's slot.
 */
static bool may_lock_in_hop(const struct kw_txn *txn, const struct kw_txn_time *time) {
    return !txn->recovering && time->now_us - txn->attempt_us < txn->deadline_ms * 1000ULL;
}

/* Chooses what follows a hop. All coordinators of a transaction must start the next hop at the same key. */
static void continue_hops(struct kw_txn *txn, const struct kw_txn_time *time) {
    txn->progress_us = time->now_us;
    if (txn->cursor == txn->program.command_count) {
        kw_txn_reply_results(txn, time);
        release(txn, txn->locked_on_demand);
        return;
    }
    if (stops_script(txn, time)) {
        release(txn, true);
        return;
    }
    const struct kw_txn_key *key =
        txn->at_home
            ? NULL
            : kw_txn_program_find_key(&txn->program, &(struct kw_arg){txn->entry_key.data, txn->entry_key.len});
    bool is_locked = txn->at_home || txn->acquired || (key && key->declared);
    txn->locked_on_demand |= !is_locked;
    txn->summary.used_remote |= !is_locked && !(key && txn->has_moved);
    txn->summary.distributed = true;
    txn->blocked_us = time->now_us;
    txn->hop_takes_lock = !is_locked && may_lock_in_hop(txn, time);
    if (txn->hop_takes_lock) kw_slot_set_add(&txn->locked, kw_slot_of_key(txn->entry_key.data, txn->entry_key.len));
    advance(txn, is_locked || txn->hop_takes_lock ? KW_PHASE_HOPPING : KW_PHASE_ACQUIRING);
}

/* Continues from the transaction record alone, without the reply to BEGIN. */
static void continue_from_record(struct kw_txn *txn, const struct kw_txn_time *time) {
    txn->committed = txn->can_lock = txn->at_home = true;
    txn->progress_us = time->now_us;
    txn->cursor = txn->segment_count = 0;
    txn->hop = 0;
    kw_str_clear(&txn->segments);
    kw_slot_set_add(&txn->locked, txn->home_slot);
    if (txn->has_token) kw_slot_set_add(&txn->locked, kw_slot_of_key(KW_TXN_TOKEN, strlen(KW_TXN_TOKEN)));
    for (size_t i = 0; i < txn->program.key_count && txn->recovering; i++) {
        kw_slot_set_add(&txn->locked, txn->program.keys[i]->slot);
    }
    advance(txn, txn->program.needs_hops ? KW_PHASE_HOPPING : KW_PHASE_APPLYING);
}

static void end_beginning(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (txn->tries_home && txn->status != KW_STATUS_OK) {
        txn->tries_home = txn->status != KW_STATUS_RESTART && txn->status != KW_STATUS_WRITE;
        abort_attempt(txn, time); /* even a lost step has changed nothing */
    } else if (txn->status == KW_STATUS_LOST && !txn->distributed && !(txn->can_lock && txn->program.needs_hops)) {
        kw_txn_reply_unless_repeatable(txn, time);
        retry(txn);
    } else if (txn->status == KW_STATUS_LOST) {
        advance(txn, KW_PHASE_RESOLVING);
    } else if (txn->status != KW_STATUS_OK) {
        abort_attempt(txn, time);
    } else if (!txn->program.needs_hops) {
        txn->committed = txn->distributed;
        txn->progress_us = time->now_us;
        if (txn->committed) kw_slot_set_add(&txn->locked, txn->home_slot);
        advance(txn, KW_PHASE_APPLYING);
    } else if (txn->committed && !txn->distributed && !txn->has_token) {
        continue_from_record(txn, time); /* BEGIN was not expected to commit, so it has not been replicated */
    } else {
        continue_hops(txn, time);
    }
}

static void end_recovery_resolving(struct kw_txn *txn, const struct kw_txn_time *time, bool first_look) {
    if (txn->status == KW_STATUS_ABORTED || txn->status == KW_STATUS_GONE) {
        advance(txn, KW_PHASE_PURGING);
    } else if (txn->status != KW_STATUS_COMMITTED) {
        if (txn->status == KW_STATUS_ERROR) txn->summary.fault = txn->detail.data + 1;
        advance(txn, KW_PHASE_FINISHED); /* the sweeper tries again */
    } else if (txn->takes_over) {
        txn->summary.recovered = true;
        continue_from_record(txn, time);
    } else {
        txn->takes_over = !first_look;
        txn->retries++;
        enter(txn, KW_PHASE_RESOLVING, first_look ? time->now_us + SILENCE_US : 0);
    }
}

static void end_resolving(struct kw_txn *txn, const struct kw_txn_time *time) {
    /* Without other shards' locks, BEGIN can finish without leaving a record. */
    bool never_ran = txn->distributed && time->now_us - txn->attempt_us < TOMBSTONE_US;
    if (txn->recovering) {
        end_recovery_resolving(txn, time, txn->retries == 0);
    } else if (txn->status == KW_STATUS_COMMITTED) {
        continue_from_record(txn, time);
    } else if (txn->status == KW_STATUS_GONE) {
        kw_txn_reply_lost(txn, time);
        release(txn, false);
    } else if (txn->status == KW_STATUS_ABORTED) {
        if (!never_ran) kw_txn_reply_unless_repeatable(txn, time);
        retry(txn);
    } else {
        repeat(txn, time, MAX_RETRY_DELAY_US);
    }
}

/* A tentative lock is not replicated, so a failover can lose it. Its confirmation tells that from a finished
 * transaction. */
static void end_hopping(struct kw_txn *txn, const struct kw_txn_time *time) {
    bool is_lost = txn->status == KW_STATUS_LOST && txn->hop_takes_lock;
    if (is_lost || (txn->status == KW_STATUS_GONE && txn->locked_on_demand && !txn->at_home)) {
        txn->hop_was_lost |= is_lost;
        txn->hop_takes_lock = false;
        advance(txn, KW_PHASE_ACQUIRING);
    } else if (succeeded(txn, time)) {
        continue_hops(txn, time);
    }
}

static void end_acquiring(struct kw_txn *txn, const struct kw_txn_time *time) {
    txn->acquired = txn->status == KW_STATUS_OK;
    if (txn->acquired) txn->waits_for[0] = '\0';
    if (txn->status == KW_STATUS_CONFLICT && time->now_us - txn->blocked_us > DEADLOCK_CHECK_US) {
        txn->blocked_us = time->now_us;
        advance(txn, KW_PHASE_CONFIRMING);
    } else if (txn->status == KW_STATUS_CONFLICT) {
        repeat(txn, time, MAX_BACKOFF_US);
    } else if (succeeded(txn, time)) {
        advance(txn, txn->nonce[0] ? KW_PHASE_CONFIRMING : KW_PHASE_HOPPING);
    }
}

static void end_confirming(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (!succeeded(txn, time)) return;
    if (txn->acquired || txn->at_home) {
        advance(txn, KW_PHASE_HOPPING);
        return;
    }
    memcpy(txn->inspected, txn->waits_for, sizeof(txn->inspected));
    txn->chain_length = 0;
    txn->is_victim = !txn->has_token;
    advance(txn, KW_PHASE_INSPECTING);
}

/* A victim that has not written starts over. Otherwise, the call that it is waiting to make fails. */
static void break_deadlock(struct kw_txn *txn) {
    txn->wants_token = true;
    if (!txn->has_written) {
        retry(txn);
        return;
    }
    txn->deadlocked = txn->at_home = true;
    txn->renew_us = 0; /* withdraws the wait from the record now */
    advance(txn, KW_PHASE_HOPPING);
}

/* Follows the chain of waiting transactions. In a cycle, the youngest one without the token is the victim. */
static void end_inspecting(struct kw_txn *txn, bool had_step) {
    long long deadline_ms;
    uint16_t home_slot;
    bool has_token = false;
    if (txn->chain_length++ == 0 && kw_txn_parse_id(txn->waits_for, &deadline_ms, &home_slot, &has_token))
        txn->is_victim &= has_token || strcmp(txn->waits_for, txn->id) < 0;
    if (!had_step || txn->status != KW_STATUS_OK || txn->chain_length > MAX_WAIT_CHAIN ||
        !kw_txn_parse_id(txn->inspected, &deadline_ms, &home_slot, &has_token)) {
        advance(txn, KW_PHASE_ACQUIRING);
    } else if (strcmp(txn->inspected, txn->id) != 0) {
        txn->is_victim &= has_token || strcmp(txn->inspected, txn->id) < 0;
        advance(txn, KW_PHASE_INSPECTING);
    } else if (txn->is_victim) {
        break_deadlock(txn);
    } else {
        advance(txn, KW_PHASE_ACQUIRING);
    }
}

static void end_releasing(struct kw_txn *txn, const struct kw_txn_time *time) {
    bool is_home = txn->phase == KW_PHASE_RELEASING_HOME;
    bool done = txn->status == KW_STATUS_OK || (is_home && !kw_slot_set_has(&txn->locked, txn->home_slot));
    if (!done) txn->reply_us = 0;
    if (!done && (is_home || txn->retries < MAX_RELEASE_RETRIES)) {
        repeat(txn, time, MAX_RETRY_DELAY_US);
    } else if (is_home) {
        advance(txn, KW_PHASE_RELEASING);
    } else if (txn->retry_after_release && !txn->recovering) {
        txn->committed = false;
        schedule_attempt(txn, time);
    } else {
        advance(txn, KW_PHASE_FINISHED);
    }
}

static void end_phase(struct kw_txn *txn, const struct kw_txn_time *time, bool had_step) {
    switch (txn->phase) {
    case KW_PHASE_STARTING: start_attempt(txn, time); break;
    case KW_PHASE_READING: end_reading(txn, time); break;
    case KW_PHASE_CHECKING_READS: end_checking_reads(txn, time); break;
    case KW_PHASE_LOCKING: end_locking(txn, time); break;
    case KW_PHASE_CHECKING_CLIENT: end_checking_client(txn, time); break;
    case KW_PHASE_BEGINNING: end_beginning(txn, time); break;
    case KW_PHASE_RESOLVING: end_resolving(txn, time); break;
    case KW_PHASE_APPLYING:
        if (!succeeded(txn, time)) break;
        kw_txn_reply_results(txn, time);
        release(txn, false);
        break;
    case KW_PHASE_HOPPING: end_hopping(txn, time); break;
    case KW_PHASE_ACQUIRING: end_acquiring(txn, time); break;
    case KW_PHASE_CONFIRMING: end_confirming(txn, time); break;
    case KW_PHASE_INSPECTING: end_inspecting(txn, had_step); break;
    case KW_PHASE_RELEASING_HOME:
    case KW_PHASE_RELEASING: end_releasing(txn, time); break;
    case KW_PHASE_PURGING:
    case KW_PHASE_FINISHED: advance(txn, KW_PHASE_FINISHED); break;
    }
}

/* ---- Interface */

static struct kw_txn *create(struct kw_txn_program *program, const struct kw_txn_options *options,
                             const struct kw_txn_time *time) {
    struct kw_txn *txn = kw_calloc(1, sizeof(*txn));
    txn->program = *program;
    *program = (struct kw_txn_program){0};
    txn->options = *options;
    txn->since_ms = time->wall_ms;
    txn->attempt_us = txn->progress_us = time->now_us;
    txn->renew_us = time->now_us + RENEW_US;
    txn->deadline_ms = KW_TXN_DEADLINE_MS;
    txn->heartbeat = -1;
    txn->summary.better_home = SIZE_MAX;
    txn->replies = kw_calloc(txn->program.command_count + 1, sizeof(*txn->replies));
    txn->random = time->now_us | 1;
    for (const char *at = options->name; *at; at++) txn->random = (txn->random * 31 + (unsigned char)*at) | 1;
    return txn;
}

struct kw_txn *kw_txn_new(struct kw_txn_program *program, const struct kw_txn_options *options,
                          const struct kw_txn_time *time) {
    struct kw_txn *txn = create(program, options, time);
    program = &txn->program;
    txn->home_slot = program->key_count ? program->keys[program->home_key]->slot : options->default_slot;
    txn->tries_reads = !program->writes && (!program->script_writes || options->expects_reads);
    txn->tries_home = options->expects_home && program->needs_hops && !options->client_watches;
    txn->wants_token = options->takes_token;
    /* The watches can be checked only once, so an attempt that is late makes EXEC return a null. */
    if (options->client_watches) txn->deadline_ms = WATCHED_DEADLINE_MS;
    return txn;
}

bool kw_txn_is_id(const struct kw_arg *id) {
    char text[KW_TXN_ID_SIZE];
    long long deadline_ms;
    uint16_t home_slot;
    bool has_token;
    take_id(text, id);
    return id->len < sizeof(text) && kw_txn_parse_id(text, &deadline_ms, &home_slot, &has_token);
}

static struct kw_txn *create_for_id(const struct kw_arg *id, struct kw_txn_program *program,
                                    const struct kw_txn_options *options, const struct kw_txn_time *time,
                                    long long *deadline_ms) {
    char text[KW_TXN_ID_SIZE];
    uint16_t home_slot;
    bool has_token;
    take_id(text, id);
    if (id->len >= sizeof(text) || !kw_txn_parse_id(text, deadline_ms, &home_slot, &has_token)) return NULL;
    struct kw_txn *txn = create(program, options, time);
    memcpy(txn->id, text, sizeof(text));
    txn->home_slot = home_slot;
    txn->has_token = has_token;
    return txn;
}

struct kw_txn *kw_txn_resume(const struct kw_arg *id, struct kw_txn_program *program,
                             const struct kw_txn_options *options, const struct kw_txn_time *time) {
    long long deadline_ms;
    struct kw_txn *txn = create_for_id(id, program, options, time, &deadline_ms);
    if (!txn) return NULL;
    txn->summary.attempts = 1;
    continue_from_record(txn, time);
    return txn;
}

struct kw_txn *kw_txn_recover(const struct kw_arg *id, unsigned slot, const struct kw_txn_options *options,
                              const struct kw_txn_time *time) {
    long long deadline_ms;
    struct kw_txn *txn = create_for_id(id, &(struct kw_txn_program){.resp = 2}, options, time, &deadline_ms);
    if (!txn) return NULL;
    /* A deadline far in the future comes from a clock that is wrong. An early recovery is safe. */
    if (deadline_ms >= time->wall_ms && deadline_ms <= time->wall_ms + MAX_DEADLINE_MS) {
        kw_txn_free(txn);
        return NULL;
    }
    txn->recovering = txn->replied = true;
    txn->seen_slot = (uint16_t)slot;
    advance(txn, KW_PHASE_RESOLVING);
    return txn;
}

void kw_txn_free(struct kw_txn *txn) {
    while (txn->unsent) {
        struct kw_txn_step *step = txn->unsent;
        txn->unsent = step->next;
        kw_txn_step_free(step);
    }
    kw_txn_program_deinit(&txn->program);
    kw_str_deinit(&txn->detail);
    kw_str_deinit(&txn->last_error);
    kw_str_deinit(&txn->reply_bytes);
    kw_str_deinit(&txn->segments);
    kw_str_deinit(&txn->entry_key);
    kw_str_deinit(&txn->reply);
    kw_free(txn->replies);
    kw_free(txn);
}

static bool needs_heartbeat(const struct kw_txn *txn) {
    return txn->committed && txn->phase < KW_PHASE_RELEASING_HOME && !txn->renewal;
}

static uint64_t timeout_us(const struct kw_txn *txn) {
    return txn->replied || txn->reply.len ? UINT64_MAX : txn->progress_us + txn->options.timeout_us;
}

struct kw_txn_call *kw_txn_next_call(struct kw_txn *txn, const struct kw_txn_time *time) {
    if (txn->abandoned || time->now_us >= timeout_us(txn)) kw_txn_reply_timeout(txn, time);
    if (txn->abandoned) {
        if (txn->outstanding == 0) advance(txn, KW_PHASE_FINISHED);
        return NULL;
    }
    while (!txn->planned && txn->phase != KW_PHASE_FINISHED && time->now_us >= txn->plan_us) {
        bool timed_out = txn->reply.len || txn->replied;
        if (txn->phase == KW_PHASE_BEGINNING && (timed_out || has_unlocked_remote_key(txn))) retry(txn);
        txn->planned = true;
        txn->status = KW_STATUS_OK;
        kw_txn_plan_steps(txn, time);
        if (!txn->unsent) end_phase(txn, time, false);
    }
    struct kw_txn_step *step = txn->unsent;
    if (step) {
        txn->unsent = step->next;
        txn->outstanding++;
    } else if (needs_heartbeat(txn) && time->now_us >= txn->renew_us) {
        txn->renew_us = time->now_us + RENEW_US;
        step = txn->renewal = kw_txn_renewal_step(txn);
    }
    return step ? &step->call : NULL;
}

static void finish_step(struct kw_txn *txn, struct kw_txn_step *step, enum kw_txn_status status,
                        const struct kw_txn_time *time) {
    kw_txn_step_free(step);
    if (status > txn->status) txn->status = status;
    txn->summary.stale_topology = status == KW_STATUS_MOVED;
    if (--txn->outstanding == 0 && !txn->unsent) end_phase(txn, time, true);
}

void kw_txn_take(struct kw_txn *txn, struct kw_txn_call *call, enum kw_txn_outcome outcome, const struct kw_arg *reply,
                 const struct kw_txn_time *time) {
    struct kw_txn_step *step = KW_CONTAINER_OF(call, struct kw_txn_step, call);
    enum kw_txn_status status = outcome == KW_TXN_LOST ? KW_STATUS_LOST : KW_STATUS_MOVED;
    if (step == txn->renewal) {
        txn->renewal = NULL;
        kw_txn_step_free(step);
        return;
    }
    if (outcome == KW_TXN_LOST) {
        take_loss(txn, step);
    } else if (outcome == KW_TXN_REPLIED) {
        status = take_reply(txn, step, reply, time);
    } else if (outcome == KW_TXN_NOT_SENT && reply) {
        status = take_error(txn, reply);
    }
    finish_step(txn, step, status, time);
}

void kw_txn_take_validation(struct kw_txn *txn, struct kw_txn_call *call, bool unchanged,
                            const struct kw_txn_time *time) {
    finish_step(txn, KW_CONTAINER_OF(call, struct kw_txn_step, call), unchanged ? KW_STATUS_OK : KW_STATUS_CHANGED,
                time);
}

enum kw_txn_script_state kw_txn_script_state(const struct kw_txn *txn) {
    if (txn->segment_count == 0 || txn->program.source_count == 0 || txn->phase >= KW_PHASE_RELEASING_HOME)
        return KW_TXN_NO_SCRIPT;
    return txn->has_written ? KW_TXN_SCRIPT_HAS_WRITTEN : KW_TXN_SCRIPT_KILLABLE;
}

void kw_txn_kill(struct kw_txn *txn) {
    txn->killed = true;
}

void kw_txn_abandon(struct kw_txn *txn) {
    txn->abandoned = true;
}

uint64_t kw_txn_wake_us(const struct kw_txn *txn) {
    if (txn->abandoned) return UINT64_MAX;
    uint64_t wake_us = !txn->replied && txn->reply.len ? txn->reply_us : timeout_us(txn);
    if (!txn->planned && txn->phase != KW_PHASE_FINISHED && txn->plan_us < wake_us) wake_us = txn->plan_us;
    return needs_heartbeat(txn) && txn->renew_us < wake_us ? txn->renew_us : wake_us;
}

bool kw_txn_is_finished(const struct kw_txn *txn) {
    return txn->phase == KW_PHASE_FINISHED && txn->replied && !txn->renewal;
}

bool kw_txn_will_lock(const struct kw_txn *txn) {
    const char *reason;
    return !prefers_reading(txn) && check_locking(txn, &reason) == KW_TXN_LOCKING_AVAILABLE &&
           (txn->wants_token || txn->options.client_watches || spans_shards(txn));
}

const char *kw_txn_id(const struct kw_txn *txn) {
    return txn->id;
}

const struct kw_txn_program *kw_txn_program_of(const struct kw_txn *txn) {
    return &txn->program;
}

const struct kw_txn_summary *kw_txn_summary_of(const struct kw_txn *txn) {
    return &txn->summary;
}
