/*
 * Traffic and latency of the last hour, for the lines of the status page. Workers hand in what they have counted at
 * their own tick, so that none is woken for it. Any thread; each call takes a lock.
 */
#ifndef KW_PROXY_CORE_HISTORY_H
#define KW_PROXY_CORE_HISTORY_H

#include <stdint.h>

#include "base/str.h"
#include "proxy/core/stats.h"

struct kw_history;

/* Times are those of the monotonic clock. */
struct kw_history *kw_history_new(uint64_t now_us);
void kw_history_free(struct kw_history *history);

/* Adds what `stats` has counted since the last call. On the thread that owns `stats`. */
void kw_history_take(struct kw_history *history, struct kw_stats *stats, uint64_t now_us);

/* Writes a RESP3 map: `step` in seconds, and `points`, oldest first, each [commands, errors, p50, p99] of a step. */
void kw_history_print(struct kw_history *history, uint64_t now_us, struct kw_str *out);

#endif
