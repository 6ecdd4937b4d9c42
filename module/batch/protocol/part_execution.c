/*
 * Most parts run inside their APPLY. The others run in stages, from a timer, while the connection is blocked:
 *
 * - A server serves its blocked clients between two pipelined commands, but never inside a command or a timer. A stage
 *   therefore ends after an entry that may have woken one. Its progress is replicated together with its effects.
 * - The server's time stands still during a timer, so an entry with KW_ENTRY_NEW_TIME starts a stage too.
 * - A busy script shields only its direct caller from the event loop. If it ran inside APPLY, and the proxy closed that
 *   connection or sent more on it, the server would crash.
 *
 * A script can also hang or crash its node. The successor inherits the record, and would be the next to die. It
 * therefore records its attempt first, and a node that inherits such a record fails the scripts without running them.
 */
#include "module/batch/protocol/part_execution.h"

#include "module/batch/protocol/part_queue.h"
#include "module/batch/protocol/part_reply.h"
#include "module/batch/protocol/part_store.h"
#include "module/lib/assert.h"

#define SKIPPED_SCRIPT "-ERR The script was not run, because two nodes have failed while it was pending.\r\n"

enum { KEPT_REPLIES_SIZE = 16 * 1024, RECOVERED_REPLIES_SIZE = 8 << 20, PIECE_SIZE = 256 * 1024 };
enum { ATTEMPT_SIZE = 8, LENGTH_SIZE = 4 };

/* ---- Entries */

static void add_reply(struct kw_queued_part *part, struct kw_text reply) {
    if (reply.len > UINT32_MAX) reply.len = 0;
    char *at = kw_part_reply_extend(&part->outcome, LENGTH_SIZE + reply.len);
    kw_batch_wire_put32(at, (uint32_t)reply.len);
    if (reply.len > 0) memcpy(at + LENGTH_SIZE, reply.data, reply.len);
}

/* Reads the next entry that has a reply. */
static bool read_command(struct kw_text *entries, struct kw_part_entry *entry) {
    while (kw_part_record_read_entry(entries, entry))
        if (!(entry->flags & KW_ENTRY_SOURCE)) return true;
    return false;
}

static void put_attempt(const struct kw_queued_part *part) {
    kw_seal_wire_put(part->outcome.data + part->header.size + 1, 0, part->attempt);
}

/* The replies of the entries that an earlier primary has run are lost. */
static void start_outcome(struct kw_queued_part *part) {
    struct kw_text record = kw_text_of(part->value), entries = kw_part_node_body(part);
    kw_part_reply_append(&part->outcome, (struct kw_text){record.data, part->header.size});
    *kw_part_reply_extend(&part->outcome, 1 + ATTEMPT_SIZE) = KW_BATCH_APPLIED;
    put_attempt(part);

    struct kw_part_entry entry;
    for (uint32_t i = 0; i < part->state.progress && read_command(&entries, &entry); i++) add_reply(part, KW_TEXT(""));
    part->next_offset = record.len - entries.len;
    part->next_lock = 0;
    while (part->next_lock < part->lock_count && part->locks[part->next_lock].position < part->state.progress)
        part->next_lock++;
}

static void load_sources(struct kw_part_node *node, struct kw_queued_part *part) {
    part->has_loaded_sources = true;
    struct kw_text entries = kw_part_node_body(part);
    for (struct kw_part_entry entry; kw_part_record_read_entry(&entries, &entry);)
        if (entry.flags & KW_ENTRY_SOURCE) (void)node->server->run(&entry, kw_text_is(entry.name, "function"));
}

/* A script that has run can return NOSCRIPT too. The function runner marks the errors of a function that has run. */
static bool lacks_source(const struct kw_part_node *node, const struct kw_part_entry *entry, struct kw_text reply) {
    if (!entry->is_script || !kw_text_skip(&reply, "-")) return false;
    if (kw_text_is(entry->name, "fcall") || kw_text_is(entry->name, "fcall_ro"))
        return kw_text_equals(reply, KW_TEXT("ERR Function not found\r\n"));
    if (!kw_text_is(entry->name, "evalsha") && !kw_text_is(entry->name, "evalsha_ro")) return false;
    return kw_text_skip(&reply, "NOSCRIPT") && !node->server->has_script(kw_part_record_argument(entry, 0));
}

