/* Observes and reports the Redis nodes that cannot write to disk. cluster/failover/disk_failure.c decides. */
#include "base/alloc.h"
#include "base/log.h"
#include "meta/failover/internal.h"
#include "meta/history/state/history.h"

void kw_failover_disk_track(struct kw_failover *failover) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        struct kw_failover_saves *saves = &failover->node_states[i].saves;
        const struct kw_probe *probe = kw_failover_node_running_probe(failover, (int)i);
        if (!probe || !probe->info.disk.save_failed) {
            *saves = (struct kw_failover_saves){.last_failed_ms = saves->last_failed_ms};
            continue;
        }

        if (!saves->failing_since_ms) saves->failing_since_ms = probe->info_ms;
        saves->last_failed_ms = probe->info_ms;
        /* Whether a failed save stops writes depends on the node's settings, so the write probe decides. */
        saves->block_writes = kw_maintenance_problem_is_misconf(failover->maintenance, probe->id);
    }
}

void kw_failover_disk_report(struct kw_failover *failover, unsigned primary) {
    const char *name = kw_failover_node_name(&failover->map->nodes[primary]);
    kw_log(KW_LOG_WARNING,
           "failover: Primary %s cannot write to disk, so a replica is replacing it. The node may exit. Free up space "
           "on its disk, then start it again.",
           name);

    unsigned *shards = kw_history_map_shard_ids(kw_failover_state(failover));
    struct kw_str value = {0};
    kw_str_printf(&value, KW_DISK_FAILED_TEXT "%u %s", shards[primary], name);
    struct kw_meta_record record =
        kw_meta_record_set(KW_META_CLUSTER, KW_FAILBACK_KEY, value.data, value.len, KW_EXPECT_ANY);
    (void)kw_raft_node_requests_submit(failover->options.raft_node, &record, NULL, NULL); /* only an event */
    kw_str_deinit(&value);
    kw_free(shards);
}

bool kw_failover_disk_has_failed(const struct kw_failover *failover, const char *id) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    if (!probe) return false;
    if (probe->info.disk.save_failed) return true;

    /* A replica can exit before a poll sees its error, and a restart clears the error. */
    return probe->health == KW_HEALTH_GONE && kw_node_info_is_disk_full(&probe->info);
}
