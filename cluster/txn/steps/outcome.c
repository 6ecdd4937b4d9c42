/* Records the outcomes of a transaction's steps, from the nodes' replies. It does not change the phase. */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/nodes/server_module.h"
#include "cluster/slot.h"
#include "cluster/txn/state/state.h"

/* They are recorded in the state. They are not trusted: a malformed one becomes KW_STATUS_ERROR. */

const char *kw_txn_outcome_lock_failure(enum kw_txn_status status) {
    return status == KW_STATUS_EVICTING
               ? "A node is close to 'maxmemory' and could evict the locks. Its policy is allkeys-random, or the "
                 "request reads too much data. Add memory, choose a volatile-* eviction policy, or give the keys a "
                 "common hash tag."
               : "This request may use keys in several slots, which requires the Keyway module on every node. Nothing "
                 "was changed. Add 'loadmodule' for keyway.so to the nodes, or give the keys a common hash tag.";
}

bool kw_txn_outcome_is_rejection(const char *reply, size_t len) {
    return kw_starts_with(reply, len, "-") && !memmem(reply, len, "script: ", 8) &&
           !kw_starts_with(reply, len, "-ERR A step ");
}

bool kw_txn_outcome_is_transient_error(const char *reply, size_t len) {
    static const char *const prefixes[] = {"-BUSY ",       "-LOADING ",  "-READONLY ", "-CLUSTERDOWN ",
                                           "-MASTERDOWN ", "-TRYAGAIN ", "-MOVED ",    "-ASK "};
    for (size_t i = 0; i < KW_ARRAY_LEN(prefixes); i++) {
        if (kw_starts_with(reply, len, prefixes[i])) return true;
    }
    return false;
}

static void set_text(struct kw_str *str, struct kw_arg text) {
    kw_str_set(str, text.data, text.len);
}

static enum kw_txn_status parse_status(struct kw_arg token) {
    static const char *const names[] = {
        [KW_STATUS_OK] = "OK",
        [KW_STATUS_COMMITTED] = "COMMITTED",
        [KW_STATUS_ABORTED] = "ABORTED",
        [KW_STATUS_GONE] = "GONE",
        [KW_STATUS_RESTART] = "RESTART",
        [KW_STATUS_WRITE] = "WRITE",
        [KW_STATUS_CONFLICT] = "CONFLICT",
        [KW_STATUS_RESERVED] = "RESERVED",
        [KW_STATUS_AWAITED] = "AWAITED",
        [KW_STATUS_RECORDED] = "RECORDED",
        [KW_STATUS_QUEUED] = "QUEUED",
        [KW_STATUS_REPLACED] = "REPLACED",
        [KW_STATUS_PARKED] = "PARKED",
        [KW_STATUS_PAUSED] = "PAUSED",
        [KW_STATUS_LATE] = "LATE",
        [KW_STATUS_MOVED] = "MOVED",
        [KW_STATUS_EVICTING] = "EVICTING",
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (names[i] && kw_arg_is(&token, names[i])) return (enum kw_txn_status)i;
    }
    return KW_STATUS_ERROR;
}

/* Splits a node's reply into the step's own and the results of its scripts, each of which is an array of at most one.
 */
struct step_reply {
    struct kw_resp_reader fields, results;
    long long skipped_results;
};

static struct step_reply split_reply(const struct kw_arg *reply) {
    struct step_reply parts = {.results = kw_resp_reader_over(reply->data, reply->len)};
    if (kw_resp_peek(&parts.results) == '*') (void)kw_resp_take_array(&parts.results);
    struct kw_arg text = kw_resp_take_string(&parts.results);
    parts.fields = kw_resp_reader_over(text.data, text.len);
    return parts;
}

bool kw_txn_outcome_delays_recovery(const struct kw_arg *reply) {
    struct step_reply parts = split_reply(reply);
    enum kw_txn_status status = parse_status(kw_resp_take_string(&parts.fields));
    return status == KW_STATUS_OK || status == KW_STATUS_GONE;
}

