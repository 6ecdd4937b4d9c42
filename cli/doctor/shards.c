/* Slots, replicas, and whether the shards carry the same load. */
#include <stdio.h>
#include <string.h>

#include "base/net/address.h"
#include "cli/doctor/doctor.h"
#include "cli/lib/reply.h"
#include "cli/lib/text.h"

enum {
    FAR_BEHIND = 8 * 1024 * 1024, /* bytes; raft/commands/warnings.c has the same */
    UNEVEN_PERCENT = 150,         /* of what a shard has on average */
    UNEVEN_KEYS = 10000,          /* smaller differences do not matter, nor do those below */
    UNEVEN_BYTES = 256 * 1024 * 1024,
    UNEVEN_SLOTS = 512,
    TEXT_SIZE = 96,
};

/* ---- slots */

static bool moves_run(const struct kw_cli_doctor *doctor) {
    redisReply *ops =
        doctor->fleet->meta != NULL ? kw_cli_meta_ask(doctor->fleet->meta, KW_CLI_META_ANY, "OPS", NULL) : NULL;
    bool found = kw_cli_list_find(ops, "kind", "move") != NULL;
    freeReplyObject(ops);
    return found;
}

static void slots_judge(struct kw_cli_doctor *doctor) {
    const struct kw_topology *topology = doctor->fleet->topology;
    const char *any = topology->node_count > 0 ? topology->nodes[0].addr : "";
    char subject[TEXT_SIZE];
    unsigned lost = KW_SLOT_COUNT - topology->owned_slots;
    bool moving = moves_run(doctor);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && lost > 0; slot++) {
        if (topology->owner[slot] >= 0) continue;
        (void)snprintf(subject, sizeof(subject), lost > 1 ? "Slot %u and %u more" : "Slot %u", slot, lost - 1);
        kw_cli_doctor_add(doctor, KW_FAULT_NO_OWNER, subject, NULL, "redis-cli --cluster fix %s", any);
        break;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && !moving; slot++) {
        if (!kw_topology_slot_open(topology, slot)) continue;
        (void)snprintf(subject, sizeof(subject), "Slot %u", slot);
        kw_cli_doctor_add(doctor, KW_FAULT_OPEN_SLOT, subject, NULL, "redis-cli --cluster fix %s", any);
    }
}

/* ---- replicas */

static void replica_judge(struct kw_cli_doctor *doctor, unsigned node, const char *primary) {
    char detail[TEXT_SIZE], size[KW_CLI_AMOUNT_SIZE];
    const char *info = kw_cli_doctor_info(doctor, node);
    long long lacks = kw_cli_info_number(primary, "master_repl_offset") - kw_cli_info_number(info, "slave_repl_offset");
    if (info[0] == '\0' || primary[0] == '\0') return;
    if (kw_cli_info_number(info, "master_sync_in_progress") != 0 || kw_cli_info_number(info, "loading") != 0) {
        kw_cli_doctor_add_node(doctor, KW_FAULT_COPYING, node, NULL, "INFO replication");
    } else if (kw_cli_info_is(info, "master_link_status", "down")) {
        kw_cli_doctor_add_node(doctor, KW_FAULT_NO_LINK, node, NULL, "INFO replication");
    } else if (lacks > FAR_BEHIND) {
        (void)snprintf(detail, sizeof(detail), "%s", kw_cli_amount_bytes(size, (unsigned long long)lacks));
        kw_cli_doctor_add_node(doctor, KW_FAULT_BEHIND, node, detail, "INFO replication");
    }
}

static void replicas_judge(struct kw_cli_doctor *doctor, unsigned shard) {
    const struct kw_topology *topology = doctor->fleet->topology;
    unsigned primary = doctor->fleet->primaries[shard];
    const struct kw_topo_node *node = &topology->nodes[primary];
    bool apart = kw_host_is_loopback(node->host); /* a cluster for trying things out */
    for (unsigned i = 0; i < node->replica_count; i++) {
        int replica = kw_topology_replica(topology, primary, i);
        if (replica < 0) continue;
        apart = apart || strcmp(topology->nodes[replica].host, node->host) != 0;
        replica_judge(doctor, (unsigned)replica, kw_cli_doctor_info(doctor, primary));
    }
    if (topology->standalone || (apart && node->replica_count > 0)) return;
    kw_cli_doctor_add(doctor, node->replica_count == 0 ? KW_FAULT_NO_REPLICA : KW_FAULT_SAME_MACHINE, node->addr, NULL,
                      "keyway-cli node add HOST:PORT --replica-of %s", node->addr);
}

/* ---- evenness */

enum load { SLOTS, KEYS, MEMORY, LOADS };

static const struct load_row {
    enum kw_cli_fault fault;
    unsigned long long matters; /* from which difference on */
    const char *what, *command;
} loads[LOADS] = {
    [SLOTS] = {KW_FAULT_UNEVEN_SLOTS, UNEVEN_SLOTS, " slots", "keyway-cli rebalance"},
    [KEYS] = {KW_FAULT_UNEVEN_KEYS, UNEVEN_KEYS, " keys", "keyway-cli slots"},
    [MEMORY] = {KW_FAULT_UNEVEN_MEMORY, UNEVEN_BYTES, "", "keyway-cli bigkeys"},
};

static unsigned long long load_of(const struct kw_cli_doctor *doctor, enum load load, unsigned node) {
    const char *info = kw_cli_doctor_info(doctor, node);
    switch (load) {
    case SLOTS: return doctor->fleet->topology->nodes[node].slot_count;
    case KEYS: return kw_cli_info_keys(info);
    default: return (unsigned long long)kw_cli_info_number(info, "used_memory");
    }
}

static void load_text(char out[KW_CLI_AMOUNT_SIZE], enum load load, unsigned long long amount) {
    if (load == MEMORY)
        (void)kw_cli_amount_bytes(out, amount);
    else
        (void)snprintf(out, KW_CLI_AMOUNT_SIZE, "%llu", amount);
}

static void load_judge(struct kw_cli_doctor *doctor, enum load load) {
    const struct kw_cli_fleet *fleet = doctor->fleet;
    unsigned long long all = 0;
    for (unsigned i = 0; i < fleet->shard_count; i++) all += load_of(doctor, load, fleet->primaries[i]);
    for (unsigned i = 0; i < fleet->shard_count; i++) {
        char detail[TEXT_SIZE], has[KW_CLI_AMOUNT_SIZE], usual[KW_CLI_AMOUNT_SIZE];
        unsigned long long one = load_of(doctor, load, fleet->primaries[i]), average = all / fleet->shard_count;
        if (one < average + loads[load].matters || one * 100 < average * UNEVEN_PERCENT) continue;
        load_text(has, load, one);
        load_text(usual, load, average);
        (void)snprintf(detail, sizeof(detail), "%s%s; the average is %s", has, loads[load].what, usual);
        kw_cli_doctor_add(doctor, loads[load].fault, fleet->nodes[fleet->primaries[i]].at->addr, detail, "%s",
                          loads[load].command);
    }
}

void kw_cli_doctor_look_at_shards(struct kw_cli_doctor *doctor) {
    slots_judge(doctor);
    for (unsigned i = 0; i < doctor->fleet->shard_count; i++) replicas_judge(doctor, i);
    for (enum load load = 0; load < LOADS; load++) load_judge(doctor, load);
}
