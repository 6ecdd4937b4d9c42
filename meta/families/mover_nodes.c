/* Builds the family mover's commands to the primaries from its state. module/families/family_move.c serves them. */
#include "base/clock.h"
#include "meta/families/mover_internal.h"

enum { ROUND_BYTES = 512 << 10 }; /* from all shards together, because one shard may receive all of it */

static struct kw_node_command start_call(const struct kw_family_mover *mover, const char *action) {
    struct kw_node_command call = {0};
    kw_node_command_words(&call, "KW.MOVE %s %llu", action, (unsigned long long)kw_family_mover_record_serial(mover));
    return call;
}

void kw_family_mover_nodes_set(struct kw_family_mover *mover, struct kw_family_shard *shard,
                               const struct kw_families *to) {
    const char *phase = kw_family_mover_state_phase(mover->state);
    KW_ASSERT(phase);
    const struct kw_families *from = kw_family_mover_state_is_changing(mover->state) ? mover->from : &kw_families_none;
    const struct kw_arg fields[] = {
        kw_arg_of(phase),
        kw_families_encoded(from),
        kw_families_encoded(to),
        kw_family_mover_record_value(mover, KW_FAMILIES_ROW),
        kw_family_mover_record_value(mover, KW_FAMILIES_CHANGE),
    };

    mover->sent_states++;
    struct kw_node_command call = start_call(mover, "SET");
    kw_node_command_number(&call, (long long)mover->sent_states);
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) kw_node_command_arg(&call, fields[i].data, fields[i].len);

    shard->has_failed = false;
    kw_family_round_send(shard, &call, kw_family_mover_state_needs_replicas(mover->state), NULL);
}

void kw_family_mover_nodes_enter(struct kw_family_mover *mover, enum kw_mover_state state) {
    KW_ASSERT(kw_family_mover_state_runs_rounds(state));
    kw_family_mover_state_enter(mover, state);

    mover->round.command = KW_ROUND_SET;
    mover->sent_ms = kw_clock_ms();
    for (unsigned i = 0; i < mover->round.count; i++)
        kw_family_mover_nodes_set(mover, &mover->round.shards[i], mover->to);
}

void kw_family_mover_nodes_start(struct kw_family_mover *mover) {
    KW_ASSERT(kw_family_mover_state_sends_keys(mover->state));
    struct kw_node_command owners = {0};
    kw_family_round_append_owners(&mover->round, &owners);

    mover->round.command = KW_ROUND_START;
    for (unsigned i = 0; i < mover->round.count; i++) {
        struct kw_node_command call = start_call(mover, "START");
        kw_node_command_number(&call, (long long)mover->sent_states);
        kw_node_command_append(&call, &owners);
        kw_family_round_send(&mover->round.shards[i], &call, false, NULL);
    }
    kw_node_command_deinit(&owners);
}

/* Returns how much a shard may send. The `senders`, which still have much to send, share most of a round. */
static unsigned budget_bytes(const struct kw_family_mover *mover, const struct kw_family_shard *shard,
                             unsigned senders) {
    if (!kw_family_mover_state_sends_keys(mover->state)) return 0;
    if (senders == 0 || shard->progress.is_done) return ROUND_BYTES / mover->round.count;
    return ROUND_BYTES / senders;
}

void kw_family_mover_nodes_next(struct kw_family_mover *mover, unsigned gap_ms) {
    KW_ASSERT(kw_family_mover_state_runs_rounds(mover->state));
    struct kw_family_round *round = &mover->round;
    unsigned senders = 0;
    for (unsigned i = 0; i < round->count; i++) senders += !round->shards[i].progress.is_done;

    round->command = KW_ROUND_NEXT;
    mover->sent_ms = kw_clock_ms();
    for (unsigned i = 0; i < round->count; i++) {
        struct kw_family_shard *shard = &round->shards[i];
        bool may_lack_phase = shard->has_failed && kw_family_mover_state_is_deleting(mover->state);
        if (may_lack_phase) kw_family_mover_nodes_set(mover, shard, mover->to);

        struct kw_node_command call = start_call(mover, "NEXT");
        kw_node_command_number(&call, budget_bytes(mover, shard, senders));
        kw_node_command_arg(&call, shard->ack.data, shard->ack.len);
        kw_family_round_send(shard, &call, kw_family_mover_state_needs_replicas(mover->state), NULL);
    }
    round->gap_ms = gap_ms;
}

void kw_family_mover_nodes_apply(struct kw_family_mover *mover, unsigned gap_ms) {
    KW_ASSERT(mover->round.command == KW_ROUND_NEXT);
    mover->round.command = KW_ROUND_APPLY;
    struct kw_node_command prefix = start_call(mover, "APPLY");
    kw_family_round_apply(&mover->round, &prefix);
    kw_node_command_deinit(&prefix);

    /* If no shard had anything to send, no reply will schedule the next step. */
    if (mover->round.waiting)
        mover->round.gap_ms = gap_ms;
    else
        kw_task_schedule(&mover->task, gap_ms ? gap_ms : 1);
}
