/* Keeps the latest sample exactly, and earlier ones a short time apart. A period without writes takes one sample. */
#include "cluster/failover/write_history.h"

#include <string.h>

#include "cluster/failover/witness.h"

enum { SAMPLE_GAP_MS = 200 };

static void make_room(struct kw_write_history *history) {
    struct kw_write_sample *samples = history->samples;
    bool replaces_newest = history->count >= 2 && samples[0].at_ms - samples[1].at_ms < SAMPLE_GAP_MS;
    if (replaces_newest) return;
    if (history->count < KW_WRITE_HISTORY_SAMPLES) history->count++;
    memmove(samples + 1, samples, (history->count - 1) * sizeof(*samples));
}

void kw_write_history_add(struct kw_write_history *history, const struct kw_node_info *primary, uint64_t at_ms) {
    KW_ASSERT(!kw_node_info_is_replica(primary));
    if (strcmp(history->latest.replid, primary->replid) != 0) {
        memcpy(history->latest.replid, primary->replid, sizeof(primary->replid));
        history->count = 0;
    }
    long long growth = primary->offset - history->latest.offset - (primary->mark_bytes - history->mark_bytes);
    bool has_written = growth != 0 && growth != KW_WRITE_HISTORY_PING_BYTES;
    if (has_written || history->count == 0) {
        make_room(history);
        history->samples[0].offset = primary->offset;
    }
    history->samples[0].at_ms = at_ms;
    history->latest.offset = primary->offset;
    history->mark_bytes = primary->mark_bytes;
}

long long kw_write_history_offset_at(const struct kw_write_history *history, uint64_t at_ms) {
    long long offset = -1;
    for (unsigned i = 0; i < history->count && history->samples[i].at_ms >= at_ms; i++)
        offset = history->samples[i].offset;
    return offset;
}

bool kw_write_history_is_ahead_of(const struct kw_write_history *history, const struct kw_node_info *replica) {
    if (history->count == 0 || strcmp(replica->replid, history->latest.replid) != 0) return false;
    return replica->offset < history->samples[0].offset;
}

const struct kw_write_sample *kw_write_history_find(const struct kw_write_history *history,
                                                    const struct kw_node_info *replica) {
    if (!kw_witness_is_valid(replica) || replica->diverged) return NULL;
    if (strcmp(replica->replid, history->latest.replid) != 0) return NULL;
    for (unsigned i = 0; i < history->count; i++) {
        if (history->samples[i].offset <= replica->offset) return &history->samples[i];
    }
    return NULL;
}
