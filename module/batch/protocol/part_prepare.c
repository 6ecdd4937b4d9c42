/*
 * A committed part cannot fail or wait, except for older parts. So everything that could stop one of its entries is
 * checked here. A refusal names all such entries, so that the proxy can retry the others at once.
 */
#include "module/batch/protocol/part_prepare.h"

#include "module/batch/protocol/part_execution.h"
#include "module/batch/protocol/part_queue.h"
#include "module/batch/protocol/part_reply.h"
#include "module/batch/protocol/part_store.h"
#include "module/lib/assert.h"

enum answer { UNKNOWN, NO, YES };

struct admission {
    struct kw_part_node *node;
    struct kw_queued_part *part;
    struct kw_part_buffer refusal;
    struct kw_batch_id youngest_holder;
    bool has_conflict, may_have_waiters;
    enum answer is_out_of_memory, sources_allow_oom;
};

/* ---- Memory */

static bool allows_oom(struct kw_text script) {
    const char *end = memchr(script.data, '\n', script.len);
    struct kw_text line = {script.data, end ? (size_t)(end - script.data) : 0};
    return kw_text_skip(&line, "#!") && kw_text_contains(line, "allow-oom");
}

/* The module cannot tell which text has which digest, so all of them must allow it. */
static bool all_sources_allow_oom(const struct kw_queued_part *part) {
    struct kw_text entries = kw_part_node_body(part);
    bool has_source = false;
    for (struct kw_part_entry entry; kw_part_record_read_entry(&entries, &entry);) {
        if (!(entry.flags & KW_ENTRY_SOURCE)) continue;
        if (!allows_oom(kw_part_record_argument(&entry, 1))) return false;
        has_source = true;
    }
    return has_source;
}

static bool lacks_memory(struct admission *a, const struct kw_part_use *use, const struct kw_server_command *info) {
    if (use->entry->is_script ? !use->writes : !info->denies_oom) return false;
    if (a->is_out_of_memory == UNKNOWN) a->is_out_of_memory = a->node->server->is_out_of_memory(use->slot) ? YES : NO;
    if (a->is_out_of_memory == NO) return false;
    if (!use->entry->is_script) return true;

    if (kw_text_is(use->entry->name, "eval")) return !allows_oom(kw_part_record_argument(use->entry, 0));
    if (a->sources_allow_oom == UNKNOWN) a->sources_allow_oom = all_sources_allow_oom(a->part) ? YES : NO;
    return a->sources_allow_oom == NO;
}

/* ---- Keys */

/* Returns true if the lock would wait for a part whose proxy may be dead. */
static bool meets_stalled_part(struct admission *a, const struct kw_part_lock *lock) {
    if (!kw_part_queue_find_conflict(a->node, lock->scope, lock->mode == KW_PART_WRITES)) return false;
    a->has_conflict = true;
    struct kw_part_holders holders = kw_part_queue_find_holders(a->node, lock);
    if (kw_batch_wire_is_older(a->youngest_holder, holders.youngest)) a->youngest_holder = holders.youngest;
    if (holders.earliest_turn_ms == UINT64_MAX) return false;
    return holders.earliest_turn_ms + KW_BATCH_STALL_MS <= a->part->changed_ms;
}

static enum kw_batch_refusal find_obstacle(struct admission *a, const struct kw_part_use *use,
                                           const struct kw_part_keys *keys, const struct kw_part_lock *lock) {
    const struct kw_part_server *server = a->node->server;
    if (!use->key.data || kw_key_is_internal(use->key)) return KW_REFUSAL_UNSUPPORTED;
    if (use->writes && !kw_part_node_writes(a->part)) return KW_REFUSAL_UNSUPPORTED;
    if (use->entry->is_script && a->part->header.flags & KW_BATCH_AT_ONCE) return KW_REFUSAL_UNSUPPORTED;
    if (!server->has_slot(use->slot, kw_part_node_writes(a->part))) return KW_REFUSAL_MOVING;
    if (lacks_memory(a, use, keys->info)) return KW_REFUSAL_MEMORY;
    bool has_tag = use->tag_lock.scope != 0;
    bool may_change = !use->is_in_first_command || kw_part_queue_find_conflict(a->node, lock->scope, false) ||
                      (has_tag && kw_part_queue_find_conflict(a->node, use->tag_lock.scope, false));
    enum kw_batch_refusal cause = server->check_key(use, may_change);
    if (cause) return cause;
    bool is_stalled = meets_stalled_part(a, lock) || (has_tag && meets_stalled_part(a, &use->tag_lock));
    return is_stalled ? KW_REFUSAL_STALLED : 0;
}

static void check_use(const struct kw_part_use *use, const struct kw_part_keys *keys, const struct kw_part_lock *lock,
                      void *data) {
    struct admission *a = data;
    const struct kw_part_header *header = &a->part->header;
    enum kw_batch_refusal cause = find_obstacle(a, use, keys, lock);
    if (!cause) {
        a->may_have_waiters |= a->node->server->may_have_waiters(use->slot);
        return;
    }
    kw_part_reply_refuse(&a->refusal, cause, lock->position);
    /* A reservation cannot end the other obstacles. It could even stop the client that is about to pop an element. */
    bool is_contended = cause == KW_REFUSAL_LOCKED || cause == KW_REFUSAL_STALLED;
    if (is_contended && header->reserve_ms) a->node->server->reserve(use->slot, header->since_ms, header->reserve_ms);
}

