/* Checks slot coverage, replication, and the balance of slots, keys and memory across the shards. */
#include <stdio.h>
#include <string.h>

#include "base/net/address.h"
#include "cli/doctor/doctor.h"
#include "cli/lib/text.h"
#include "cluster/redis_reply.h"

enum {
    MAX_LAG_BYTES = 8 * 1024 * 1024,
    UNEVEN_PERCENT = 150, /* of the average shard */
    UNEVEN_KEYS = 10000,  /* this and the next two: the smallest excess to report */
    UNEVEN_BYTES = 256 * 1024 * 1024,
    UNEVEN_SLOTS = 512,
    TEXT_SIZE = 96,
};

/* ---- Slots */

static bool is_migrating(const struct kw_cli_doctor *doctor) {
    redisReply *ops =
        doctor->pool->meta != NULL ? kw_cli_meta_call(doctor->pool->meta, KW_CLI_META_ANY, "OPS", NULL) : NULL;
    bool found = kw_redis_find_map(ops, "kind", "move") != NULL;
    freeReplyObject(ops);
    return found;
}

static void check_slots(struct kw_cli_doctor *doctor) {
    const struct kw_topology *topology = doctor->pool->topology;
    const char *any = topology->node_count > 0 ? topology->nodes[0].addr : "";
    char subject[TEXT_SIZE];
    unsigned unassigned = KW_SLOT_COUNT - topology->owned_slots;
    bool migrating = is_migrating(doctor);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && unassigned > 0; slot++) {
        if (topology->owner[slot] >= 0) continue;
        (void)snprintf(subject, sizeof(subject), unassigned > 1 ? "Slot %u and %u more" : "Slot %u", slot,
                       unassigned - 1);
        kw_cli_doctor_add(doctor, KW_FAULT_NO_OWNER, subject, NULL, "redis-cli --cluster fix %s", any);
        break;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && !migrating; slot++) {
        if (!kw_topology_slot_open(topology, slot)) continue;
        (void)snprintf(subject, sizeof(subject), "Slot %u", slot);
        kw_cli_doctor_add(doctor, KW_FAULT_OPEN_SLOT, subject, NULL, "redis-cli --cluster fix %s", any);
    }
}

/* ---- Replicas */

static void check_replica(struct kw_cli_doctor *doctor, unsigned node, const char *primary) {
    char detail[TEXT_SIZE], size[KW_CLI_AMOUNT_SIZE];
    const char *info = kw_cli_doctor_info(doctor, node);
    long long lag_bytes =
        kw_redis_info_number(primary, "master_repl_offset") - kw_redis_info_number(info, "slave_repl_offset");
    if (info[0] == '\0' || primary[0] == '\0') return;
    if (kw_redis_info_number(info, "master_sync_in_progress") != 0 || kw_redis_info_number(info, "loading") != 0) {
        kw_cli_doctor_add_node(doctor, KW_FAULT_FULL_SYNC, node, NULL, "INFO replication");
    } else if (kw_redis_info_is(info, "master_link_status", "down")) {
        kw_cli_doctor_add_node(doctor, KW_FAULT_NO_LINK, node, NULL, "INFO replication");
    } else if (lag_bytes > MAX_LAG_BYTES) {
        (void)snprintf(detail, sizeof(detail), "%s", kw_cli_amount_bytes(size, (unsigned long long)lag_bytes));
        kw_cli_doctor_add_node(doctor, KW_FAULT_REPLICA_LAG, node, detail, "INFO replication");
    }
}

static void check_replicas(struct kw_cli_doctor *doctor, unsigned shard) {
    const struct kw_topology *topology = doctor->pool->topology;
    unsigned primary = doctor->pool->primaries[shard];
    const struct kw_topo_node *node = &topology->nodes[primary];
    bool on_other_host = kw_host_is_loopback(node->host); /* a development cluster needs no advice */
    for (unsigned i = 0; i < node->replica_count; i++) {
        int replica = kw_topology_replica(topology, primary, i);
        if (replica < 0) continue;
        on_other_host = on_other_host || strcmp(topology->nodes[replica].host, node->host) != 0;
        check_replica(doctor, (unsigned)replica, kw_cli_doctor_info(doctor, primary));
    }
    if (topology->standalone || (on_other_host && node->replica_count > 0)) return;
    kw_cli_doctor_add(doctor, node->replica_count == 0 ? KW_FAULT_NO_REPLICA : KW_FAULT_SAME_HOST, node->addr, NULL,
                      "keyway-cli node add HOST:PORT --replica-of %s", node->addr);
}

/* ---- Balance */

enum load { SLOTS, KEYS, MEMORY, LOADS };

static const struct load_row {
    enum kw_cli_fault fault;
    unsigned long long min_excess; /* smallest excess over the average to report */
    const char *unit, *command;
} loads[LOADS] = {
    [SLOTS] = {KW_FAULT_UNEVEN_SLOTS, UNEVEN_SLOTS, " slots", "keyway-cli rebalance"},
    [KEYS] = {KW_FAULT_UNEVEN_KEYS, UNEVEN_KEYS, " keys", "keyway-cli slots"},
    [MEMORY] = {KW_FAULT_UNEVEN_MEMORY, UNEVEN_BYTES, "", "keyway-cli bigkeys"},
};

static unsigned long long load_of(const struct kw_cli_doctor *doctor, enum load load, unsigned node) {
    const char *info = kw_cli_doctor_info(doctor, node);
    switch (load) {
    case SLOTS: return doctor->pool->topology->nodes[node].slot_count;
    case KEYS: return kw_redis_info_keys(info);
    default: return (unsigned long long)kw_redis_info_number(info, "used_memory");
    }
}

static void load_text(char out[KW_CLI_AMOUNT_SIZE], enum load load, unsigned long long amount) {
    if (load == MEMORY)
        (void)kw_cli_amount_bytes(out, amount);
    else
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, "%llu", amount);
}

static void check_balance(struct kw_cli_doctor *doctor, enum load load) {
    const struct kw_cli_node_pool *pool = doctor->pool;
    unsigned long long all = 0;
    for (unsigned i = 0; i < pool->shard_count; i++) all += load_of(doctor, load, pool->primaries[i]);
    for (unsigned i = 0; i < pool->shard_count; i++) {
        char detail[TEXT_SIZE], has[KW_CLI_AMOUNT_SIZE], usual[KW_CLI_AMOUNT_SIZE];
        unsigned long long one = load_of(doctor, load, pool->primaries[i]), average = all / pool->shard_count;
        if (one < average + loads[load].min_excess || one * 100 < average * UNEVEN_PERCENT) continue;
        load_text(has, load, one);
        load_text(usual, load, average);
        (void)snprintf(detail, sizeof(detail), "%s%s; the average is %s", has, loads[load].unit, usual);
        kw_cli_doctor_add(doctor, loads[load].fault, pool->nodes[pool->primaries[i]].topo->addr, detail, "%s",
                          loads[load].command);
    }
}

void kw_cli_doctor_check_shards(struct kw_cli_doctor *doctor) {
    check_slots(doctor);
    for (unsigned i = 0; i < doctor->pool->shard_count; i++) check_replicas(doctor, i);
    for (enum load load = 0; load < LOADS; load++) check_balance(doctor, load);
}