/* The node nearly always has the script. */
static void run_entry(struct kw_part_node *node, struct kw_queued_part *part, const struct kw_part_entry *entry) {
    if (entry->is_script && part->skips_scripts) {
        add_reply(part, KW_TEXT(SKIPPED_SCRIPT));
        return;
    }
    size_t start = part->outcome.len;
    struct kw_text reply = node->server->run(entry, kw_part_node_writes(part));
    add_reply(part, reply);

    if (part->has_loaded_sources || !lacks_source(node, entry, reply)) return;
    load_sources(node, part);
    part->outcome.len = start;
    add_reply(part, node->server->run(entry, kw_part_node_writes(part)));
}

static bool serves_waiter(struct kw_part_node *node, const struct kw_part_entry *entry) {
    struct kw_part_commands commands = {.describe = node->server->describe};
    struct kw_part_keys keys;
    (void)kw_part_record_find_keys(&commands, entry, &keys);
    for (struct kw_text key; kw_part_record_next_key(&keys, &key);)
        if (node->server->serves_waiter(key)) return true;
    return false;
}

/* Marks the next entry's writes as unconfirmed. Returns true if a client may be blocked on one of those keys. */
static bool touch_writes(struct kw_part_node *node, struct kw_queued_part *part) {
    bool may_have_waiters = false;
    for (; part->next_lock < part->lock_count; part->next_lock++) {
        const struct kw_part_lock *lock = &part->locks[part->next_lock];
        if (lock->position != part->state.progress) break;
        if (lock->mode != KW_PART_WRITES) continue;
        node->server->touch(lock->is_tag ? kw_seal_wire_slot_scope(kw_part_node_slot_of(lock->scope)) : lock->scope);
        may_have_waiters |= node->server->may_have_waiters(kw_part_node_slot_of(lock->scope));
    }
    return may_have_waiters;
}

/*
 * A read-only part without scripts ends in its first stage, and leaves no marker. So its replies can leave as they
 * grow, and a large MGET does not need their memory twice.
 */
static void send_piece(struct kw_part_node *node, struct kw_queued_part *part) {
    size_t size = part->outcome.len - part->header.size;
    if (size < PIECE_SIZE) return;
    node->server->reply_piece((struct kw_text){part->outcome.data + part->header.size, size});
    part->outcome.len = part->header.size;
}

/*
 * Returns true if the part can finish. The server serves a woken client right after a step, but other commands can run
 * first after a timer. The keys must then stay locked for one more stage, or such a command could take the element.
 */
static bool run_stage(struct kw_part_node *node, struct kw_queued_part *part, bool is_in_step) {
    KW_MODULE_ASSERT(!node->running);
    if (part->outcome.len == 0) start_outcome(part);
    struct kw_text record = kw_text_of(part->value), entries = kw_text_from(record, part->next_offset);
    struct kw_part_entry entry;
    bool has_woken = false, is_complete = true;
    uint32_t first = part->state.progress;

    part->has_loaded_sources = false; /* SCRIPT FLUSH can run between two stages */
    node->running = part;
    while (read_command(&entries, &entry)) {
        bool needs_new_time =
            entry.is_script && entry.flags & KW_ENTRY_NEW_TIME && part->is_locked && part->state.progress > first;
        if (node->is_outdated || ((has_woken || needs_new_time) && !(entry.flags & KW_ENTRY_JOINED))) {
            is_complete = false;
            break;
        }
        if (is_in_step && !kw_part_node_writes(part)) send_piece(node, part);
        bool may_wake = touch_writes(node, part) && part->is_locked;
        run_entry(node, part, &entry);
        if (may_wake && !has_woken) has_woken = serves_waiter(node, &entry);
        part->state.progress++;
        part->next_offset = record.len - entries.len;
    }
    node->running = NULL;
    return is_complete && (is_in_step || !has_woken);
}

/* ---- Parts */

static void release_reservations(struct kw_part_node *node, const struct kw_queued_part *part) {
    for (size_t i = 0; part->header.reserve_ms > 0 && i < part->lock_count; i++)
        node->server->reserve(kw_part_node_slot_of(part->locks[i].scope), part->header.since_ms, 0);
}

/* The coordinator has not seen the replies that a recovery gets, so a marker keeps more of those. */
static size_t marker_size(const struct kw_queued_part *part) {
    size_t bare_size = part->header.size + 1 + ATTEMPT_SIZE, replies_size = part->outcome.len - bare_size;
    if (replies_size <= KEPT_REPLIES_SIZE + kw_text_of(part->value).len) return part->outcome.len;
    bool is_recovered = part->attempt == KW_BATCH_RECOVERY_ATTEMPT;
    return is_recovered && replies_size <= RECOVERED_REPLIES_SIZE ? part->outcome.len : bare_size;
}

