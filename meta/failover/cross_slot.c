/* Maintains the replicated cross-slot latch, from the module lists in the INFO that the prober reads every second. */
#include "meta/failover/cross_slot.h"

#include <string.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/nodes/lock_module.h"
#include "meta/failover/internal.h"

enum { UNDECIDED_MS = 3000 }; /* how long proxies hold cross-slot writes while a node has not reported */

/* The reasons why the latch cannot turn on. The last one often resolves within moments. */
enum obstacle { NO_OBSTACLE, NO_CLUSTER, NO_MODULE, NOT_REPORTED };

static bool has_value(const struct kw_ptable_item *item, const char *lowercase) {
    return kw_arg_is(&(struct kw_arg){item->value, item->value_len}, lowercase);
}

bool kw_cross_slot_is_enabled(const struct kw_meta_state *state) {
    struct kw_ptable_item item;
    return kw_meta_state_get(state, KW_META_FAMILIES, KW_CROSS_SLOT_KEY, &item) &&
           has_value(&item, KW_CROSS_SLOT_ENABLED);
}

static bool lacks_module(const struct kw_probe *probe) {
    return probe && probe->info_ms && !probe->info.has_module;
}

bool kw_cross_slot_excludes(const struct kw_failover *failover, const char *id) {
    return lacks_module(kw_failover_probe(failover, id)) && kw_cross_slot_is_enabled(kw_failover_state(failover));
}

unsigned kw_cross_slot_count_missing(const struct kw_failover *failover) {
    unsigned count = 0;
    for (unsigned i = 0; failover && i < failover->map->node_count; i++)
        count += lacks_module(kw_failover_probe_at(failover, i));
    return count;
}

/* Sets `*node` to the node that the obstacle concerns, if any. A node that is down counts as it was last seen. */
static enum obstacle find_obstacle(const struct kw_failover *failover, const struct kw_map_node **node) {
    if (!failover || !failover->prober) return NO_CLUSTER;
    enum obstacle found = NO_OBSTACLE;
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        if (probe && probe->info.has_module) continue;
        *node = &failover->map->nodes[i];
        if (lacks_module(probe)) return NO_MODULE;
        found = NOT_REPORTED;
    }
    return found;
}

static bool all_primaries_lack_module(const struct kw_failover *failover) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        if (failover->node_states[i].slots && !lacks_module(kw_failover_probe_at(failover, i))) return false;
    }
    return true;
}

void kw_cross_slot_explain(const struct kw_failover *failover, struct kw_str *out) {
    const struct kw_map_node *node = NULL;
    if (failover && kw_cross_slot_is_enabled(kw_failover_state(failover))) return;
    switch (find_obstacle(failover, &node)) {
    case NO_OBSTACLE: kw_str_append_text(out, "The metadata leader is about to enable them."); break;
    case NO_CLUSTER: kw_str_append_text(out, "No Redis Cluster is attached."); break;
    case NO_MODULE:
        kw_str_printf(out, "%u of %u nodes have not loaded the Keyway module.", kw_cross_slot_count_missing(failover),
                      failover->map->node_count);
        break;
    case NOT_REPORTED: kw_str_printf(out, "Cannot check node %s:%u for the module.", node->host, node->port); break;
    }
}

/* ---- the record */

void kw_cross_slot_reset(struct kw_raft_node *raft_node) {
    struct kw_ptable_item item;
    struct kw_record record = kw_record_set(KW_META_FAMILIES, KW_CROSS_SLOT_KEY, NULL, 0, KW_EXPECT_ANY);
    /* If this fails, so does the map that follows it. */
    if (kw_meta_state_get(kw_raft_node_state(raft_node), KW_META_FAMILIES, KW_CROSS_SLOT_KEY, &item))
        (void)kw_raft_node_submit(raft_node, &record, NULL, NULL);
}

static void on_saved(void *ctx, int code, const struct kw_record_result *result) {
    struct kw_failover *failover = ctx;
    KW_ASSERT(failover->saving_cross_slot);
    failover->saving_cross_slot = false;
    if (!code && !result->code && !failover->task.closing && failover->prober) {
        struct kw_str why = {0};
        kw_cross_slot_explain(failover, &why);
        kw_log(KW_LOG_NOTICE, "Cross-slot writes are %s. %s", why.len ? "disabled" : "enabled",
               why.len ? why.data : "Every Redis node has loaded the Keyway module.");
        kw_str_deinit(&why);
    }
    kw_task_unref(&failover->task);
}

/* Returns the value that the record should have, or NULL if it should be absent. */
static const char *wanted_value(struct kw_failover *failover, bool recorded) {
    const struct kw_map_node *node = NULL;
    enum obstacle obstacle = find_obstacle(failover, &node);
    if (recorded || obstacle == NO_CLUSTER) failover->cross_slot_undecided_ms = 0;
    if (obstacle == NO_CLUSTER) return NULL;
    if (obstacle == NO_OBSTACLE) return KW_CROSS_SLOT_ENABLED;
    if (kw_cross_slot_is_enabled(kw_failover_state(failover)))
        return all_primaries_lack_module(failover) ? KW_CROSS_SLOT_DISABLED : KW_CROSS_SLOT_ENABLED;
    if (recorded || obstacle == NO_MODULE) return KW_CROSS_SLOT_DISABLED;
    if (!failover->cross_slot_undecided_ms) failover->cross_slot_undecided_ms = kw_clock_ms();
    return kw_clock_ms() - failover->cross_slot_undecided_ms < UNDECIDED_MS ? NULL : KW_CROSS_SLOT_DISABLED;
}

void kw_cross_slot_review(struct kw_failover *failover) {
    KW_ASSERT(failover->is_leader);
    struct kw_ptable_item item;
    bool recorded = kw_meta_state_get(kw_failover_state(failover), KW_META_FAMILIES, KW_CROSS_SLOT_KEY, &item);
    const char *value = wanted_value(failover, recorded);
    bool current = value ? recorded && has_value(&item, value) : !recorded;
    if (current || failover->saving_cross_slot) return;
    uint64_t expect = recorded ? item.version : KW_EXPECT_ABSENT;
    struct kw_record record =
        kw_record_set(KW_META_FAMILIES, KW_CROSS_SLOT_KEY, value, value ? strlen(value) : 0, expect);
    /* If this fails, the next call retries. */
    failover->saving_cross_slot = kw_task_submit(&failover->task, &record, NULL, 0, on_saved, failover) == 0;
}
