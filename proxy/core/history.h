/*
 * The last hour of traffic and latency, for the status page's charts. Each worker submits its counters on its own tick,
 * so none is woken for it. Thread-safe: each call takes a lock.
 */
#ifndef KW_PROXY_CORE_HISTORY_H
#define KW_PROXY_CORE_HISTORY_H

#include <stdint.h>

#include "base/str.h"
#include "proxy/core/stats.h"

struct kw_history;

/* All times are monotonic. */
struct kw_history *kw_history_new(uint64_t now_us);
void kw_history_free(struct kw_history *history);

/* Records the change in `stats` since the last call. Call it on the thread that owns `stats`. */
void kw_history_record(struct kw_history *history, struct kw_stats *stats, uint64_t now_us);

/* Writes a RESP3 map: `step` in seconds, and `points`, oldest first, each [commands, errors, p50, p99] of a step. */
void kw_history_print(struct kw_history *history, uint64_t now_us, struct kw_str *out);

#endif