/* Stores one command's reply. That is a string of raw RESP, the number of a script's result, or 0 if it is lost. */
static void take_command_reply(struct kw_txn *txn, size_t index, struct step_reply *parts) {
    KW_ASSERT(index < txn->program.command_count);
    struct kw_arg bytes = {"", 0};
    size_t offset = txn->reply_bytes.len;
    long long number = kw_resp_peek(&parts->fields) == ':' ? kw_resp_take_integer(&parts->fields) : -1;
    if (number < 0) bytes = kw_resp_take_string(&parts->fields);
    while (!parts->results.failed && number > 0 && ++parts->skipped_results < number)
        (void)kw_resp_take_raw(&parts->results);
    if (number > 0 && kw_resp_take_array(&parts->results) > 0) {
        bytes = kw_resp_take_raw(&parts->results);
    } else if (number > 0) {
        kw_str_resp_null(&txn->reply_bytes, txn->program.resp);
    }
    kw_str_append(&txn->reply_bytes, bytes.data, bytes.len);
    txn->replies[index] = (struct kw_txn_reply){offset, txn->reply_bytes.len - offset, .ran = true};
}

static void mark_step_slots(struct kw_txn *txn, const struct kw_txn_step *step, bool locked) {
    for (size_t i = 0; i < step->slots.len / sizeof(uint16_t); i++) {
        (locked ? kw_slot_set_add : kw_slot_set_remove)(&txn->attempt.locked, ((const uint16_t *)step->slots.data)[i]);
    }
}

static void take_batch_replies(struct kw_txn *txn, const struct kw_txn_step *step, struct step_reply *parts) {
    for (size_t i = 0; i < step->commands.len / sizeof(size_t) && !parts->fields.failed; i++) {
        take_command_reply(txn, ((const size_t *)step->commands.data)[i], parts);
    }
}

static void take_slot_list(struct kw_txn *txn, struct kw_resp_reader *reader, bool locked) {
    struct kw_arg list = kw_resp_take_string(reader);
    for (struct kw_resp_reader slots = kw_resp_reader_over(list.data, list.len); kw_resp_peek(&slots);) {
        unsigned slot = (unsigned)kw_resp_take_integer(&slots) % KW_SLOT_COUNT;
        (locked ? kw_slot_set_add : kw_slot_set_remove)(&txn->attempt.locked, slot);
        txn->attempt.committed |= locked;
    }
}

/*
 * Records the key that the first hop needed before making any call, or for which a copy was not enough. Starting there
 * would have saved hops.
 */
static void record_better_home(struct kw_txn *txn, struct kw_arg wanted) {
    size_t index = kw_txn_program_index_of(&txn->program, wanted);
    if (index != SIZE_MAX && txn->program.keys[index]->declared) txn->summary.better_home = index;
}

/* The scripts have finished on copies of their keys. Their writes to them remain, as a batch. */
static void take_deferred(struct kw_txn *txn, struct kw_resp_reader *reader) {
    size_t scripts = txn->program.command_count;
    reader->failed |= !txn->attempt.copies_keys || txn->hops.cursor < scripts;
    struct kw_arg frames = kw_resp_take_string(reader);
    if (reader->failed) return;
    reader->failed = !kw_txn_program_add_deferred(&txn->program, frames);
    kw_txn_grow_replies(txn, scripts);
    for (size_t i = scripts; i < txn->program.command_count; i++) {
        int slot = txn->program.commands[i].slot;
        if (slot >= 0) kw_slot_set_add(&txn->attempt.unapplied, (unsigned)slot);
    }
}

