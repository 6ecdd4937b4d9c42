/*
 * Finds the slots that transactions keep using together, so that the metadata leader can move them to one shard
 * (meta/migration/affinity.h).
 *
 * A transaction's anchor is the lowest of its most frequently used slots, so that scripts whose keys overlap agree on
 * it. Among those, a slot from which blocked clients pop comes first.
 *
 * Each other slot remembers one anchor and the time that transactions with it have taken. Transactions with other
 * anchors reduce that time faster (a weighted Boyer-Moore majority vote), so a slot whose partners keep changing never
 * qualifies. Counting time instead of transactions makes a pair that is slow because of network latency qualify as soon
 * as one that is merely frequent. A transaction also gets a part of the time since the worker's previous one, so a
 * steady workload qualifies within seconds even at a low rate. All workloads share that time, so it does not help a
 * pair that is one of many.
 */
#include "proxy/txn/placement/affinity.h"

#include <limits.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/family_patterns.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/txn/placement/advice.h"

enum {
    ROUND_US = 10 * 1000 * 1000, /* interval at which all costs are reset */
    THRESHOLD_US = 200 * 1000,   /* about what it costs to migrate a slot with 10,000 small keys */
    MIN_COST_US = 1000,
    MAX_COST_US = THRESHOLD_US / 10,           /* so that one stall does not move a slot */
    MAX_SERIAL_COST_US = THRESHOLD_US / 3 + 1, /* for a transaction that has not shared a stall with the previous one */
    INTERVAL_DIVISOR = 20,                     /* a worker's only workload reaches the threshold in 4 seconds */
    OTHER_ANCHOR_WEIGHT = 4,
};

struct kw_txn_affinity {
    struct kw_txn_partner {
        uint16_t anchor;
        bool has_queue; /* a key of one that the leader may learn */
        bool has_pops;  /* of blocked clients, in this round */
        uint32_t cost_us;
        uint32_t uses, last_use; /* transactions in this round, and the value of `recorded` at the last one */
    } partners[KW_SLOT_COUNT];
    uint32_t recorded;
    uint64_t round_us, distributed_us;
    uint64_t charged_us; /* when the last transaction on several declared slots ended */
};

void kw_txn_affinity_init(struct kw_txn_scheduler *scheduler) {
    scheduler->affinity = kw_calloc(1, sizeof(*scheduler->affinity));
}

void kw_txn_affinity_deinit(struct kw_txn_scheduler *scheduler) {
    kw_free(scheduler->affinity);
}

static void vote(struct kw_txn_scheduler *scheduler, uint16_t slot, uint16_t anchor, uint32_t cost_us) {
    KW_ASSERT(slot != anchor && anchor < KW_SLOT_COUNT);
    struct kw_txn_partner *partner = &scheduler->affinity->partners[slot];
    if (partner->cost_us >= THRESHOLD_US) return;
    if (partner->anchor == anchor) {
        partner->cost_us += cost_us;
        if (partner->cost_us >= THRESHOLD_US)
            kw_worker_leader_notify(scheduler->worker, "TOGETHER", (const unsigned[]){slot, anchor, partner->has_queue},
                                    3);
    } else if (partner->cost_us > OTHER_ANCHOR_WEIGHT * cost_us) {
        partner->cost_us -= OTHER_ANCHOR_WEIGHT * cost_us;
    } else {
        partner->anchor = anchor;
        partner->cost_us = cost_us;
    }
}

static uint64_t clamp(uint64_t value, uint64_t min, uint64_t max) {
    return value < min ? min : value > max ? max : value;
}

/* Returns a transaction's cost. Co-located slots are charged the distributed average, so that they stay together. */
static uint32_t cost_of(struct kw_txn_scheduler *scheduler, bool distributed, uint64_t elapsed_us) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker), interval_us = now_us - scheduler->affinity->charged_us;
    scheduler->affinity->charged_us = now_us;
    uint64_t min_us = clamp(interval_us / INTERVAL_DIVISOR, MIN_COST_US, MAX_COST_US);
    uint64_t max_us = clamp(interval_us, MAX_COST_US, MAX_SERIAL_COST_US);
    uint64_t cost_us = clamp(distributed ? elapsed_us : scheduler->affinity->distributed_us, min_us, max_us);
    if (distributed) scheduler->affinity->distributed_us = (3 * scheduler->affinity->distributed_us + cost_us) / 4;
    return (uint32_t)cost_us;
}

void kw_txn_affinity_note_pop(struct kw_txn_scheduler *scheduler, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    scheduler->affinity->partners[slot].has_pops = true;
}

/*
 * The lowest rank wins. Blocked clients lose their tickets when their list migrates, and a trim can remove their
 * elements before they have joined the queue on the new node. So the destination of a BLMOVE follows its source.
 */
static unsigned rank_as_anchor(const struct kw_txn_scheduler *scheduler, unsigned slot) {
    return scheduler->affinity->partners[slot].has_pops ? slot : KW_SLOT_COUNT + slot;
}

/* Counts a use of each declared key's slot. Returns false, and chooses no anchor, unless there are several slots. */
static bool choose_anchor(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program, uint16_t *anchor) {
    uint32_t max_uses = 0;
    unsigned slot_count = 0;
    scheduler->affinity->recorded++;
    for (size_t i = 0; i < program->key_count; i++) {
        struct kw_txn_partner *partner = &scheduler->affinity->partners[program->keys[i]->slot];
        if (!program->keys[i]->declared || partner->last_use == scheduler->affinity->recorded) continue;
        partner->last_use = scheduler->affinity->recorded;
        slot_count++;
        if (++partner->uses > max_uses) max_uses = partner->uses;
    }
    if (slot_count < 2) return false;

    unsigned best_rank = UINT_MAX;
    for (size_t i = 0; i < program->key_count; i++) {
        const struct kw_txn_key *key = program->keys[i];
        bool is_frequent = scheduler->affinity->partners[key->slot].uses >= max_uses - max_uses / 8;
        if (key->declared && is_frequent) best_rank = MIN(best_rank, rank_as_anchor(scheduler, key->slot));
    }
    *anchor = (uint16_t)(best_rank % KW_SLOT_COUNT);
    return true;
}

static void mark_queue_slots(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program) {
    for (size_t i = 0; i < program->key_count; i++) {
        const struct kw_txn_key *key = program->keys[i];
        struct kw_arg name = kw_family_patterns_strip_learned(key->name);
        scheduler->affinity->partners[key->slot].has_queue |= !kw_slot_has_tag(name.data, name.len);
    }
}

void kw_txn_affinity_record(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program,
                            const struct kw_txn_summary *summary, uint64_t elapsed_us) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    if (now_us - scheduler->affinity->round_us > ROUND_US) {
        memset(scheduler->affinity->partners, 0, sizeof(scheduler->affinity->partners));
        scheduler->affinity->round_us = now_us;
    }
    if (kw_txn_advice_sample(scheduler->worker->server, program, summary, elapsed_us))
        mark_queue_slots(scheduler, program);
    uint16_t anchor;
    if (!choose_anchor(scheduler, program, &anchor)) return;
    uint32_t cost_us = cost_of(scheduler, summary->distributed, elapsed_us);
    for (size_t i = 0; i < program->key_count && summary->ran; i++) {
        const struct kw_txn_key *key = program->keys[i];
        if (key->declared && key->slot != anchor) vote(scheduler, key->slot, anchor, cost_us);
    }
}
