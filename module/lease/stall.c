/*
 * Records where the replication stream stood when a primary last stalled, and when that stall ended. The server sends
 * replies only between iterations of its event loop, so no later write was acknowledged before the end of the stall.
 * The metadata leader needs this to tell lost writes from unacknowledged ones (meta/failover/loss_report.c).
 */
#include "module/lease/stall.h"

#include "module/lease/aof.h"
#include "module/server/clock.h"
#include "module/server/node_table.h"

enum {
    STALL_US = 1000 * 1000,
    /* Reading the offset builds an INFO reply. Under load, the sample is therefore up to this old. */
    SAMPLE_US = 5 * 1000,
    BURST_US = 100 * SAMPLE_US, /* after a quiet time, 100 samples are exempt from that rate */
    /* A few writes happen without a new command, such as those that a pause has postponed. */
    QUIET_SAMPLE_US = 100 * 1000,
};

bool kw_stall_may_have_written;

static uint64_t ran_us, sampled_us, stall_end_us, next_sample_us;
static long long sampled_offset, stall_offset;

static bool is_sample_due(uint64_t now_us) {
    bool may_have_changed = kw_stall_may_have_written || now_us - sampled_us >= QUIET_SAMPLE_US;
    if (!may_have_changed) return false;

    /* This is a leaky bucket: each sample advances `next_sample_us`, which may run ahead of the clock by a burst. */
    return next_sample_us <= now_us + BURST_US;
}

static void sample(uint64_t now_us) {
    sampled_offset = kw_aof_read_offset();
    sampled_us = now_us;
    kw_stall_may_have_written = false;

    if (next_sample_us < now_us) next_sample_us = now_us;
    next_sample_us += SAMPLE_US;
}

void kw_stall_on_loop(bool after_sleep) {
    uint64_t now_us = kw_server_clock_us();
    uint64_t before_us = ran_us;
    ran_us = now_us;

    bool is_cluster_primary = kw_node_table_own_id()[0] && !kw_node_table_primary_id()[0];
    if (!is_cluster_primary) return;

    if (after_sleep && is_sample_due(now_us)) sample(now_us);

    bool has_stalled = before_us && now_us - before_us >= STALL_US;
    if (has_stalled) {
        stall_offset = sampled_offset;
        stall_end_us = now_us;
    }
}

bool kw_stall_has_just_ended(void) {
    return stall_end_us && stall_end_us == ran_us;
}

void kw_stall_print_info(rm_info_context *info) {
    if (!stall_end_us) return;
    rm.InfoAddFieldLongLong(info, "stall_offset", stall_offset);
    rm.InfoAddFieldLongLong(info, "stall_ago_ms", (long long)((kw_server_clock_us() - stall_end_us) / 1000) + 1);
}