/* Removes the merged scripts that the first hop has not started. Their keys stay locked until the release. */
static void take_skipped(struct kw_txn *txn, struct kw_resp_reader *reader) {
    size_t started = (size_t)kw_resp_take_integer(reader);
    reader->failed |= !txn->options.is_merged && !txn->recovering;
    reader->failed |= started < MAX(txn->hops.cursor, 1) || started > txn->program.command_count;
    if (!reader->failed) txn->program.command_count = started;
}

/* The node names a copy if the script has used no key of its own. A script that only reads needs no locks there. */
static void take_used_copy(struct kw_txn *txn, struct kw_resp_reader *reader, bool writes) {
    if (kw_resp_take_array(reader) == 0) return;
    struct kw_arg key = kw_resp_take_string(reader);
    if (!writes) record_better_home(txn, key);
}

static void take_copies(struct kw_txn *txn, struct kw_resp_reader *reader) {
    for (; kw_resp_peek(reader) == '$'; txn->hops.copies_count++) {
        struct kw_arg field = kw_resp_take_string(reader);
        kw_str_resp_bulk(&txn->hops.copies, field.data, field.len);
    }
}

/* The list is empty, or has the common prefix of the keys that the hop has used, and then the first of those keys. */
static void take_used_keys(struct kw_txn *txn, struct kw_resp_reader *reader) {
    size_t count = kw_resp_take_array(reader);
    if (count > 0) kw_txn_prefix_cover_key(txn, kw_resp_take_string(reader));
    for (size_t i = 1; i < count && !reader->failed; i++)
        kw_txn_program_note_use(&txn->program, kw_resp_take_string(reader));
}

/* Reads the fields of reply_with_result() in module/txn/hop.c. */
static void take_hop_result(struct kw_txn *txn, struct step_reply *parts) {
    enum { WROTE = 1, HOLDS_WANTED_KEY = 2, DEFERS = 4, COPIES = 8 };
    enum { SKIPS = 16, OWES_WRITES = 32, USED_COPY = 64, FLAG_BITS = 7 };
    struct kw_resp_reader *reader = &parts->fields;
    long long flags = kw_resp_take_integer(reader);
    txn->hops.has_written = flags & WROTE;
    txn->hops.owes_writes = flags & OWES_WRITES;
    txn->hops.written_keys = (uint64_t)flags >> FLAG_BITS;
    txn->hops.acquired = flags & HOLDS_WANTED_KEY;
    txn->hops.used_copy = flags & USED_COPY;
    size_t finished = kw_resp_take_array(reader);
    reader->failed |= finished > txn->program.command_count - txn->hops.cursor;
    for (size_t i = 0; i < finished && !reader->failed; i++) take_command_reply(txn, txn->hops.cursor++, parts);
    if (finished > 0) {
        kw_str_clear(&txn->hops.segments);
        txn->hops.segment_count = txn->hops.revisits = 0;
    }
    take_slot_list(txn, reader, true);
    take_slot_list(txn, reader, false);
    take_used_keys(txn, reader);
    struct kw_arg segment = kw_resp_take_string(reader);
    if (segment.len > 0) {
        kw_str_resp_bulk(&txn->hops.segments, segment.data, segment.len);
        txn->hops.segment_count++;
        txn->hops.revisits += txn->hops.acquired;
    }
    if (flags & SKIPS) take_skipped(txn, reader);
    if (flags & USED_COPY) take_used_copy(txn, reader, flags & DEFERS);
    if (txn->phase == KW_PHASE_BEGINNING) {
        txn->summary.tried_copies = txn->attempt.copies_keys;
        txn->summary.left_home = txn->hops.cursor < txn->program.command_count;
    }
    if (flags & DEFERS) take_deferred(txn, reader);
    kw_txn_drop_copy(txn);
    if (flags & COPIES && kw_resp_take_array(reader) == 2) {
        txn->hops.copy = kw_calloc(1, sizeof(*txn->hops.copy));
        set_text(&txn->hops.copy->source, kw_resp_take_string(reader));
        set_text(&txn->hops.copy->copy, kw_resp_take_string(reader));
    }
    bool is_misplaced = txn->attempt.copies_keys || (txn->hops.cursor == 0 && segment.len == 0);
    txn->hops.at_home = kw_resp_peek(reader) != '$';
    for (size_t i = 0; kw_resp_peek(reader) == '$'; i++) {
        struct kw_arg key = kw_resp_take_string(reader);
        if (i == 0) set_text(&txn->hops.entry_key, key);
        kw_txn_prefix_cover_key(txn, key);
        if (i == 0 && txn->hops.count == 0 && is_misplaced) record_better_home(txn, key);
        if (txn->phase == KW_PHASE_READING) (void)kw_txn_program_add_key(&txn->program, key);
    }
    txn->hops.count++;
    txn->hops.failures = 0;
    txn->hops.nonce[0] = '\0';
    txn->hops.deadlocked = txn->hops.takes_lock = txn->hops.was_lost = false;
}

