/*
 * Relates a primary's replication offsets to time, from the INFO replies that a metadata node receives. That shows how
 * many seconds of writes a replica lacks. The primary's periodic PING and the proxies' marks raise the offset too, but
 * are not writes.
 *
 * No clock or I/O. Times are in milliseconds on the caller's monotonic clock. A zeroed history is empty.
 */
#pragma once

#include "cluster/nodes/node_info.h"

enum {
    KW_WRITE_HISTORY_SAMPLES = 64,
    KW_WRITE_HISTORY_PING_BYTES = 14, /* "*1\r\n$4\r\nPING\r\n"; every write is longer */
};

struct kw_write_history {
    struct kw_replication_position latest; /* as last reported, including any PING */
    long long mark_bytes;                  /* likewise */
    unsigned count;
    /* A replica that has reached `offset` has every write from before `at_ms`. The newest sample comes first. */
    struct kw_write_sample {
        uint64_t at_ms;
        long long offset;
    } samples[KW_WRITE_HISTORY_SAMPLES];
};

/* Adds a primary's INFO, which was requested at `at_ms`. Another replication ID starts the history over. */
void kw_write_history_add(struct kw_write_history *history, const struct kw_node_info *primary, uint64_t at_ms);

/* Returns the lowest offset that is known to include every write from before `at_ms`, or -1 if there is none. */
long long kw_write_history_offset_at(const struct kw_write_history *history, uint64_t at_ms);

/* Returns true if the replica follows this history, and its report lacks the latest write. */
bool kw_write_history_is_ahead_of(const struct kw_write_history *history, const struct kw_node_info *replica);

/* Returns the newest sample that the replica has reached, or NULL. The pointer is valid until the history changes. */
const struct kw_write_sample *kw_write_history_find(const struct kw_write_history *history,
                                                    const struct kw_node_info *replica);
