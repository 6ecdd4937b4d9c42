/*
 * Records the outcomes of a transaction's steps in its state. It does not change the phase. The nodes' replies are not
 * trusted: a malformed one becomes KW_STATUS_ERROR.
 */
#include "cluster/txn/steps/outcome.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/nodes/server_module.h"
#include "cluster/slot.h"
#include "cluster/txn/state/suspicion.h"
#include "cluster/txn/steps/copy.h"
#include "cluster/txn/steps/segment.h"
#include "cluster/txn/wire/error.h"

const char *kw_txn_outcome_lock_failure(enum kw_txn_status status) {
    return status == KW_STATUS_EVICTING
               ? "A node is close to 'maxmemory' and could evict the locks. Its policy is allkeys-random, or the "
                 "request reads too much data. Add memory, choose a volatile-* eviction policy, or give the keys a "
                 "common hash tag."
               : "This request may use keys in several slots, which requires the Keyway module on every node. Nothing "
                 "was changed. Add 'loadmodule' for keyway.so to the nodes, or give the keys a common hash tag.";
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
        [KW_STATUS_TOKEN] = "TOKEN",
        [KW_STATUS_WRITE] = "WRITE",
        [KW_STATUS_LARGE] = "LARGE",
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
        [KW_STATUS_CHANGED] = "CHANGED",
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (names[i] && kw_arg_is(&token, names[i])) return (enum kw_txn_status)i;
    }
    return KW_STATUS_ERROR;
}

/* A node's reply has the step's own fields, and then the results of its scripts. Each is an array of at most one. */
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

static enum kw_txn_status status_of(const struct kw_arg *reply) {
    struct step_reply parts = split_reply(reply);
    return parse_status(kw_resp_take_string(&parts.fields));
}

bool kw_txn_outcome_is_success(const struct kw_arg *reply) {
    return status_of(reply) == KW_STATUS_OK;
}

bool kw_txn_outcome_is_restart(const struct kw_arg *reply) {
    enum kw_txn_status status = status_of(reply);
    return status == KW_STATUS_RESTART || status == KW_STATUS_TOKEN;
}

bool kw_txn_outcome_delays_recovery(const struct kw_arg *reply) {
    enum kw_txn_status status = status_of(reply);
    return status == KW_STATUS_OK || status == KW_STATUS_GONE;
}

bool kw_txn_outcome_requests_abort(const struct kw_arg *reply) {
    struct step_reply parts = split_reply(reply);
    if (parse_status(kw_resp_take_string(&parts.fields)) != KW_STATUS_OK) return false;
    (void)kw_resp_take_integer(&parts.fields); /* these two are for CONFIRMING */
    (void)kw_resp_take_integer(&parts.fields);
    return kw_resp_take_integer(&parts.fields) != 0;
}

/* Appends the script result with this number, counted from 1. The numbers in a reply increase. */
static void take_script_result(struct kw_txn *txn, struct step_reply *parts, long long number) {
    while (!parts->results.failed && ++parts->skipped_results < number) (void)kw_resp_take_raw(&parts->results);
    if (kw_resp_take_array(&parts->results) == 0) {
        kw_str_resp_null(&txn->reply_bytes, txn->program.resp);
        return;
    }
    struct kw_arg bytes = kw_resp_take_raw(&parts->results);
    kw_str_append(&txn->reply_bytes, bytes.data, bytes.len);
}

/* Stores one command's reply. That is a string of raw RESP, the number of a script's result, or 0 if it is lost. */
static void take_command_reply(struct kw_txn *txn, size_t index, struct step_reply *parts) {
    KW_ASSERT(index < txn->program.command_count);
    size_t offset = txn->reply_bytes.len;
    long long number = kw_resp_peek(&parts->fields) == ':' ? kw_resp_take_integer(&parts->fields) : -1;
    if (number > 0) {
        take_script_result(txn, parts, number);
    } else {
        struct kw_arg bytes = number < 0 ? kw_resp_take_string(&parts->fields) : kw_arg_of("");
        kw_str_append(&txn->reply_bytes, bytes.data, bytes.len);
    }
    struct kw_txn_reply *own = &txn->replies[index];
    *own = (struct kw_txn_reply){offset, txn->reply_bytes.len - offset, own->kept, .ran = true};
}

