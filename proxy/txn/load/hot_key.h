/* Chooses a transaction's home among its contended keys. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Returns the index of the program's most contended key, or SIZE_MAX if none is contended. */
size_t kw_txn_hot_key_find(struct kw_worker *worker, const struct kw_txn_program *program);

/*
 * A transaction with two hot keys on different shards must lock one of them. If that happens often, the key is
 * disputed: every transaction on it is likely to meet a lock, even if the key is its home. The first function records
 * which keys a transaction with this home locks. The second returns true if a program has a disputed key.
 */
void kw_txn_hot_key_note_disputes(struct kw_worker *worker, const struct kw_txn_program *program, unsigned home_slot);
bool kw_txn_hot_key_is_disputed(struct kw_worker *worker, const struct kw_txn_program *program);
