/* Predicts the size of a transaction's reply, in bytes. Thread-safe. */
#pragma once

#include "proxy/txn/runs/work.h"

struct kw_txn_shape kw_txn_reply_size_shape(const struct kw_txn_program *program);
size_t kw_txn_reply_size_predict(struct kw_txn_shape shape);
void kw_txn_reply_size_record(struct kw_txn_shape shape, size_t bytes);
