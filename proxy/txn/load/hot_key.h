/* Chooses a transaction's home among its contended keys. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Returns the index of the program's most contended key, or SIZE_MAX if none is contended. */
size_t kw_txn_hot_key_find(struct kw_worker *worker, const struct kw_txn_program *program);
