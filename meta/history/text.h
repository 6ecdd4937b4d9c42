/* The wording that the history shares with other replies. Thread-safe. */
#pragma once

#include "base/str.h"

/* Returns static text. */
const char *kw_history_text_outcome(unsigned outcome);
/* Appends a duration such as "45s" or "1h 30m", rounded up to seconds. */
void kw_history_text_append_duration(struct kw_str *out, uint64_t ms);