static void take_id(char id[KW_TXN_ID_SIZE], struct kw_arg text) {
    snprintf(id, KW_TXN_ID_SIZE, "%.*s", (int)text.len, text.data);
}

/*
 * Returns true if this transaction, rather than wait.inspected, should be the victim of a deadlock between them. The
 * victim is the youngest transaction without a token, or else the youngest one that has left its prefix.
 */
static bool yields(const struct kw_txn *txn, bool other_has_left_prefix) {
    int own_rank = txn->attempt.has_token ? 2 - kw_txn_has_left_prefix(txn) : 0;
    int other_rank = kw_txn_parse_id(kw_arg_of(txn->wait.inspected)).has_token ? 2 - other_has_left_prefix : 0;
    return own_rank == other_rank ? strcmp(txn->wait.inspected, txn->id) < 0 : own_rank < other_rank;
}

static void take_success(struct kw_txn *txn, const struct kw_txn_step *step, struct step_reply *parts) {
    struct kw_resp_reader *reader = &parts->fields;
    struct kw_arg text;
    switch (txn->phase) {
    case KW_PHASE_LOCKING:
        mark_step_slots(txn, step, true);
        take_copies(txn, reader);
        break;
    case KW_PHASE_READING:
    case KW_PHASE_BEGINNING:
    case KW_PHASE_HOPPING:
        if (txn->program.needs_hops) {
            take_hop_result(txn, parts);
        } else {
            take_batch_replies(txn, step, parts);
        }
        break;
    case KW_PHASE_APPLYING:
        take_batch_replies(txn, step, parts);
        mark_step_slots(txn, step, false);
        for (size_t i = 0; i < step->slots.len / sizeof(uint16_t); i++)
            kw_slot_set_remove(&txn->attempt.unapplied, ((const uint16_t *)step->slots.data)[i]);
        break;
    case KW_PHASE_COPYING:
        set_text(step->call.read_only ? &txn->hops.copy->next_to : &txn->hops.copy->stored,
                 kw_resp_take_string(reader));
        if (step->call.read_only) set_text(&txn->hops.copy->next_part, kw_resp_take_string(reader));
        break;
    case KW_PHASE_ACQUIRING:
        take_id(txn->hops.nonce, kw_resp_take_string(reader));
        mark_step_slots(txn, step, true);
        break;
    case KW_PHASE_CONFIRMING:
        txn->hops.at_home = kw_resp_take_integer(reader) != 0;
        txn->hops.failures = (unsigned)kw_resp_take_integer(reader);
        break;
    case KW_PHASE_INSPECTING:
        text = kw_resp_take_string(reader);
        bool has_left = kw_starts_with(text.data, text.len, "!"); /* see put_renewal() */
        txn->wait.is_victim &= yields(txn, has_left);
        take_id(txn->wait.inspected, (struct kw_arg){text.data + has_left, text.len - has_left});
        break;
    default: mark_step_slots(txn, step, false);
    }
}

