/*
 * A transaction has committed if its record exists. A recovery that finds none releases the locks on the other shards.
 * Suppose that the committing step was only delayed, and arrives afterward. It would write on the home shard, while the
 * other shards would skip their parts. The recovery therefore first leaves a tombstone, which stops that step. The
 * tombstone outlasts the transaction's deadline, and after that, the node's clock stops the step.
 */
#include "module/txn/locks/step_record.h"

#include "module/server/info.h"
#include "module/txn/locks/step_lock.h"

enum { TOMBSTONE_MS = 30000 };

/* ---- The record */

struct kw_text kw_step_record_name(struct kw_step *s) {
    return kw_key_internal_name(&s->arena, s->home_slot, "txn:", s->id);
}

struct kw_text kw_step_record_field(struct kw_step *s, struct kw_text field) {
    return s->server->get_field(&s->arena, kw_step_record_name(s), field);
}

bool kw_step_record_exists(struct kw_step *s) {
    return kw_step_record_field(s, TEXT("protocol")).data != NULL;
}

/* The lock on the record lets the sweeper find it, and keeps a key-by-key migration away from the slot. */
void kw_step_record_commit_batch(struct kw_step *s, struct kw_text frames) {
    struct kw_text record = kw_step_record_name(s), protocol = s->resp == 3 ? TEXT("batch3") : TEXT("batch2");
    kw_step_set_fields(s, record, LIST(TEXT("protocol"), protocol, TEXT("program"), frames));
    kw_step_lock_set(s, record, TEXT(""));
    for (size_t i = 0; i < s->slot_count && s->reserve_ms; i++) s->server->reserve(s->slots[i], s->since_ms, 0);
}

/* ---- Tombstones */

static long long deadline_ms(const struct kw_step *s) {
    uint64_t deadline;
    struct kw_text id = s->id;
    return kw_text_read_number(&id, INT64_MAX / 2, &deadline) ? (long long)deadline : 0;
}

static struct kw_text tombstone_name(const struct kw_step *s, struct kw_arena *arena, int slot) {
    return kw_key_internal_name(arena, slot, "ended:", s->id);
}

bool kw_step_record_check_deadline(struct kw_step *s, int slot) {
    long long now_ms = s->server->now_ms();
    bool has_tombstone = s->server->get_expiry(tombstone_name(s, &s->scratch, slot)) != KW_NO_KEY;
    if (now_ms <= deadline_ms(s) && !has_tombstone) return true;
    kw_step_status(s, "LATE");
    kw_builder_header(&s->reply, ':', now_ms);
    return false;
}

static bool may_evict_volatile_keys(struct kw_step *s) {
    struct kw_text memory = s->server->call(&s->arena, LIST(TEXT("INFO"), TEXT("memory")), KW_CALL_READ);
    return kw_reply_is_error(memory) || kw_server_info_evicts_volatile_keys(memory);
}

static void delete_old_tombstones(struct kw_step *s, struct kw_text index, long long now_ms) {
    struct kw_text limit = kw_arena_integer(&s->arena, now_ms);
    struct kw_text reply =
        kw_step_call(s, LIST(TEXT("ZRANGEBYSCORE"), index, TEXT("0"), limit, TEXT("LIMIT"), TEXT("0"), TEXT("100")));
    struct kw_text_list expired = kw_reply_strings(&s->arena, reply);
    for (size_t i = 0; i < expired.count; i++) {
        kw_step_call(s, LIST(TEXT("DEL"), expired.items[i]));
        kw_step_call(s, LIST(TEXT("ZREM"), index, expired.items[i]));
    }
}

/* A volatile-* policy could evict a tombstone that expires. It then gets no expiry, and a later one deletes it. */
void kw_step_record_leave_tombstone(struct kw_step *s, int slot, struct kw_text outcome) {
    struct kw_text tombstone = tombstone_name(s, &s->arena, slot);
    long long now_ms = s->server->now_ms();
    long long end_ms = (deadline_ms(s) > now_ms ? deadline_ms(s) : now_ms) + TOMBSTONE_MS;
    if (!may_evict_volatile_keys(s)) {
        kw_step_call(s,
                     LIST(TEXT("SET"), tombstone, outcome, TEXT("PX"), kw_arena_integer(&s->arena, end_ms - now_ms)));
        return;
    }
    struct kw_text index = kw_key_internal_name(&s->arena, slot, "ended:", TEXT(""));
    delete_old_tombstones(s, index, now_ms);
    kw_step_call(s, LIST(TEXT("SET"), tombstone, outcome));
    kw_step_call(s, LIST(TEXT("ZADD"), index, kw_arena_integer(&s->arena, end_ms), tombstone));
}

struct kw_text kw_step_record_read_tombstone(struct kw_step *s) {
    return kw_reply_string(kw_step_call(s, LIST(TEXT("GET"), tombstone_name(s, &s->arena, s->home_slot))));
}

/* Half of the tombstone's lifetime is left as a margin, because an earlier primary's clock may have been ahead. */
bool kw_step_record_may_be_taken_over(struct kw_step *s) {
    bool may_have_expired = s->server->now_ms() > deadline_ms(s) + TOMBSTONE_MS / 2;
    return may_have_expired || kw_text_is(kw_step_record_read_tombstone(s), "GONE");
}