/* The reply is sent last, so that the record's memory is free by the time that the server copies it. */
static void finish(struct kw_part_node *node, struct kw_queued_part *part, bool is_in_step) {
    size_t size = kw_part_node_writes(part) ? marker_size(part) : 0;
    if (size > 0) put_attempt(part); /* another one may have run the earlier stages */
    struct kw_part_buffer outcome = part->outcome;
    part->outcome = (struct kw_part_buffer){0};
    struct kw_text reply = {outcome.data + part->header.size, outcome.len - part->header.size};

    release_reservations(node, part);
    kw_part_reply_wake_all(node, part, reply);
    if (kw_part_node_writes(part))
        kw_part_store_leave_marker(node, part, outcome.data, size);
    else
        kw_part_store_remove(node, part);
    if (is_in_step) node->server->reply(reply);
    kw_part_reply_free(&outcome);
}

/* Some entries have run, so the part has committed, even if its coordinator has lost the reply and tries to abort. */
static void save_progress(struct kw_part_node *node, struct kw_queued_part *part) {
    part->state.flags |= KW_PART_TAKEN;
    kw_part_store_save(node, part);
}

static void schedule(struct kw_part_node *node, struct kw_queued_part *part) {
    KW_MODULE_ASSERT(!part->is_staged && part->is_locked);
    part->is_staged = true;
    TAILQ_INSERT_TAIL(&node->staged, part, staged_entry);
    node->server->schedule_stages();
}

static bool can_run(struct kw_part_node *node, const struct kw_queued_part *part) {
    bool writes = kw_part_node_writes(part);
    return node->server->is_available(writes) && node->server->has_slot(part->header.name.slot, writes);
}

/*
 * Only a forced change or another tool's atomic migration can take a locked slot away. Its entries eventually fail,
 * because the other keys must not stay locked forever.
 */
static bool must_wait_for_slot(struct kw_part_node *node, const struct kw_queued_part *part) {
    bool writes = kw_part_node_writes(part);
    if (writes && node->server->now_ms() - part->changed_ms >= KW_BATCH_TOMBSTONE_MS) return false;
    for (size_t i = 0; i < part->lock_count; i++)
        if (!node->server->has_slot(kw_part_node_slot_of(part->locks[i].scope), writes)) return true;
    return false;
}

static void start(struct kw_part_node *node, struct kw_queued_part *part, uint64_t attempt) {
    part->attempt = attempt;
    if (!part->has_scripts && run_stage(node, part, true)) {
        finish(node, part, true);
        return;
    }
    if (part->state.progress > 0) save_progress(node, part);
    if (part->user) rm.FreeString(NULL, part->user);
    part->user = node->server->current_user();
    kw_part_reply_block(node, part, 0);
    schedule(node, part);
}

void kw_part_execution_apply_at_once(struct kw_part_node *node, struct kw_queued_part *part) {
    start(node, part, 1);
}

void kw_part_execution_apply(struct kw_part_node *node, struct kw_queued_part *part, uint64_t attempt) {
    KW_MODULE_ASSERT(part->state.kind == KW_PART_RECORD && kw_part_queue_has_turn(part));
    if (part->is_staged) {
        kw_part_reply_block(node, part, 0);
    } else if (must_wait_for_slot(node, part)) {
        kw_part_reply_status(node, KW_BATCH_UNAVAILABLE);
    } else if (part->has_scripts && part->is_inherited && !(part->state.flags & KW_PART_ATTEMPTED)) {
        part->state.flags |= KW_PART_ATTEMPTED;
        kw_part_store_save(node, part);
        kw_part_reply_status(node, KW_BATCH_AGAIN);
    } else {
        start(node, part, attempt);
    }
}

static void continue_part(struct kw_part_node *node, struct kw_queued_part *part) {
    TAILQ_REMOVE(&node->staged, part, staged_entry);
    part->is_staged = false;
    if (!can_run(node, part) || !node->server->set_user(part->user)) {
        kw_part_reply_wake_with_status(node, part, KW_BATCH_UNAVAILABLE);
        return;
    }
    bool is_complete = run_stage(node, part, false);
    if (node->is_outdated) {
        kw_part_store_on_new_term(node, node->is_primary);
    } else if (is_complete) {
        finish(node, part, false);
    } else {
        save_progress(node, part);
        schedule(node, part);
    }
}

void kw_part_execution_run_stages(struct kw_part_node *node) {
    size_t count = 0;
    for (const struct kw_queued_part *part = TAILQ_FIRST(&node->staged); part; part = TAILQ_NEXT(part, staged_entry))
        count++;
    for (; count > 0 && !TAILQ_EMPTY(&node->staged); count--) continue_part(node, TAILQ_FIRST(&node->staged));
}
