/*
 *   LOCKING or BEGINNING, refused with LARGE -> RELEASING -> STARTING -> DRAFTING ... -> STARTING
 *
 * The transaction has no locks and no record during this phase, so its proxy can die without a recovery. The nodes
 * check every draft before they use it. If one is given up, the value is copied under the locks instead.
 */
#include "cluster/txn/commit/drafting.h"

#include "cluster/txn/commit/phase.h"

enum {
    MAX_FAILURES = 3,             /* of a source that keeps being replaced, or of a node that keeps failing */
    UNAVAILABLE_PAUSE_US = 50000, /* before a draft asks an unavailable node again */
};

bool kw_txn_drafting_is_due(const struct kw_txn *txn) {
    for (const struct kw_txn_draft *draft = txn->drafts; draft; draft = draft->next)
        if (!draft->has_ended && (!draft->has_caught_up || draft->has_part)) return true;
    return false;
}

static void start_over(struct kw_txn_draft *draft) {
    kw_str_clear(&draft->version);
    kw_str_clear(&draft->cursor);
    kw_str_clear(&draft->part);
    draft->has_part = draft->has_caught_up = false;
}

static void keep_next_part(struct kw_txn_draft *draft) {
    struct kw_str written = draft->part;
    draft->part = draft->next_part;
    draft->next_part = written;
    draft->has_part = draft->has_read && !draft->is_local;
}

/* Both nodes must have taken part. Otherwise, the request would never time out while one of them is down. */
static bool has_progressed(const struct kw_txn_draft *draft) {
    return draft->cursor.len > 0;
}

/* Returns false if a node is unavailable. */
static bool review(struct kw_txn_draft *draft) {
    if (draft->status == KW_STATUS_OK) {
        keep_next_part(draft);
        return true;
    }
    bool is_unavailable = kw_txn_status_is_refused(draft->status) || draft->status == KW_STATUS_LOST;
    bool may_work_later = is_unavailable || draft->status == KW_STATUS_GONE;
    if (!is_unavailable || has_progressed(draft)) draft->failures++;
    draft->has_ended = !may_work_later || draft->failures == MAX_FAILURES;
    start_over(draft);
    return !is_unavailable;
}

void kw_txn_drafting_end_round(struct kw_txn *txn) {
    KW_ASSERT(txn->phase == KW_PHASE_DRAFTING && !txn->attempt.committed);
    bool is_available = true, progresses = true;
    for (struct kw_txn_draft *draft = txn->drafts; draft; draft = draft->next) {
        if (draft->has_ended) continue;
        is_available &= review(draft);
        progresses &= has_progressed(draft);
    }
    if (progresses) txn->progress_us = txn->time.now_us;

    bool continues = kw_txn_drafting_is_due(txn) && !kw_txn_has_reply(txn) && !txn->is_outdated;
    /* A request that its proxy does not map again passes through STARTING, and continues here. */
    kw_txn_phase_enter(txn, continues ? KW_PHASE_DRAFTING : KW_PHASE_STARTING,
                       is_available ? 0 : txn->time.now_us + UNAVAILABLE_PAUSE_US);
}

void kw_txn_drafting_offer(struct kw_txn *txn, struct kw_txn_copy *copy) {
    const struct kw_txn_key *source =
        kw_txn_program_find_key(&txn->program, (struct kw_arg){copy->source.data, copy->source.len});
    struct kw_txn_draft *draft = kw_txn_state_find_draft(txn, source);
    if (!draft || draft->has_ended) return;
    if (source->destination->slot != kw_slot_of_key(copy->copy.data, copy->copy.len)) return;
    KW_ASSERT(draft->has_caught_up && !draft->has_part);
    draft->has_ended = true;
    copy->draft = draft;
}
