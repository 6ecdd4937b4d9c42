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

static void set_unacknowledged(struct kw_loss *loss, const struct kw_node_info *old) {
    long long bytes = old->stall.ago_ms ? old->stream_offset - old->stall.offset : 0;
    if (bytes >= MIN_WRITE_BYTES) loss->unacknowledged = loss->bytes - bytes < MIN_WRITE_BYTES ? loss->bytes : bytes;
}

static bool equal(const char *one, const char *other) {
    return strcmp(one, other) == 0;
}

/* Returns the size of the commands in the append-only file, including buffered ones. */
static long long aof_command_bytes(const struct kw_node_info *info) {
    return info->aof_size - info->aof_base_size + info->aof_buffer;
}

bool kw_loss_estimate(struct kw_loss *loss, const struct kw_node_info *last, const struct kw_node_info *now,
                      const struct kw_node_info *successor) {
    const char *history = successor->replid2;
    bool last_in_history = equal(last->replid, history);
    *loss = (struct kw_loss){0};
    if (successor->second_offset <= 0) return false; /* not promoted yet */
    if (last_in_history) set_loss(loss, KW_LOSS_AT_LEAST, last->stream_offset, successor);
    if (!now->role[0]) return false;
    if (equal(now->replid, history)) {
        set_loss(loss, KW_LOSS_EXACT, now->stream_offset, successor);
        set_unacknowledged(loss, now);
        return kw_node_info_is_replica(now) || kw_node_info_is_fenced(now);
    }
    if (equal(now->replid, successor->replid)) { /* already resynchronized from the successor */
        if (equal(now->replid2, history)) *loss = (struct kw_loss){.accuracy = KW_LOSS_EXACT};
        return true;
    }
    if (now->loading) return false;
    long long grown = aof_command_bytes(now) - aof_command_bytes(last);
    if (last_in_history && last->aof_enabled && now->aof_enabled && grown >= 0) {
        set_loss(loss, KW_LOSS_APPROXIMATE, last->stream_offset + grown, successor);
    }
    return true;
}