static void take_restart(struct kw_txn *txn, struct kw_resp_reader *reader) {
    struct kw_arg name = kw_resp_take_string(reader);
    bool touched_keys = kw_resp_take_integer(reader) > 0, had_keys = txn->program.key_count > 0;
    struct kw_arg obstacle = kw_resp_take_string(reader);
    unsigned slot = kw_txn_program_add_key(&txn->program, name)->slot;
    kw_txn_prefix_cover_key(txn, name);
    if (!had_keys && !touched_keys) {
        txn->home_slot = (uint16_t)slot;
        txn->has_moved = true;
        return;
    }
    if (!kw_arg_is(&obstacle, "OK")) txn->lock_failure = kw_txn_outcome_lock_failure(parse_status(obstacle));
    txn->options.takes_token = true;
    txn->summary.used_remote |= kw_txn_shard(txn, slot) != kw_txn_shard(txn, txn->home_slot);
}

static enum kw_txn_status take_error(struct kw_txn *txn, const struct kw_arg *reply) {
    if (!txn->attempt.committed && kw_starts_with(reply->data, reply->len, "-ERR unknown command 'KW."))
        return KW_STATUS_NOMODULE;
    bool is_final = !kw_txn_outcome_is_rejection(reply->data, reply->len) ||
                    (!txn->attempt.committed && !kw_txn_outcome_is_transient_error(reply->data, reply->len));
    /* The client gets the last error at its deadline, and could not follow a redirect. */
    bool is_redirect =
        kw_starts_with(reply->data, reply->len, "-MOVED ") || kw_starts_with(reply->data, reply->len, "-ASK ");
    if (is_final || !is_redirect) set_text(is_final ? &txn->detail : &txn->last_error, *reply);
    return is_final ? KW_STATUS_ERROR : KW_STATUS_MOVED;
}

static enum kw_txn_status take_reply(struct kw_txn *txn, const struct kw_txn_step *step, const struct kw_arg *reply) {
    static const char malformed[] = "-ERR A node returned an unexpected reply to a step of the transaction.\r\n";
    if (step->needs_new_module && kw_arg_equals(*reply, "-ERR invalid step\r\n")) {
        txn->has_old_module = true;
        return KW_STATUS_OLD_MODULE;
    }
    if (kw_starts_with(reply->data, reply->len, "-")) return take_error(txn, reply);
    if (kw_starts_with(reply->data, reply->len, "_") || kw_starts_with(reply->data, reply->len, "*-1"))
        return KW_STATUS_CHANGED;
    struct step_reply parts = split_reply(reply);
    struct kw_resp_reader *reader = &parts.fields;
    struct kw_arg token = kw_resp_take_string(reader);
    enum kw_txn_status status = parse_status(token);
    if (status == KW_STATUS_OK) {
        take_success(txn, step, &parts);
    } else if (status == KW_STATUS_CONFLICT) {
        token = kw_resp_take_string(reader);
        if (!txn->wait.holder_is_parked) take_id(txn->wait.holder, token);
        txn->wait.holder_is_parked |= kw_resp_take_integer(reader) != 0;
    } else if (status == KW_STATUS_RECORDED && txn->program.needs_hops) {
        txn->hops.failures = (unsigned)kw_resp_take_integer(reader);
    } else if (status == KW_STATUS_QUEUED) {
        txn->crash.is_possible = true; /* another coordinator may have sent the step */
    } else if (status == KW_STATUS_LATE) {
        txn->skew_ms = kw_resp_take_integer(reader) - txn->time.wall_ms;
    } else if (status == KW_STATUS_RESTART && !txn->tries_home) {
        take_restart(txn, reader);
    } else if (status == KW_STATUS_COMMITTED) {
        long long heartbeat = kw_resp_take_integer(reader);
        if (txn->recovering && txn->heartbeat >= 0 && heartbeat != txn->heartbeat && !txn->takes_over) {
            status = KW_STATUS_CONFLICT; /* its coordinator is alive */
        } else if (txn->takes_over) {
            if (!kw_txn_program_load(&txn->program, reader)) reader->failed = true; /* this proxy cannot run it */
            kw_txn_grow_replies(txn, 0);
        }
        txn->heartbeat = heartbeat;
    }
    if (status != KW_STATUS_ERROR && !reader->failed && !parts.results.failed) return status;
    set_text(&txn->detail, kw_arg_of(malformed));
    return KW_STATUS_ERROR;
}

