/* See loss.h. */
#include "cluster/failover/loss.h"

#include <string.h>

/* Less cannot be a write: "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n". A primary sends its replicas a PING now and then. */
enum { SMALLEST_WRITE = 20 };

static void set(struct kw_loss *loss, enum kw_loss_kind how, long long offset, const struct kw_node_info *successor) {
    long long bytes = offset - successor->second_offset + 1;
    loss->bytes = bytes >= SMALLEST_WRITE ? bytes : 0;
    loss->how = how;
}

static bool same(const char *one, const char *other) {
    return strcmp(one, other) == 0;
}

/* Bytes of commands in the append-only file, what waits to be written included. */
static long long logged(const struct kw_node_info *info) {
    return info->aof_size - info->aof_base_size + info->aof_buffer;
}

bool kw_loss_count(struct kw_loss *loss, const struct kw_node_info *last, const struct kw_node_info *now,
                   const struct kw_node_info *successor) {
    const char *history = successor->replid2;
    bool knew = same(last->replid, history);
    *loss = (struct kw_loss){0};
    if (successor->second_offset <= 0) return false; /* it was not promoted yet */
    if (knew) set(loss, KW_LOSS_AT_LEAST, last->stream_offset, successor);
    if (!now->role[0]) return false;
    if (same(now->replid, history)) {
        set(loss, KW_LOSS_EXACT, now->stream_offset, successor);
        return kw_node_info_is_replica(now);
    }
    if (same(now->replid, successor->replid)) { /* it has the successor's data already */
        if (same(now->replid2, history)) *loss = (struct kw_loss){.how = KW_LOSS_EXACT};
        return true;
    }
    if (now->loading) return false;
    long long grown = logged(now) - logged(last);
    if (knew && last->appending && now->appending && grown >= 0) {
        set(loss, KW_LOSS_ABOUT, last->stream_offset + grown, successor);
    }
    return true;
}
