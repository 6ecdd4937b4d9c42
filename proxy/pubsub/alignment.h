/*
 * Finds a moment at which two nodes have delivered the same broadcast messages, so that a worker can switch from one
 * stream to the other. Messages have no IDs, so this counts them by their content. Does no I/O.
 *
 * In a round, every node that may publish sends a marker. The round ends when both streams have had all markers, and
 * thus every message from before its start. If neither stream has had a content during a whole round, both have had it
 * equally often. From then on, the difference between the two counts is exact.
 */
#pragma once

#include "base/table.h"

/* Initialize with zeros. */
struct kw_alignment {
    struct kw_table contents; /* owned; those for which the streams may differ */
    size_t inexact;           /* of those, the ones whose difference is unknown */
    uint64_t round;
    bool has_baseline; /* a round has ended, so any other content is aligned */
};

/* Frees the contents, and starts over. */
void kw_alignment_deinit(struct kw_alignment *alignment);

/* Call it before sending the markers. An earlier round that has not ended is abandoned. */
void kw_alignment_begin_round(struct kw_alignment *alignment);
void kw_alignment_end_round(struct kw_alignment *alignment);

/*
 * Counts a message of one stream. `is_covered` means that both nodes had its subscription when the last complete round
 * began. Returns false if the streams differ too much, after which the caller must start over.
 */
bool kw_alignment_add(struct kw_alignment *alignment, uint32_t content, bool is_from_new, bool is_covered);

static inline bool kw_alignment_is_reached(const struct kw_alignment *alignment) {
    return alignment->has_baseline && alignment->contents.count == 0;
}
