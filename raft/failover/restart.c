/*
 * Detects primaries that have restarted, and decides which nodes must not resynchronize until that is settled. Both
 * apply only once durable writes are in use.
 *
 * The leader stores each primary's run ID and replication ID in the table "families", under "primary-<node ID>". A
 * restart is therefore detected even if every metadata node has restarted too. An outdated record, such as one from a
 * backup, is replaced as soon as the replicas report that they follow the current process.
 */
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/failover/witness.h"
#include "raft/failover/internal.h"

#define KEY_PREFIX "primary-"

enum { SAVE_RETRY_MS = 1000 };

unsigned kw_durability_weakest(const struct kw_meta_state *state) {
    for (unsigned level = 1; level <= KW_DURABLE_MAX; level++) {
        char key[KW_DURABLE_KEY_SIZE];
        struct kw_ptable_item item;
        snprintf(key, sizeof(key), KW_DURABLE_KEY_FORMAT, level);
        if (kw_meta_state_get(state, KW_META_FAMILIES, key, &item)) return level;
    }
    return 0;
}

/* The value is the run ID, followed by the replication ID if that is known. */
static void load_process(struct kw_failover_process *process, const struct kw_ptable_item *item) {
    const char *value = item->value;
    process->version = item->version;
    process->save_ms = 0;
    process->run_id[0] = process->history[0] = '\0';
    if (item->value_len >= KW_RUN_ID_LEN) memcpy(process->run_id, value, KW_RUN_ID_LEN);
    if (item->value_len == 2 * (size_t)KW_RUN_ID_LEN) memcpy(process->history, value + KW_RUN_ID_LEN, KW_RUN_ID_LEN);
}

static void save_process(struct kw_failover *failover, struct kw_failover_process *process, const char *key,
                         const struct kw_ptable_item *item) {
    char value[2 * KW_RUN_ID_LEN + 1];
    size_t len = (size_t)snprintf(value, sizeof(value), "%s%s", process->run_id, process->history);
    if (len == item->value_len && (len == 0 || memcmp(value, item->value, len) == 0)) return;
    if (process->save_ms && kw_clock_ms() - process->save_ms < SAVE_RETRY_MS) return;
    struct kw_record record = kw_record_set(KW_META_FAMILIES, key, len ? value : NULL, len, item->version);
    process->save_ms = kw_clock_ms();
    (void)kw_raft_node_submit(failover->options.raft_node, &record, NULL, NULL); /* repeated until the record matches */
}

static void observe_process(struct kw_failover_process *process, const struct kw_probe *probe) {
    const struct kw_node_info *info = &probe->info;
    /* The last INFO of a node that was just promoted has the right run ID, but its former role and history. */
    bool replica = kw_node_info_is_replica(info);
    if (probe->health != KW_HEALTH_UP) process->down_ms = kw_clock_ms();
    process->restarted =
        !replica && info->run_id[0] && process->run_id[0] && strcmp(process->run_id, info->run_id) != 0;
    bool inaccessible = probe->access.login_error[0] || kw_access_denies(&probe->access, KW_CAN_MONITOR);
    process->suspect =
        process->restarted || probe->health != KW_HEALTH_UP || (probe->info_ms <= process->down_ms && !inaccessible);
    if (process->restarted || !probe->info_ms || (replica && strcmp(process->run_id, info->run_id) == 0)) return;
    snprintf(process->run_id, sizeof(process->run_id), "%s", info->run_id);
    snprintf(process->history, sizeof(process->history), "%s", replica ? "" : info->replid);
}

void kw_failover_track_processes(struct kw_failover *failover) {
    const struct kw_meta_state *state = kw_failover_state(failover);
    bool compares = kw_durability_weakest(state) && kw_failover_enabled(failover);
    for (unsigned i = 0; failover->prober && i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe_at(failover, i);
        struct kw_failover_process *process = &failover->node_states[i].process;
        struct kw_ptable_item item;
        char key[sizeof(KEY_PREFIX) + KW_TOPO_ID_LEN];
        snprintf(key, sizeof(key), KEY_PREFIX "%s", failover->map->nodes[i].id);
        kw_meta_state_get(state, KW_META_FAMILIES, key, &item);
        if (item.version != process->version) load_process(process, &item);
        if (compares && probe && failover->node_states[i].slots) {
            observe_process(process, probe);
        } else {
            *process = (struct kw_failover_process){.version = process->version, .save_ms = process->save_ms};
        }
        if (failover->is_leader) save_process(failover, process, key, &item);
    }
}

void kw_failover_accept_restart(struct kw_failover *failover, unsigned index) {
    struct kw_failover_process *process = &failover->node_states[index].process;
    process->run_id[0] = process->history[0] = '\0';
    process->restarted = false;
}

bool kw_failover_is_replacing(const struct kw_failover *failover, const char *id) {
    return failover->op_version && failover->op.step == KW_FAILOVER_PROMOTE && strcmp(failover->op.from, id) == 0;
}

bool kw_failover_wants_hold(const struct kw_failover *failover, const char *id) {
    int node = kw_map_find(failover->map, id);
    int primary = node < 0 ? -1 : failover->map->nodes[node].primary_index;
    if (primary < 0 || !failover->node_states[primary].process.suspect) return false;
    /* The replicas that were not chosen are released early, so that they can follow the new primary at once. */
    return node == primary || !kw_failover_is_replacing(failover, failover->map->nodes[primary].id) ||
           strcmp(failover->op.to, id) == 0;
}