static void take_loss(struct kw_txn *txn, const struct kw_txn_step *step) {
    if (txn->phase == KW_PHASE_LOCKING || txn->phase == KW_PHASE_ACQUIRING) mark_step_slots(txn, step, true);
    /* If the batch turns out to have committed, these commands have run. */
    for (size_t i = 0; i < step->commands.len / sizeof(size_t) && txn->phase == KW_PHASE_BEGINNING; i++) {
        txn->replies[((const size_t *)step->commands.data)[i]].ran = true;
    }
}

/* Like a read in one slot, a read without scripts is repeated after a failover, although only once. */
static void take_silence(struct kw_txn *txn, bool was_recorded) {
    bool is_plain_read = !kw_txn_program_may_write(&txn->program) && txn->program.source_count == 0;
    txn->crash.is_possible |= ++txn->crash.unanswered > 1 || !is_plain_read || txn->attempt.committed;
    txn->crash.ticket += was_recorded;
    txn->hops.failures += was_recorded && txn->program.needs_hops;
}

static void report_conflict(const struct kw_txn *txn, const struct kw_txn_step *step) {
    const struct kw_txn_cluster *cluster = &txn->options.cluster;
    if (!cluster->on_conflict || txn->summary.conflicts > 0 || txn->attempt.committed) return;
    for (size_t i = 0; i < step->slots.len / sizeof(uint16_t); i++)
        cluster->on_conflict(cluster->ctx, ((const uint16_t *)step->slots.data)[i]);
}

enum kw_txn_status kw_txn_outcome_record(struct kw_txn *txn, const struct kw_txn_step *step,
                                         enum kw_txn_outcome outcome, const struct kw_arg *reply) {
    bool counts_attempts = kw_txn_counts_attempts(txn);
    /* This is an index, because a reply with deferred writes reallocates the entries. */
    size_t first = counts_attempts ? (size_t)(kw_txn_first_reply(txn, step) - txn->replies) : 0;
    enum kw_txn_status status = KW_STATUS_LOST;
    if (outcome == KW_TXN_UNANSWERED && step->call.runs_commands)
        take_silence(txn, counts_attempts && txn->replies[first].is_recorded);
    if (outcome == KW_TXN_REPLIED) {
        status = take_reply(txn, step, reply);
    } else if (outcome == KW_TXN_NOT_SENT) {
        status = reply ? take_error(txn, reply) : KW_STATUS_MOVED;
    } else if (outcome == KW_TXN_UNCHANGED || outcome == KW_TXN_CHANGED) {
        KW_ASSERT(step->call.kind == KW_TXN_CALL_VALIDATE_READS || step->call.kind == KW_TXN_CALL_VALIDATE_CLIENT);
        status = outcome == KW_TXN_UNCHANGED ? KW_STATUS_OK : KW_STATUS_CHANGED;
    } else {
        take_loss(txn, step);
    }
    bool is_contended = status == KW_STATUS_CONFLICT || status == KW_STATUS_RESERVED;
    if (is_contended) report_conflict(txn, step);
    if (is_contended || status == KW_STATUS_PAUSED || status == KW_STATUS_MOVED)
        txn->summary.blocked_us = txn->time.now_us;
    if (counts_attempts) txn->replies[first].is_recorded = status == KW_STATUS_RECORDED;
    return status;
}
