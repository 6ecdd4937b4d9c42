/* Finds the slots that transactions keep using together. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Creates and frees scheduler->affinity. */
void kw_txn_affinity_init(struct kw_txn_scheduler *scheduler);
void kw_txn_affinity_deinit(struct kw_txn_scheduler *scheduler);

/* Records that a blocked client pops from a key in this slot, which should therefore stay where it is. */
void kw_txn_affinity_note_pop(struct kw_txn_scheduler *scheduler, unsigned slot);

/* Records which keys and slots a finished transaction has used together. */
void kw_txn_affinity_record(struct kw_txn_scheduler *scheduler, const struct kw_txn_program *program,
                            const struct kw_txn_summary *summary, uint64_t elapsed_us);
