/* Creates the coordinator's state, and makes the changes to it that several phases need. */
#include "cluster/txn/state/state.h"

#include <string.h>

#include "base/alloc.h"

struct kw_txn *kw_txn_state_new(struct kw_txn_program *program, const struct kw_txn_options *options,
                                const struct kw_txn_time *time) {
    KW_ASSERT(options->cluster.shard_of && options->cluster.locking);
    KW_ASSERT(options->hop_script && options->read_script && options->runner);
    struct kw_txn *txn = kw_calloc(1, sizeof(*txn));
    txn->program = *program;
    *program = (struct kw_txn_program){0};
    txn->options = *options;
    txn->time = *time;
    txn->since_ms = time->wall_ms;
    txn->attempt.started_us = time->now_us;
    txn->progress_us = time->now_us - options->waited_us;
    txn->renew_us = time->now_us + KW_TXN_RENEW_US;
    txn->deadline_ms = KW_TXN_DEADLINE_MS;
    txn->summary.better_home = SIZE_MAX;
    txn->replies = kw_calloc(txn->program.command_count + 1, sizeof(*txn->replies));
    txn->random = time->now_us | 1;
    for (const char *at = options->name; *at; at++) txn->random = (txn->random * 31 + (unsigned char)*at) | 1;
    return txn;
}

void kw_txn_state_grow_replies(struct kw_txn *txn, size_t count) {
    txn->replies = kw_realloc(txn->replies, (txn->program.command_count + 1) * sizeof(*txn->replies));
    memset(txn->replies + count, 0, (txn->program.command_count + 1 - count) * sizeof(*txn->replies));
}

/* This is xorshift64. */
uint64_t kw_txn_state_random(struct kw_txn *txn) {
    txn->random ^= txn->random << 13;
    txn->random ^= txn->random >> 7;
    return txn->random ^= txn->random << 17;
}

void kw_txn_state_clear_journal(struct kw_txn_hops *hops) {
    hops->segment_count = hops->last_position = hops->slow_hops = hops->replays_until = 0;
    hops->barren.hops = hops->barren.calls = 0;
    kw_str_clear(&hops->segments);
    /* The entries stay, because their shards may still have coroutines to free. */
    struct kw_txn_coroutine *all = (void *)hops->coroutines.data;
    for (size_t i = 0; i < hops->coroutines.len / sizeof(*all); i++)
        all[i] = (struct kw_txn_coroutine){.shard = all[i].shard};
}

void kw_txn_state_rewind_hops(struct kw_txn_hops *hops) {
    hops->cursor = hops->count = 0;
    hops->at_home = true;
    hops->written_keys = 0;
    hops->kept = (struct kw_txn_kept){0};
    hops->kept_releases_home = false;
    kw_txn_state_clear_journal(hops);
}

void kw_txn_state_drop_copy(struct kw_txn *txn) {
    struct kw_txn_copy *copy = txn->hops.copy;
    if (!copy) return;
    struct kw_str *strings[] = {&copy->source, &copy->copy,   &copy->from,    &copy->to,
                                &copy->part,   &copy->stored, &copy->next_to, &copy->next_part};
    for (size_t i = 0; i < KW_ARRAY_LEN(strings); i++) kw_str_deinit(strings[i]);
    kw_free(copy);
    txn->hops.copy = NULL;
}

struct kw_txn_draft *kw_txn_state_find_draft(const struct kw_txn *txn, const struct kw_txn_key *source) {
    struct kw_txn_draft *draft = txn->drafts;
    while (draft && draft->source != source) draft = draft->next;
    return draft;
}

void kw_txn_state_drop_drafts(struct kw_txn *txn) {
    for (struct kw_txn_draft *draft; (draft = txn->drafts); kw_free(draft)) {
        struct kw_str *strings[] = {&draft->name, &draft->version, &draft->cursor, &draft->part, &draft->next_part};
        for (size_t i = 0; i < KW_ARRAY_LEN(strings); i++) kw_str_deinit(strings[i]);
        txn->drafts = draft->next;
    }
}

bool kw_txn_state_has_remote_key(const struct kw_txn *txn, const struct kw_slot_set *except) {
    unsigned home = kw_txn_shard(txn, txn->home_slot);
    for (size_t i = 0; i < txn->program.key_count; i++) {
        unsigned slot = txn->program.keys[i]->slot;
        if (kw_txn_shard(txn, slot) == home) continue;
        if (!except || !kw_slot_set_has(except, slot)) return true;
    }
    return false;
}

/* A recovery does not know what a script can do, and all coordinators must agree, so every script counts. */
bool kw_txn_state_may_need_token(const struct kw_txn *txn) {
    if (!txn->attempt.has_token || !txn->program.needs_hops) return false;
    for (size_t i = txn->hops.cursor; i < txn->program.command_count; i++) {
        enum kw_txn_kind kind = txn->program.commands[i].kind;
        if (kind == KW_TXN_SCRIPT || kind == KW_TXN_EMULATED) return true;
    }
    return false;
}

bool kw_txn_state_has_sent_all(const struct kw_txn *txn) {
    if (txn->phase == KW_PHASE_FINISHED) return true;
    /* Without a reply, another attempt follows the release. */
    if (txn->phase != KW_PHASE_RELEASING || !kw_txn_has_reply(txn)) return false;
    return txn->planned && !txn->unsent;
}
