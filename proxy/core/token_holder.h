/*
 * Tells for how long one script has held the cluster's token for undeclared keys, and so has held up all others that
 * need it. The sweep for old locks reports the holder, whichever proxy runs it. Thread-safe.
 */
#pragma once

#include "base/arg.h"

/* Records that the transaction `id` holds the token, and logs a warning if that has lasted long. */
void kw_token_holder_note(struct kw_arg id, uint64_t now_us);

/* Returns the time since the current holder was first reported, or 0 if there has been no recent report. */
uint64_t kw_token_holder_seconds(uint64_t now_us);
