/* The steps that copy a large value in parts, as a draft or under the transaction's locks. */
#pragma once

#include "cluster/txn/state/state.h"

/* Creates the steps of the phase DRAFTING or COPYING. */
void kw_txn_copy_plan(struct kw_txn *txn);

/* Reads the fields of such a step that has succeeded. */
void kw_txn_copy_take_reply(struct kw_txn *txn, const struct kw_txn_step *step, struct kw_resp_reader *reader);

/* Reads the fields of the status LARGE, and adds a draft for each of those keys. */
void kw_txn_copy_take_large_keys(struct kw_txn *txn, struct kw_resp_reader *reader);
