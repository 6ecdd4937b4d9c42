/* The event history as clients see it (meta/history/state/history.h). Runs on the loop's thread. */
#pragma once

#include "meta/api/call.h"
#include "meta/history/state/history.h"

/* Writes the newest `count` events as in KEYWAY HISTORY. */
void kw_api_recent_events(struct kw_api_call *call, uint64_t count);

/* Returns static text. */
const char *kw_failover_outcome_name(unsigned outcome);
/* Appends a duration such as "45s" or "1h 30m", rounded up to seconds. */
void kw_api_append_duration(struct kw_str *out, uint64_t ms);