static void add_step_slots(struct kw_slot_set *set, const struct kw_txn_step *step) {
    for (size_t i = 0; i < kw_txn_step_slot_count(step); i++) kw_slot_set_add(set, kw_txn_step_slot(step, i));
}

static void remove_step_slots(struct kw_slot_set *set, const struct kw_txn_step *step) {
    for (size_t i = 0; i < kw_txn_step_slot_count(step); i++) kw_slot_set_remove(set, kw_txn_step_slot(step, i));
}

static void take_batch_replies(struct kw_txn *txn, const struct kw_txn_step *step, struct step_reply *parts) {
    for (size_t i = 0; i < kw_txn_step_command_count(step) && !parts->fields.failed; i++) {
        take_command_reply(txn, kw_txn_step_command(step, i), parts);
    }
}

/* ---- The result of a hop */

/* Reads the slots that the hop has locked, and those that it has released. It locks only along with a record. */
static void take_slot_lists(struct kw_txn *txn, struct kw_resp_reader *reader) {
    struct kw_arg locked = kw_resp_take_string(reader);
    for (struct kw_resp_reader slots = kw_resp_reader_over(locked.data, locked.len); kw_resp_peek(&slots);) {
        kw_slot_set_add(&txn->attempt.locked, (unsigned)kw_resp_take_integer(&slots) % KW_SLOT_COUNT);
        txn->attempt.committed = true;
    }
    struct kw_arg released = kw_resp_take_string(reader);
    for (struct kw_resp_reader slots = kw_resp_reader_over(released.data, released.len); kw_resp_peek(&slots);) {
        kw_slot_set_remove(&txn->attempt.locked, (unsigned)kw_resp_take_integer(&slots) % KW_SLOT_COUNT);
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
    kw_txn_state_grow_replies(txn, scripts);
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

/* The list is empty, or has a field for 0.2.0, and then the first keys that the hop has used. */
static void take_used_keys(struct kw_txn *txn, struct kw_resp_reader *reader) {
    size_t count = kw_resp_take_array(reader);
    if (count > 0) (void)kw_resp_take_string(reader);
    for (size_t i = 1; i < count && !reader->failed; i++)
        kw_txn_program_note_use(&txn->program, kw_resp_take_string(reader));
}

static void take_finished_commands(struct kw_txn *txn, struct step_reply *parts) {
    struct kw_resp_reader *reader = &parts->fields;
    size_t finished = kw_resp_take_array(reader);
    if (finished == 0) return;
    reader->failed |= finished > txn->program.command_count - txn->hops.cursor;
    for (size_t i = 0; i < finished && !reader->failed; i++) take_command_reply(txn, txn->hops.cursor++, parts);
    kw_txn_state_clear_journal(&txn->hops);
}

/* Extends the journal of the suspended command. Returns false if that command has made no call in this hop. */
static bool take_segment(struct kw_txn *txn, struct kw_resp_reader *reader) {
    struct kw_arg segment = kw_resp_take_string(reader);
    kw_txn_segment_add(txn, segment);
    return segment.len > 0;
}

static void take_large_value(struct kw_txn_hops *hops, struct kw_resp_reader *reader) {
    if (kw_resp_take_array(reader) != 2) return;
    hops->copy = kw_calloc(1, sizeof(*hops->copy));
    set_text(&hops->copy->source, kw_resp_take_string(reader));
    set_text(&hops->copy->copy, kw_resp_take_string(reader));
}

/* Reads the keys that the suspended command needs. The next hop starts at the first, or at home if there is none. */
static void take_wanted_keys(struct kw_txn *txn, struct kw_resp_reader *reader, bool has_progressed) {
    bool is_misplaced = txn->hops.count == 0 && (txn->attempt.copies_keys || !has_progressed);
    txn->hops.at_home = kw_resp_peek(reader) != '$';
    for (size_t i = 0; kw_resp_peek(reader) == '$'; i++) {
        struct kw_arg key = kw_resp_take_string(reader);
        if (i == 0) set_text(&txn->hops.entry_key, key);
        if (i == 0 && is_misplaced) record_better_home(txn, key);
        if (txn->phase == KW_PHASE_READING) (void)kw_txn_program_add_key(&txn->program, key);
    }
}

/* Clears what applies to only one hop. */
static void count_hop(struct kw_txn_hops *hops) {
    hops->count++;
    hops->failures = 0;
    hops->nonce[0] = '\0';
    hops->takes_lock = false;
    hops->was_lost = false;
    hops->kept = (struct kw_txn_kept){0};
}

/* Reads the fields of kw_hop_result_reply() in module/txn/protocol/hop_result.c. */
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

    take_finished_commands(txn, parts);
    take_slot_lists(txn, reader);
    take_used_keys(txn, reader);
    bool has_segment = take_segment(txn, reader);
    if (flags & SKIPS) take_skipped(txn, reader);
    if (flags & USED_COPY) take_used_copy(txn, reader, flags & DEFERS);
    if (txn->phase == KW_PHASE_BEGINNING) {
        txn->summary.tried_copies = txn->attempt.copies_keys;
        txn->summary.left_home = txn->hops.cursor < txn->program.command_count;
    }
    if (flags & DEFERS) take_deferred(txn, reader);
    kw_txn_state_drop_copy(txn);
    if (flags & COPIES) take_large_value(&txn->hops, reader);
    take_wanted_keys(txn, reader, has_segment || txn->hops.cursor > 0);
    count_hop(&txn->hops);
}

/* ---- The replies of the other steps */

static void take_copies(struct kw_txn *txn, struct kw_resp_reader *reader) {
    for (; kw_resp_peek(reader) == '$'; txn->hops.copies_count++) {
        struct kw_arg field = kw_resp_take_string(reader);
        kw_str_resp_bulk(&txn->hops.copies, field.data, field.len);
    }
}

static void take_id(char id[KW_TXN_ID_SIZE], struct kw_arg text) {
    snprintf(id, KW_TXN_ID_SIZE, "%.*s", (int)text.len, text.data);
}

static void take_success(struct kw_txn *txn, const struct kw_txn_step *step, struct step_reply *parts) {
    struct kw_resp_reader *reader = &parts->fields;
    switch (txn->phase) {
    case KW_PHASE_LOCKING:
        add_step_slots(&txn->attempt.locked, step);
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
        remove_step_slots(&txn->attempt.locked, step);
        remove_step_slots(&txn->attempt.unapplied, step);
        break;
    case KW_PHASE_DRAFTING:
    case KW_PHASE_COPYING: kw_txn_copy_take_reply(txn, step, reader); break;
    case KW_PHASE_ACQUIRING:
        take_id(txn->hops.nonce, kw_resp_take_string(reader));
        add_step_slots(&txn->attempt.locked, step);
        break;
    case KW_PHASE_CONFIRMING:
        txn->hops.at_home = kw_resp_take_integer(reader) != 0;
        txn->hops.failures = (unsigned)kw_resp_take_integer(reader);
        break;
    case KW_PHASE_VERIFYING: break;
    default: remove_step_slots(&txn->attempt.locked, step);
    }
}

static void require_token(struct kw_txn *txn) {
    txn->summary.needed_token = txn->options.takes_token = true;
}

/*
 * The first hop has stopped at a key that it could not use, and has left no writes. The next attempt locks and copies
 * that key too, and may then finish in its first hop. If that is unlikely, it takes the token, and continues in hops.
 */
static void take_restart(struct kw_txn *txn, struct kw_resp_reader *reader) {
    enum { MAX_RESTARTS = 3 };
    struct kw_arg name = kw_resp_take_string(reader);
    bool touched_keys = kw_resp_take_integer(reader) > 0, had_keys = txn->program.key_count > 0;
    struct kw_arg obstacle = kw_resp_take_string(reader);
    bool was_known = kw_txn_program_find_key(&txn->program, name) != NULL;
    unsigned slot = kw_txn_program_add_key(&txn->program, name)->slot;
    txn->attempt.has_learned = !was_known;
    if (!had_keys && !touched_keys) {
        txn->home_slot = (uint16_t)slot;
        txn->has_moved = true;
        return;
    }
    if (!kw_arg_is(&obstacle, "OK")) txn->lock_failure = kw_txn_outcome_lock_failure(parse_status(obstacle));
    txn->summary.used_remote |= kw_txn_shard(txn, slot) != kw_txn_shard(txn, txn->home_slot);

    if (!txn->program.is_open) return; /* it could take no locks */
    bool may_copy = txn->options.may_copy && txn->program.key_count <= KW_TXN_MAX_COPIED_KEYS;
    bool may_help = may_copy && !was_known && !kw_namespace_is_internal(name.data, name.len);
    txn->options.copies_keys = may_help;
    if (!may_help || ++txn->restarts > MAX_RESTARTS) require_token(txn);
}

/*
 * After the commit point, every rejection is retried, even one such as OOM or NOPERM. Giving up would release the locks
 * while only some shards have the transaction's writes.
 */
static bool is_retryable(const struct kw_txn *txn, const struct kw_arg *error) {
    if (!kw_txn_error_is_rejection(error->data, error->len)) return false;
    return txn->attempt.committed || kw_txn_error_is_transient(error->data, error->len);
}

static enum kw_txn_status take_error(struct kw_txn *txn, const struct kw_arg *reply) {
    if (!txn->attempt.committed && kw_starts_with(reply->data, reply->len, "-ERR unknown command 'KW."))
        return KW_STATUS_NOMODULE;
    if (!is_retryable(txn, reply)) {
        set_text(&txn->detail, *reply);
        return KW_STATUS_ERROR;
    }
    /* The client gets the last error at its deadline, and could not follow a redirect. */
    if (!kw_txn_error_is_redirect(reply->data, reply->len)) set_text(&txn->last_error, *reply);
    return KW_STATUS_MOVED;
}

/* If several steps meet a lock, the client's error names a parked holder rather than another one. */
static void take_holder(struct kw_txn_wait *wait, struct kw_resp_reader *reader) {
    struct kw_arg holder = kw_resp_take_string(reader);
    if (!wait->holder_is_parked) take_id(wait->holder, holder);
    if (kw_resp_take_integer(reader) != 0) wait->holder_is_parked = true;
}

/* Reads the reply to a RESOLVE that has found the record. Returns KW_STATUS_CONFLICT if its coordinator is alive. */
static enum kw_txn_status take_record(struct kw_txn *txn, struct kw_resp_reader *reader) {
    long long heartbeat = kw_resp_take_integer(reader);
    bool has_changed = txn->has_heartbeat && heartbeat != txn->heartbeat;
    txn->heartbeat = heartbeat;
    txn->has_heartbeat = heartbeat >= 0;
    if (txn->takes_over) {
        if (!kw_txn_program_load(&txn->program, reader)) reader->failed = true; /* this proxy cannot run it */
        kw_txn_state_grow_replies(txn, 0);
        return KW_STATUS_COMMITTED;
    }
    return txn->recovering && has_changed ? KW_STATUS_CONFLICT : KW_STATUS_COMMITTED;
}

/* Reads the status, and the fields that follow it. */
static enum kw_txn_status take_fields(struct kw_txn *txn, const struct kw_txn_step *step, struct step_reply *parts) {
    struct kw_resp_reader *reader = &parts->fields;
    enum kw_txn_status status = parse_status(kw_resp_take_string(reader));
    switch (status) {
    case KW_STATUS_OK: take_success(txn, step, parts); break;
    case KW_STATUS_COMMITTED: return txn->phase == KW_PHASE_RESOLVING ? take_record(txn, reader) : status;
    case KW_STATUS_ABORTED: txn->attempt.fate = step->call.fate; break;
    case KW_STATUS_LARGE:
        if (txn->attempt.committed) return KW_STATUS_ERROR;
        kw_txn_copy_take_large_keys(txn, reader);
        break;
    case KW_STATUS_CONFLICT: take_holder(&txn->wait, reader); break;
    case KW_STATUS_LATE: txn->skew_ms = kw_resp_take_integer(reader) - txn->time.wall_ms; break;
    case KW_STATUS_RESTART:
        if (!txn->tries_home) take_restart(txn, reader);
        break;
    case KW_STATUS_TOKEN:
        require_token(txn);
        txn->attempt.has_learned = true;
        txn->tries_reads = txn->tries_home = false; /* such attempts do not take it */
        break;
    case KW_STATUS_RECORDED:
        if (txn->program.needs_hops) txn->hops.failures = (unsigned)kw_resp_take_integer(reader);
        break;
    case KW_STATUS_QUEUED:
        txn->crash.is_possible = true; /* another coordinator may have sent the step */
        break;
    default: break;
    }
    return status;
}

/* EXEC returns a null if a watched key has changed. */
static bool is_null(const struct kw_arg *reply) {
    return kw_starts_with(reply->data, reply->len, "_") || kw_starts_with(reply->data, reply->len, "*-1");
}

/* A node cannot load the runner above maxmemory, and its operator may have denied functions. The hop has not run. */
static bool lacks_runner(const struct kw_txn_step *step, const struct kw_arg *reply) {
    static const char *const errors[] = {"-ERR Function not found", "-ERR unknown command 'FCALL'", "-NOPERM "};
    for (size_t i = 0; step->call.script && step->call.script->function && i < KW_ARRAY_LEN(errors); i++) {
        if (kw_starts_with(reply->data, reply->len, errors[i])) return true;
    }
    return false;
}

static enum kw_txn_status take_reply(struct kw_txn *txn, const struct kw_txn_step *step, const struct kw_arg *reply) {
    static const char malformed[] = "-ERR A node returned an unexpected reply to a step of the transaction.\r\n";
    if (lacks_runner(step, reply)) {
        txn->hops.replays_until = txn->hops.segment_count + KW_TXN_LONG_SCRIPT_HOPS;
        return KW_STATUS_PAUSED;
    }
    if (kw_starts_with(reply->data, reply->len, "-")) return take_error(txn, reply);
    if (is_null(reply)) return KW_STATUS_CHANGED;
    struct step_reply parts = split_reply(reply);
    enum kw_txn_status status = take_fields(txn, step, &parts);
    if (status != KW_STATUS_ERROR && !parts.fields.failed && !parts.results.failed) return status;
    set_text(&txn->detail, kw_arg_of(malformed));
    return KW_STATUS_ERROR;
}

/* ---- Replies that the replicas have not confirmed. commit/verification.c explains when they count. */

/* Counts a step that may have run a command or a hop. `reply` is empty if that run has none. */
static void keep_run(struct kw_txn *txn, struct kw_txn_kept *kept, struct kw_arg reply) {
    *kept = (struct kw_txn_kept){txn->reply_bytes.len, reply.len, kept->runs + 1};
    if (reply.len > 0) kw_str_append(&txn->reply_bytes, reply.data, reply.len);
}

/* `reader` has the fields of the step's reply. It is in the failed state if there is no reply. */
static void keep_batch_replies(struct kw_txn *txn, const struct kw_txn_step *step, struct kw_resp_reader *reader) {
    for (size_t i = 0; i < kw_txn_step_command_count(step); i++) {
        if (!reader->failed && kw_resp_peek(reader) == ':') {
            (void)kw_resp_take_integer(reader); /* the command had already run */
            continue;
        }
        struct kw_arg reply = kw_resp_take_string(reader);
        keep_run(txn, &txn->replies[kw_txn_step_command(step, i)].kept, reader->failed ? kw_arg_of("") : reply);
    }
}

/* Returns the list of slots that a hop has released, and changes nothing. Only the last hop releases any. */
static struct kw_arg find_released_slots(struct kw_resp_reader fields) {
    (void)kw_resp_take_integer(&fields); /* the flags */
    for (size_t replies = kw_resp_take_array(&fields); replies > 0 && !fields.failed; replies--)
        (void)kw_resp_take_raw(&fields);
    (void)kw_resp_take_string(&fields); /* the locked slots */
    struct kw_arg released = kw_resp_take_string(&fields);
    return fields.failed ? kw_arg_of("") : released;
}

static bool lists_slot(struct kw_arg list, unsigned slot) {
    for (struct kw_resp_reader slots = kw_resp_reader_over(list.data, list.len); kw_resp_peek(&slots);) {
        if (kw_resp_take_integer(&slots) == (long long)slot) return true;
    }
    return false;
}

/* Any hop but the last stores its result, so repeating it returns the reply of the run that has survived. */
static void keep_hop_reply(struct kw_txn *txn, struct kw_arg reply, struct kw_resp_reader fields) {
    struct kw_arg released = find_released_slots(fields);
    keep_run(txn, &txn->hops.kept, released.len > 0 ? reply : kw_arg_of(""));
    txn->hops.kept_releases_home = lists_slot(released, txn->home_slot);
}

/* Returns true if a step's reply shows that it has run no command. */
static bool is_refusal(struct kw_arg reply) {
    enum kw_txn_status status = status_of(&reply);
    return status != KW_STATUS_OK && status != KW_STATUS_ERROR;
}

/* `reply` is empty if the step has none. */
static void keep_replies(struct kw_txn *txn, const struct kw_txn_step *step, struct kw_arg reply) {
    if (is_refusal(reply)) return;
    struct step_reply parts = split_reply(&reply);
    if (parse_status(kw_resp_take_string(&parts.fields)) != KW_STATUS_OK) parts.fields.failed = true;
    if (txn->phase == KW_PHASE_HOPPING) {
        keep_hop_reply(txn, reply, parts.fields);
    } else if (txn->phase == KW_PHASE_BEGINNING && txn->program.needs_hops) {
        keep_run(txn, &txn->hops.kept, parts.fields.failed ? kw_arg_of("") : reply);
    } else if (txn->phase == KW_PHASE_BEGINNING || txn->phase == KW_PHASE_APPLYING) {
        keep_batch_replies(txn, step, &parts.fields);
    }
}

static void use_kept_hop(struct kw_txn *txn) {
    struct kw_str copy = {0}; /* because reading it appends to `reply_bytes` */
    kw_str_append(&copy, txn->reply_bytes.data + txn->hops.kept.offset, txn->hops.kept.len);
    struct step_reply parts = split_reply(&(struct kw_arg){copy.data, copy.len});
    (void)kw_resp_take_string(&parts.fields); /* the status */
    take_hop_result(txn, &parts);
    kw_str_deinit(&copy);
}

void kw_txn_outcome_use_kept(struct kw_txn *txn) {
    if (kw_txn_kept_is_only_run(&txn->hops.kept)) use_kept_hop(txn);
    for (struct kw_txn_reply *own = txn->replies; own < txn->replies + txn->program.command_count; own++) {
        if (own->len > 0 || !kw_txn_kept_is_only_run(&own->kept)) continue;
        own->offset = own->kept.offset;
        own->len = own->kept.len;
    }
}

/* ---- Outcomes */

/* The step may have run and survived, so the release must cover the locks that it may have taken. */
static void take_loss(struct kw_txn *txn, const struct kw_txn_step *step, struct kw_arg unconfirmed) {
    keep_replies(txn, step, unconfirmed);
    if (txn->phase == KW_PHASE_LOCKING || txn->phase == KW_PHASE_ACQUIRING) add_step_slots(&txn->attempt.locked, step);
    if (txn->phase != KW_PHASE_BEGINNING) return;
    txn->attempt.mark = step->call.loss.mark;
    /* If the batch turns out to have committed, these commands have run. */
    for (size_t i = 0; i < kw_txn_step_command_count(step); i++) txn->replies[kw_txn_step_command(step, i)].ran = true;
}

static void take_silence(struct kw_txn *txn, const struct kw_txn_step *step, bool was_recorded) {
    if (!kw_txn_suspicion_record(txn, &step->call) || !was_recorded) return;
    txn->crash.ticket++;
    if (txn->program.needs_hops) txn->hops.failures++;
}

/* A BEGIN that has run no command leaves nothing for the replicas to confirm. */
static bool is_refused_begin(const struct kw_txn *txn, const struct kw_arg *reply) {
    return txn->phase == KW_PHASE_BEGINNING && (is_null(reply) || is_refusal(*reply));
}

static enum kw_txn_status take_outcome(struct kw_txn *txn, const struct kw_txn_step *step, enum kw_txn_outcome outcome,
                                       const struct kw_arg *reply) {
    switch (outcome) {
    case KW_TXN_REPLIED: return take_reply(txn, step, reply);
    case KW_TXN_NOT_SENT: return reply ? take_error(txn, reply) : KW_STATUS_MOVED;
    case KW_TXN_UNCHANGED:
    case KW_TXN_CHANGED:
        KW_ASSERT(step->call.kind == KW_TXN_CALL_VALIDATE_READS || step->call.kind == KW_TXN_CALL_VALIDATE_CLIENT);
        return outcome == KW_TXN_UNCHANGED ? KW_STATUS_OK : KW_STATUS_CHANGED;
    case KW_TXN_UNCONFIRMED:
        if (is_refused_begin(txn, reply)) return take_reply(txn, step, reply);
        take_loss(txn, step, *reply);
        break;
    case KW_TXN_UNANSWERED: take_loss(txn, step, kw_arg_of("")); break;
    }
    return KW_STATUS_LOST;
}

static void report_conflict(const struct kw_txn *txn, const struct kw_txn_step *step) {
    const struct kw_txn_cluster *cluster = &txn->options.cluster;
    if (!cluster->on_conflict || txn->summary.conflicts > 0 || txn->attempt.committed) return;
    for (size_t i = 0; i < kw_txn_step_slot_count(step); i++)
        cluster->on_conflict(cluster->ctx, kw_txn_step_slot(step, i));
}

enum kw_txn_status kw_txn_outcome_record(struct kw_txn *txn, const struct kw_txn_step *step,
                                         enum kw_txn_outcome outcome, const struct kw_arg *reply) {
    bool counts_attempts = kw_txn_counts_attempts(txn);
    /* This is an index, because a reply with deferred writes reallocates the entries. */
    size_t first = counts_attempts ? (size_t)(kw_txn_first_reply(txn, step) - txn->replies) : 0;
    if (outcome == KW_TXN_UNANSWERED && step->call.runs_commands)
        take_silence(txn, step, counts_attempts && txn->replies[first].is_recorded);

    enum kw_txn_status status = take_outcome(txn, step, outcome, reply);
    if (kw_txn_status_is_contended(status)) report_conflict(txn, step);
    if (kw_txn_status_is_contended(status) || kw_txn_status_is_refused(status))
        txn->summary.blocked_us = txn->time.now_us;
    if (step->draft) step->draft->status = MAX(step->draft->status, status);
    if (counts_attempts) txn->replies[first].is_recorded = status == KW_STATUS_RECORDED;
    return status;
}