/* A client that is blocked in BLMOVE would push to the key without passing the filter again. */
static bool keeps_pusher(struct kw_text key, bool is_written KW_UNUSED, const void *server) {
    return !((const struct kw_part_server *)server)->unblock_pushers(key);
}

/* ---- The part */

static void refuse_all(struct kw_part_buffer *refusal, enum kw_batch_refusal cause) {
    kw_part_reply_append(refusal, (struct kw_text){(const char[]){KW_BATCH_REFUSED, (char)cause}, 2});
}

/*
 * A younger part that has its turn may have committed, so this one cannot go before it. A late part may have been
 * aborted, and its tombstone may be gone. It would then be applied, although its client has been told otherwise.
 */
static void check_timestamp(struct admission *a) {
    struct kw_batch_id id = a->part->header.name.id;
    bool is_late = kw_part_node_writes(a->part) && kw_part_node_age_ms(a->node, id) >= KW_BATCH_LATE_MS;
    if (!is_late && !kw_batch_wire_is_older(id, a->youngest_holder)) return;

    uint64_t timestamp_us = a->node->server->wall_us();
    if (timestamp_us < a->youngest_holder.timestamp_us) timestamp_us = a->youngest_holder.timestamp_us;
    *kw_part_reply_extend(&a->refusal, 1) = KW_BATCH_OVERTAKEN;
    kw_seal_wire_put(kw_part_reply_extend(&a->refusal, sizeof(timestamp_us)), 0, timestamp_us);
}

/* Returns false if the record is malformed. */
static bool check_part(struct admission *a) {
    struct kw_part_node *node = a->node;
    struct kw_queued_part *part = a->part;
    if (!kw_part_queue_collect(node, part, check_use, a)) return false;
    if (a->refusal.len == 0 && !node->server->has_slot(part->header.name.slot, kw_part_node_writes(part)))
        refuse_all(&a->refusal, KW_REFUSAL_MOVING);
    if (a->refusal.len == 0) check_timestamp(a);
    if (a->refusal.len > 0 || !a->may_have_waiters) return true;

    if (kw_part_queue_find_key(node, part, keeps_pusher, node->server).data) refuse_all(&a->refusal, KW_REFUSAL_LOCKED);
    return true;
}

static void report_queued(struct kw_part_node *node, const struct kw_queued_part *part) {
    kw_part_reply_status(node, kw_part_queue_has_turn(part) ? KW_BATCH_TURN : KW_BATCH_QUEUED);
}

static void admit(const struct admission *a) {
    struct kw_queued_part *part = a->part;
    bool is_at_once = part->header.flags & KW_BATCH_AT_ONCE;
    if (!is_at_once || a->has_conflict || a->may_have_waiters) kw_part_queue_lock(a->node, part);
    if (is_at_once && kw_part_queue_has_turn(part)) {
        kw_part_execution_apply_at_once(a->node, part);
        return;
    }
    KW_MODULE_ASSERT(part->is_locked);
    kw_part_store_save(a->node, part);
    report_queued(a->node, part);
}

/* A proxy never repeats a prepare, but its abort can arrive first. */
static void report_existing(struct kw_part_node *node, const struct kw_queued_part *part) {
    struct kw_part_buffer refusal = {0};
    switch (part->state.kind) {
    case KW_PART_RECORD: report_queued(node, part); break;
    case KW_PART_MARKER: kw_part_reply_from_marker(node, part, true); break;
    default: refuse_all(&refusal, KW_REFUSAL_LOCKED); kw_part_reply_send(node, &refusal);
    }
}

static bool parse_record(struct kw_text text, bool may_write, struct kw_part_header *header) {
    if (!kw_part_record_parse_header(text, header)) return false;
    if (kw_seal_wire_get(text.data, KW_RECORD_FORMAT) != KW_BATCH_FORMAT) return false;
    return may_write || header->flags & KW_BATCH_READ_ONLY;
}

bool kw_part_prepare_run(struct kw_part_node *node, rm_string *record, bool may_write) {
    struct kw_part_header header;
    if (!parse_record(kw_text_of(record), may_write, &header)) {
        rm.FreeString(NULL, record);
        return false;
    }
    if (!node->server->is_available(!(header.flags & KW_BATCH_READ_ONLY))) {
        rm.FreeString(NULL, record);
        kw_part_reply_status(node, KW_BATCH_UNAVAILABLE);
        return true;
    }
    if (kw_part_store_needs_refresh(node)) kw_part_store_refresh(node);
    const struct kw_queued_part *existing = kw_part_store_find(node, header.name);
    if (existing) {
        rm.FreeString(NULL, record);
        report_existing(node, existing);
        return true;
    }

    struct admission a = {.node = node, .part = kw_part_store_add(node, &header, record)};
    bool is_valid = check_part(&a);
    if (is_valid && a.refusal.len == 0) {
        admit(&a);
        return true;
    }
    kw_part_store_remove(node, a.part);
    if (is_valid) kw_part_reply_send(node, &a.refusal);
    kw_part_reply_free(&a.refusal);
    return is_valid;
}
