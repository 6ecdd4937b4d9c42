/*
 * What each Redis node says of itself: INFO, its clock, and the few settings that matter when it dies. A setting that
 * it does not tell is noted as not looked at.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/doctor/doctor.h"
#include "cli/lib/reply.h"
#include "cli/lib/text.h"
#include "cluster/topology/node_info.h"

enum {
    FULL_PERCENT = 90,
    MACHINE_FULL_PERCENT = 90,
    CLIENTS_PERCENT = 90,
    LIMIT_PERCENT = 70, /* of a machine's memory, for its Redis nodes: forks and buffers need the rest */
    FORK_US = 200 * 1000,
    CLOCK_US = 500 * 1000,
    TEXT_SIZE = 96,
    MEGABYTE = 1024 * 1024,
};

static long long number(const struct kw_cli_doctor *doctor, unsigned node, const char *name) {
    return kw_cli_info_number(kw_cli_doctor_info(doctor, node), name);
}

static bool says(const struct kw_cli_doctor *doctor, unsigned node, const char *name, const char *value) {
    return kw_cli_info_is(kw_cli_doctor_info(doctor, node), name, value);
}

/* ---- disks */

static void saving_judge(struct kw_cli_doctor *doctor, unsigned node, const redisReply *save) {
    const struct kw_cli_fleet_node *at = &doctor->fleet->nodes[node];
    const char *points = kw_cli_reply_text(kw_cli_list_at(save, 1));
    if (says(doctor, node, "rdb_last_bgsave_status", "err"))
        kw_cli_doctor_add_node(doctor, KW_FAULT_SAVE_FAILED, node, "snapshot", "BGSAVE");
    if (says(doctor, node, "aof_last_write_status", "err") || says(doctor, node, "aof_last_bgrewrite_status", "err"))
        kw_cli_doctor_add_node(doctor, KW_FAULT_SAVE_FAILED, node, "append-only file", "BGREWRITEAOF");
    if (!at->at->primary || at->shard == 0 || number(doctor, node, "aof_enabled") != 0) return;
    if (kw_cli_list_len(save) < 2)
        kw_cli_doctor_unseen(doctor, "Persistence on %s, because CONFIG GET is denied on that node.", at->at->addr);
    else if (points[0] == '\0')
        kw_cli_doctor_add_node(doctor, KW_FAULT_NOT_SAVED, node, NULL, "CONFIG SET appendonly yes");
}

/* ---- memory */

/* What all nodes on the machine of `node` take together, and how many there are beside it. */
static unsigned long long machine_used(const struct kw_cli_doctor *doctor, unsigned node, unsigned *others) {
    unsigned long long used = 0;
    *others = 0;
    for (unsigned i = 0; i < doctor->fleet->count; i++) {
        if (strcmp(doctor->fleet->nodes[i].at->host, doctor->fleet->nodes[node].at->host) != 0) continue;
        used += (unsigned long long)number(doctor, i, "used_memory_rss");
        *others += i != node;
    }
    return used;
}

static bool is_first_there(const struct kw_cli_doctor *doctor, unsigned node) {
    for (unsigned i = 0; i < node; i++) {
        if (strcmp(doctor->fleet->nodes[i].at->host, doctor->fleet->nodes[node].at->host) == 0) return false;
    }
    return true;
}

static void machine_judge(struct kw_cli_doctor *doctor, unsigned node) {
    unsigned others;
    char detail[TEXT_SIZE], size[KW_CLI_AMOUNT_SIZE];
    unsigned long long used = machine_used(doctor, node, &others);
    unsigned long long has = (unsigned long long)number(doctor, node, "total_system_memory");
    double percent = kw_cli_amount_percent(used, has);
    if (!is_first_there(doctor, node) || percent < MACHINE_FULL_PERCENT) return;
    (void)snprintf(detail, sizeof(detail), "Redis uses %.0f%% of %s", percent, kw_cli_amount_bytes(size, has));
    kw_cli_doctor_add(doctor, KW_FAULT_MACHINE_FULL, doctor->fleet->nodes[node].at->host, detail, NULL);
}

