/*
 * A coordinator renews the heartbeat in its record. A sweeper samples the locks, and a recovery resolves each old one.
 */
#include "module/txn/protocol/recovery_steps.h"

#include "cluster/locked_slot.h"
#include "module/txn/locks/parking.h"
#include "module/txn/locks/step_lock.h"
#include "module/txn/locks/step_record.h"

enum { MAX_SAMPLES = 512 };

static bool check_home(struct kw_step *s) {
    return kw_step_check_request(s, true) && kw_step_check_local(s, s->home_slot);
}

void kw_recovery_steps_renew(struct kw_step *s) {
    struct kw_text hop = kw_step_take(s);
    struct kw_text waits_for = kw_step_take(s);
    if (!check_home(s)) return;
    if (!kw_step_check(s, kw_step_record_exists(s), "GONE")) return;

    struct kw_text record = kw_step_record_name(s);
    struct kw_text count = kw_arena_integer(&s->arena, kw_step_get_count(s, record, TEXT("heartbeat"), 0) + 1);
    kw_step_set_fields(s, record, LIST(TEXT("heartbeat"), count, TEXT("waits_for"), waits_for));
    kw_builder_header(&s->reply, ':', kw_step_record_field(s, hop).data != NULL);
    kw_builder_header(&s->reply, ':', kw_parking_share_failures(s, hop));
    kw_builder_header(&s->reply, ':', kw_step_record_field(s, TEXT("aborted")).data != NULL);
}

void kw_recovery_steps_abort_script(struct kw_step *s, int slot) {
    struct kw_text record = kw_key_internal_name(&s->scratch, slot, "txn:", s->id);
    bool is_home = s->server->get_field(&s->scratch, record, TEXT("protocol")).data != NULL;
    if (is_home) kw_step_set_fields(s, record, LIST(TEXT("aborted"), TEXT("1")));
}

void kw_recovery_steps_inspect(struct kw_step *s) {
    if (check_home(s)) kw_builder_bulk(&s->reply, kw_step_record_field(s, TEXT("waits_for")));
}

/* Adds the record's protocol and program, followed by the digest and the text of each script. */
static void reply_with_program(struct kw_step *s) {
    struct kw_text_list fields = s->server->get_fields(&s->arena, kw_step_record_name(s));
    kw_builder_bulk(&s->reply, kw_step_record_field(s, TEXT("protocol")));
    kw_builder_bulk(&s->reply, kw_step_record_field(s, TEXT("program")));
    for (size_t i = 0; i < fields.count; i += 2) {
        if (fields.items[i].len != KW_SHA1_LEN || kw_text_contains(fields.items[i], ":")) continue;
        kw_builder_bulk(&s->reply, fields.items[i]);
        kw_builder_bulk(&s->reply, fields.items[i + 1]);
    }
}

void kw_recovery_steps_resolve(struct kw_step *s) {
    if (!check_home(s)) return;
    if (!kw_step_record_exists(s)) {
        struct kw_text outcome = kw_step_record_read_tombstone(s);
        if (outcome.len == 0) kw_step_record_leave_tombstone(s, s->home_slot, TEXT("ABORTED"));
        kw_step_status(s, kw_text_is(outcome, "GONE") ? "GONE" : "ABORTED");
        return;
    }
    /*
     * The recovery is going to delete the record. Suppose that the original coordinator has lost the reply to its
     * commit, and asks afterward. Without this tombstone, it would be told ABORTED, and run the transaction again.
     */
    if (s->flags.take_over) kw_step_record_leave_tombstone(s, s->home_slot, TEXT("GONE"));
    kw_step_status(s, "COMMITTED");
    /* No heartbeat gets through during a failover. A new primary reports another value, so a recovery starts over. */
    long long heartbeats = kw_step_get_count(s, kw_step_record_name(s), TEXT("heartbeat"), 0);
    kw_builder_header(&s->reply, ':', s->server->node->primary_since_ms + heartbeats);
    if (s->flags.take_over) reply_with_program(s);
}

void kw_recovery_steps_verify(struct kw_step *s) {
    if (!check_home(s)) return;
    if (!kw_step_check(s, !kw_step_record_may_be_taken_over(s), "GONE")) return;
    if (kw_step_record_exists(s)) kw_step_status(s, "COMMITTED");
}

/* `listed` has the IDs that are already in the reply. A parked holder is listed only if its automatic retry is due. */
static void sample_slot(struct kw_step *s, int slot, struct kw_arena_map *listed) {
    struct kw_text_list argv = LIST(TEXT("HRANDFIELD"), kw_step_lock_hash(s, slot), TEXT("16"), TEXT("WITHVALUES"));
    struct kw_text_list locks = kw_reply_strings(&s->scratch, s->server->call(&s->scratch, argv, KW_CALL_READ));
    for (size_t at = 1; at < locks.count && listed->count < MAX_SAMPLES; at += 2) {
        struct kw_text owner = kw_step_lock_parse(locks.items[at]).owner;
        if (kw_arena_map_get(listed, owner)) continue;
        bool is_parked = kw_parking_is_parked(s, slot, owner);
        if (is_parked && !kw_parking_is_retry_due(s, slot, owner)) continue;
        (void)kw_arena_map_put(listed, &s->arena, owner, sizeof(owner));
        kw_builder_bulk(&s->reply, owner);
        struct kw_locked_slot locked = {.slot = (uint16_t)slot, .is_parked = is_parked};
        kw_builder_header(&s->reply, ':', kw_locked_slot_encode(locked));
    }
}

void kw_recovery_steps_sample(struct kw_step *s) {
    struct kw_arena_map listed = {0};
    for (size_t i = 0; i < s->slot_count; i++) {
        if (!kw_step_check_request(s, true)) return;
        if (kw_step_is_local(s, s->slots[i])) sample_slot(s, s->slots[i], &listed);
    }
}
