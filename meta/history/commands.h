/* The event history as clients see it (meta/history/state/history.h). Runs on the loop's thread. */
#pragma once

#include "meta/api/api.h"
#include "meta/history/state/history.h"

/* Writes the newest `count` events as in KEYWAY HISTORY. */
void kw_history_commands_write_recent(struct kw_api_call *call, uint64_t count);