static void eviction_judge(struct kw_cli_doctor *doctor, unsigned node) {
    char detail[TEXT_SIZE], policy[32];
    const struct kw_cli_doctor_sample *sample = &doctor->samples[node];
    kw_cli_info_text(kw_cli_doctor_info(doctor, node), "maxmemory_policy", policy, sizeof(policy));
    if (policy[0] == '\0' || strcmp(policy, "noeviction") == 0) return;
    (void)snprintf(detail, sizeof(detail), "%s, %lld evicted so far", policy, number(doctor, node, "evicted_keys"));
    bool takes_all = strncmp(policy, "allkeys", 7) == 0;
    bool work = sample->expire > 0 || (takes_all && sample->work > 0);
    kw_cli_doctor_add_node(doctor, work ? KW_FAULT_EVICTS_WORK : KW_FAULT_EVICTS, node, detail,
                           "CONFIG SET maxmemory-policy noeviction");
}

static void memory_judge(struct kw_cli_doctor *doctor, unsigned node) {
    unsigned others;
    char detail[TEXT_SIZE], size[KW_CLI_AMOUNT_SIZE];
    unsigned long long most = (unsigned long long)number(doctor, node, "maxmemory");
    unsigned long long has = (unsigned long long)number(doctor, node, "total_system_memory");
    double percent = kw_cli_amount_percent((unsigned long long)number(doctor, node, "used_memory"), most);
    if (most == 0) {
        (void)machine_used(doctor, node, &others);
        kw_cli_doctor_add_node(doctor, KW_FAULT_NO_LIMIT, node, NULL, "CONFIG SET maxmemory %llumb",
                               has / 100 * LIMIT_PERCENT / (others + 1) / MEGABYTE);
        return;
    }
    eviction_judge(doctor, node);
    if (percent < FULL_PERCENT) return;
    (void)snprintf(detail, sizeof(detail), "%.0f%% of %s", percent, kw_cli_amount_bytes(size, most));
    kw_cli_doctor_add_node(doctor, KW_FAULT_FULL, node, detail, "CONFIG SET maxmemory %llumb", most / MEGABYTE * 3 / 2);
}

/* ---- the process */

static void process_judge(struct kw_cli_doctor *doctor, unsigned node, const redisReply *huge_pages) {
    char detail[TEXT_SIZE];
    long long clients = number(doctor, node, "connected_clients"), most = number(doctor, node, "maxclients");
    long long fork_us = number(doctor, node, "latest_fork_usec");
    if (most > 0 && clients * 100 >= most * CLIENTS_PERCENT) {
        (void)snprintf(detail, sizeof(detail), "%lld of %lld", clients, most);
        kw_cli_doctor_add_node(doctor, KW_FAULT_CLIENTS, node, detail, "CONFIG SET maxclients %lld", most * 2);
    }
    if (fork_us >= FORK_US) {
        (void)snprintf(detail, sizeof(detail), "%lldms", fork_us / 1000);
        kw_cli_doctor_add_node(doctor, KW_FAULT_FORK, node, detail, NULL);
    }
    /* `yes`: the process keeps them away by itself. */
    if (strcmp(kw_cli_reply_text(kw_cli_list_at(huge_pages, 1)), "no") == 0)
        kw_cli_doctor_add(
            doctor, KW_FAULT_HUGE_PAGES, doctor->fleet->nodes[node].at->addr, NULL,
            "echo never > /sys/kernel/mm/transparent_hugepage/enabled   # on that host; then restart Redis");
}

/* ---- clocks */

struct clock {
    unsigned node;
    long long ahead_us, unsure_us;
};

static int by_time(const void *a, const void *b) {
    const struct clock *one = a, *other = b;
    return one->ahead_us < other->ahead_us ? -1 : one->ahead_us > other->ahead_us;
}

/* Half of the time that the question took is what cannot be known. */
static bool clock_read(struct kw_cli_fleet_node *node, struct clock *clock) {
    long long begun_us = (long long)kw_clock_wall_us();
    redisReply *time = kw_cli_fleet_command(node, "TIME");
    long long ended_us = (long long)kw_clock_wall_us();
    bool good = kw_cli_list_len(time) == 2;
    if (good) {
        long long there_us = strtoll(kw_cli_reply_text(time->element[0]), NULL, 10) * 1000000 +
                             strtoll(kw_cli_reply_text(time->element[1]), NULL, 10);
        clock->unsure_us = (ended_us - begun_us) / 2;
        clock->ahead_us = there_us - begun_us - clock->unsure_us;
    }
    freeReplyObject(time);
    return good;
}

