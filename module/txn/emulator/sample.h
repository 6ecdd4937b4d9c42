/* SINTERCARD and ZINTERCARD with LIMIT, which can stop early. */
#pragma once

#include "module/txn/emulator/emulator.h"

/* Returns the positive LIMIT of such a command, or else 0. */
long long kw_emulator_sample_limit(const struct kw_emulator *e);

/*
 * Returns the command's reply if a few members of its smallest input, which has `length` of them, reach its limit.
 * Returns an empty text if the inputs must be intersected entirely.
 */
struct kw_text kw_emulator_sample_reach_limit(struct kw_emulator *e, size_t smallest, long long length);
