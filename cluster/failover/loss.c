/* Estimates lost writes by comparing the replication IDs and offsets of the old and new primary. */
#include "cluster/failover/loss.h"

#include <string.h>

/* The smallest write is "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n". Anything shorter is the primary's periodic PING. */
enum { MIN_WRITE_BYTES = 20 };

static void set_loss(struct kw_loss *loss, enum kw_loss_kind accuracy, long long offset,
                     const struct kw_node_info *successor) {
    long long bytes = offset - successor->second_offset + 1;
    loss->bytes = bytes >= MIN_WRITE_BYTES ? bytes : 0;
    loss->accuracy = accuracy;
}

/* The replies to the writes that the old primary ran after its stall began had not left before the failover. */
static void set_unacknowledged(struct kw_loss *loss, const struct kw_node_info *old) {
    if (!old->stall.ago_ms) return;
    long long bytes = old->stream_offset - old->stall.offset;
    if (bytes < MIN_WRITE_BYTES) return;

    bool has_lost_earlier_write = loss->bytes - bytes >= MIN_WRITE_BYTES;
    loss->unacknowledged = has_lost_earlier_write ? bytes : loss->bytes;
}

static bool equal(const char *one, const char *other) {
    return strcmp(one, other) == 0;
}

/* Returns the size of the commands in the append-only file, including buffered ones. */
static long long aof_command_bytes(const struct kw_node_info *info) {
    return info->aof_bytes.total - info->aof_bytes.base + info->aof_bytes.buffered;
}

static void estimate_from_file(struct kw_loss *loss, const struct kw_node_info *last, const struct kw_node_info *now,
                               const struct kw_node_info *successor) {
    if (!last->aof_enabled || !now->aof_enabled) return;
    long long grown = aof_command_bytes(now) - aof_command_bytes(last);
    if (grown >= 0) set_loss(loss, KW_LOSS_APPROXIMATE, last->stream_offset + grown, successor);
}

bool kw_loss_estimate(struct kw_loss *loss, const struct kw_node_info *last, const struct kw_node_info *now,
                      const struct kw_node_info *successor) {
    *loss = (struct kw_loss){0};
    if (successor->second_offset <= 0) return false; /* not promoted yet */

    /* Until the old primary returns, its last report gives a lower bound. */
    const char *history = successor->replid2;
    bool last_in_history = equal(last->replid, history);
    if (last_in_history) set_loss(loss, KW_LOSS_AT_LEAST, last->stream_offset, successor);
    if (!now->role[0]) return false;

    /* It still has its offset, which is final once it takes no more writes. */
    if (equal(now->replid, history)) {
        set_loss(loss, KW_LOSS_EXACT, now->stream_offset, successor);
        set_unacknowledged(loss, now);
        return kw_node_info_is_replica(now) || kw_node_info_is_fenced(now);
    }

    /* It already follows its successor. A partial resynchronization proves that it had no other writes. */
    if (equal(now->replid, successor->replid)) {
        bool was_partial = equal(now->replid2, history);
        if (was_partial) *loss = (struct kw_loss){.accuracy = KW_LOSS_EXACT};
        return true;
    }

    /* It has restarted. */
    if (now->loading) return false;
    if (last_in_history) estimate_from_file(loss, last, now, successor);
    return true;
}