static void clocks_judge(struct kw_cli_doctor *doctor) {
    struct clock *clocks = kw_calloc(doctor->fleet->count + 1, sizeof(*clocks));
    size_t count = 0;
    for (unsigned i = 0; i < doctor->fleet->count; i++) {
        clocks[count].node = i;
        count += clock_read(&doctor->fleet->nodes[i], &clocks[count]);
    }
    qsort(clocks, count, sizeof(*clocks), by_time);
    for (size_t i = 0; i < count; i++) {
        char detail[TEXT_SIZE];
        long long away_us = clocks[i].ahead_us - clocks[count / 2].ahead_us;
        if (llabs(away_us) < CLOCK_US + clocks[i].unsure_us + clocks[count / 2].unsure_us) continue;
        (void)snprintf(detail, sizeof(detail), "%.1fs %s", (double)llabs(away_us) / 1e6,
                       away_us > 0 ? "ahead" : "behind");
        kw_cli_doctor_add(doctor, KW_FAULT_CLOCK, doctor->fleet->nodes[clocks[i].node].at->addr, detail, NULL);
    }
    kw_free(clocks);
}

/* ---- versions */

/* "redis 7.0.15" or "valkey 8.0.1"; by name and number the newer one comes last. */
static void version_read(const char *info, char out[TEXT_SIZE]) {
    char version[TEXT_SIZE - sizeof("valkey")];
    bool valkey = kw_cli_info_text(info, "valkey_version", version, sizeof(version))[0] != '\0';
    out[0] = '\0';
    if (valkey || kw_cli_info_text(info, "redis_version", version, sizeof(version))[0] != '\0')
        (void)snprintf(out, TEXT_SIZE, "%s %s", valkey ? "valkey" : "redis", version);
}

/* Compares the server of one node with those of all others. `servers` has the parsed INFO of each node. */
static void check_version(struct kw_cli_doctor *doctor, unsigned node, const struct kw_node_info *servers) {
    char version[TEXT_SIZE], other[TEXT_SIZE], unreadable[TEXT_SIZE] = "", detail[3 * TEXT_SIZE];
    const char *address = doctor->fleet->nodes[node].at->addr;
    bool valkey = servers[node].valkey[0] != '\0', older = false, mixed = false;
    version_read(kw_cli_doctor_info(doctor, node), version);
    for (unsigned i = 0; version[0] != '\0' && i < doctor->fleet->count; i++) {
        version_read(kw_cli_doctor_info(doctor, i), other);
        if (other[0] == '\0') continue;
        if (valkey != (servers[i].valkey[0] != '\0'))
            mixed = true;
        else if (strverscmp(other, version) > 0)
            older = true;
        if (!kw_node_info_reads_dumps(&servers[node], &servers[i])) memcpy(unreadable, other, sizeof(unreadable));
    }
    if (mixed && valkey) kw_cli_doctor_add(doctor, KW_FAULT_MIXED_PRODUCTS, address, version, NULL);
    if (older) kw_cli_doctor_add(doctor, KW_FAULT_SERVER_VERSION, address, version, NULL);
    if (unreadable[0] == '\0') return;
    (void)snprintf(detail, sizeof(detail), "%s cannot read %s", version, unreadable);
    kw_cli_doctor_add(doctor, KW_FAULT_DUMP_FORMAT, address, detail, NULL);
}

static void versions_judge(struct kw_cli_doctor *doctor) {
    struct kw_node_info *servers = kw_calloc(doctor->fleet->count + 1, sizeof(*servers));
    for (unsigned i = 0; i < doctor->fleet->count; i++) {
        const char *info = kw_cli_doctor_info(doctor, i);
        (void)kw_node_info_parse(&servers[i], info, strlen(info));
    }
    for (unsigned i = 0; i < doctor->fleet->count; i++) check_version(doctor, i, servers);
    kw_free(servers);
}

void kw_cli_doctor_look_at_nodes(struct kw_cli_doctor *doctor) {
    struct kw_cli_fleet *fleet = doctor->fleet;
    redisReply **saves = kw_cli_fleet_ask(fleet, "CONFIG GET save");
    redisReply **pages = kw_cli_fleet_ask(fleet, "CONFIG GET disable-thp");
    for (unsigned i = 0; i < fleet->count; i++) {
        if (doctor->infos[i] == NULL) continue;
        saving_judge(doctor, i, saves[i]);
        memory_judge(doctor, i);
        machine_judge(doctor, i);
        process_judge(doctor, i, pages[i]);
    }
    versions_judge(doctor);
    clocks_judge(doctor);
    kw_cli_fleet_free(fleet, saves);
    kw_cli_fleet_free(fleet, pages);
}
