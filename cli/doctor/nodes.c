/*
 * Checks each Redis node's persistence, memory, connections, clock and version, using INFO, CONFIG GET and TIME. A
 * setting that a node denies is listed as not checked.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/doctor/doctor.h"
#include "cli/lib/text.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/node_info.h"

enum {
    FULL_PERCENT = 90,
    HOST_FULL_PERCENT = 90,
    CLIENTS_PERCENT = 90,
    LIMIT_PERCENT = 70, /* of a host's memory; forks and buffers need the rest */
    FORK_US = 200 * 1000,
    CLOCK_US = 500 * 1000,
    TEXT_SIZE = 96,
    MEGABYTE = 1024 * 1024,
};

static long long info_number(const struct kw_cli_doctor *doctor, unsigned node, const char *name) {
    return kw_redis_info_number(kw_cli_doctor_info(doctor, node), name);
}

static bool info_is(const struct kw_cli_doctor *doctor, unsigned node, const char *name, const char *value) {
    return kw_redis_info_is(kw_cli_doctor_info(doctor, node), name, value);
}

/* ---- Persistence */

static void check_persistence(struct kw_cli_doctor *doctor, unsigned node, const redisReply *save) {
    const struct kw_cli_pool_node *at = &doctor->pool->nodes[node];
    const char *points = kw_redis_string(kw_redis_at(save, 1));
    if (info_is(doctor, node, "rdb_last_bgsave_status", "err"))
        kw_cli_doctor_add_node(doctor, KW_FAULT_SAVE_FAILED, node, "snapshot", "BGSAVE");
    if (info_is(doctor, node, "aof_last_write_status", "err") ||
        info_is(doctor, node, "aof_last_bgrewrite_status", "err"))
        kw_cli_doctor_add_node(doctor, KW_FAULT_SAVE_FAILED, node, "append-only file", "BGREWRITEAOF");
    if (!at->topo->primary || at->shard == 0 || info_number(doctor, node, "aof_enabled") != 0) return;
    if (kw_redis_len(save) < 2)
        kw_cli_doctor_add_skipped(doctor, "Persistence on %s, because CONFIG GET is denied on that node.",
                                  at->topo->addr);
    else if (points[0] == '\0')
        kw_cli_doctor_add_node(doctor, KW_FAULT_NOT_SAVED, node, NULL, "CONFIG SET appendonly yes");
}

/* ---- Memory */

/* Returns the total RSS of the Redis nodes on the host of `node`. Sets `others` to the number of other nodes there. */
static unsigned long long host_memory_used(const struct kw_cli_doctor *doctor, unsigned node, unsigned *others) {
    unsigned long long used = 0;
    *others = 0;
    for (unsigned i = 0; i < doctor->pool->count; i++) {
        if (strcmp(doctor->pool->nodes[i].topo->host, doctor->pool->nodes[node].topo->host) != 0) continue;
        used += (unsigned long long)info_number(doctor, i, "used_memory_rss");
        *others += i != node;
    }
    return used;
}

static bool is_first_on_host(const struct kw_cli_doctor *doctor, unsigned node) {
    for (unsigned i = 0; i < node; i++) {
        if (strcmp(doctor->pool->nodes[i].topo->host, doctor->pool->nodes[node].topo->host) == 0) return false;
    }
    return true;
}

static void check_host_memory(struct kw_cli_doctor *doctor, unsigned node) {
    unsigned others;
    char detail[TEXT_SIZE], size[KW_CLI_AMOUNT_SIZE];
    unsigned long long used = host_memory_used(doctor, node, &others);
    unsigned long long total = (unsigned long long)info_number(doctor, node, "total_system_memory");
    double percent = kw_cli_amount_percent(used, total);
    if (!is_first_on_host(doctor, node) || percent < HOST_FULL_PERCENT) return;
    (void)snprintf(detail, sizeof(detail), "Redis uses %.0f%% of %s", percent, kw_cli_amount_bytes(size, total));
    kw_cli_doctor_add(doctor, KW_FAULT_HOST_FULL, doctor->pool->nodes[node].topo->host, detail, NULL);
}

static void check_eviction(struct kw_cli_doctor *doctor, unsigned node) {
    char detail[TEXT_SIZE], policy[32];
    const struct kw_cli_doctor_sample *sample = &doctor->samples[node];
    kw_redis_info_text(kw_cli_doctor_info(doctor, node), "maxmemory_policy", policy, sizeof(policy));
    if (policy[0] == '\0' || strcmp(policy, "noeviction") == 0) return;
    (void)snprintf(detail, sizeof(detail), "%s, %lld evicted so far", policy,
                   info_number(doctor, node, "evicted_keys"));
    bool evicts_any_key = strncmp(policy, "allkeys", 7) == 0;
    bool work = sample->expiring > 0 || (evicts_any_key && sample->queues > 0);
    kw_cli_doctor_add_node(doctor, work ? KW_FAULT_EVICTS_WORK : KW_FAULT_EVICTS, node, detail,
                           "CONFIG SET maxmemory-policy noeviction");
}

static void check_memory(struct kw_cli_doctor *doctor, unsigned node) {
    unsigned others;
    char detail[TEXT_SIZE], size[KW_CLI_AMOUNT_SIZE];
    unsigned long long limit = (unsigned long long)info_number(doctor, node, "maxmemory");
    unsigned long long total = (unsigned long long)info_number(doctor, node, "total_system_memory");
    double percent = kw_cli_amount_percent((unsigned long long)info_number(doctor, node, "used_memory"), limit);
    if (limit == 0) {
        (void)host_memory_used(doctor, node, &others);
        kw_cli_doctor_add_node(doctor, KW_FAULT_NO_LIMIT, node, NULL, "CONFIG SET maxmemory %llumb",
                               total / 100 * LIMIT_PERCENT / (others + 1) / MEGABYTE);
        return;
    }
    check_eviction(doctor, node);
    if (percent < FULL_PERCENT) return;
    (void)snprintf(detail, sizeof(detail), "%.0f%% of %s", percent, kw_cli_amount_bytes(size, limit));
    kw_cli_doctor_add_node(doctor, KW_FAULT_FULL, node, detail, "CONFIG SET maxmemory %llumb",
                           limit / MEGABYTE * 3 / 2);
}

/* ---- Process */

static void check_process(struct kw_cli_doctor *doctor, unsigned node, const redisReply *huge_pages) {
    char detail[TEXT_SIZE];
    long long clients = info_number(doctor, node, "connected_clients"), limit = info_number(doctor, node, "maxclients");
    long long fork_us = info_number(doctor, node, "latest_fork_usec");
    if (limit > 0 && clients * 100 >= limit * CLIENTS_PERCENT) {
        (void)snprintf(detail, sizeof(detail), "%lld of %lld", clients, limit);
        kw_cli_doctor_add_node(doctor, KW_FAULT_CLIENTS, node, detail, "CONFIG SET maxclients %lld", limit * 2);
    }
    if (fork_us >= FORK_US) {
        (void)snprintf(detail, sizeof(detail), "%lldms", fork_us / 1000);
        kw_cli_doctor_add_node(doctor, KW_FAULT_FORK, node, detail, NULL);
    }
    /* With 'disable-thp yes', Redis disables huge pages itself. */
    if (strcmp(kw_redis_string(kw_redis_at(huge_pages, 1)), "no") == 0)
        kw_cli_doctor_add(
            doctor, KW_FAULT_HUGE_PAGES, doctor->pool->nodes[node].topo->addr, NULL,
            "echo never > /sys/kernel/mm/transparent_hugepage/enabled   # on that host; then restart Redis");
}

/* ---- Clocks */

struct clock {
    unsigned node;
    long long offset_us, uncertainty_us;
};

static int compare_offsets(const void *a, const void *b) {
    const struct clock *one = a, *other = b;
    return one->offset_us < other->offset_us ? -1 : one->offset_us > other->offset_us;
}

/* Measures a node's clock offset. The uncertainty is half of the round-trip time. */
static bool clock_read(struct kw_cli_pool_node *node, struct clock *clock) {
    long long begun_us = (long long)kw_clock_wall_us();
    redisReply *time = kw_cli_pool_node_command(node, "TIME");
    long long ended_us = (long long)kw_clock_wall_us();
    bool good = kw_redis_len(time) == 2;
    if (good) {
        long long remote_us = strtoll(kw_redis_string(time->element[0]), NULL, 10) * 1000000 +
                              strtoll(kw_redis_string(time->element[1]), NULL, 10);
        clock->uncertainty_us = (ended_us - begun_us) / 2;
        clock->offset_us = remote_us - begun_us - clock->uncertainty_us;
    }
    freeReplyObject(time);
    return good;
}

static void check_clocks(struct kw_cli_doctor *doctor) {
    struct clock *clocks = kw_calloc(doctor->pool->count + 1, sizeof(*clocks));
    size_t count = 0;
    for (unsigned i = 0; i < doctor->pool->count; i++) {
        clocks[count].node = i;
        count += clock_read(&doctor->pool->nodes[i], &clocks[count]);
    }
    qsort(clocks, count, sizeof(*clocks), compare_offsets);
    for (size_t i = 0; i < count; i++) {
        char detail[TEXT_SIZE];
        long long skew_us = clocks[i].offset_us - clocks[count / 2].offset_us;
        if (llabs(skew_us) < CLOCK_US + clocks[i].uncertainty_us + clocks[count / 2].uncertainty_us) continue;
        (void)snprintf(detail, sizeof(detail), "%.1fs %s", (double)llabs(skew_us) / 1e6,
                       skew_us > 0 ? "ahead" : "behind");
        kw_cli_doctor_add(doctor, KW_FAULT_CLOCK, doctor->pool->nodes[clocks[i].node].topo->addr, detail, NULL);
    }
    kw_free(clocks);
}

/* ---- Versions */

/* Formats the version as "redis 7.0.15" or "valkey 8.0.1", for comparison with strverscmp. */
static void version_read(const char *info, char out[TEXT_SIZE]) {
    char version[TEXT_SIZE - sizeof("valkey")];
    bool valkey = kw_redis_info_text(info, "valkey_version", version, sizeof(version))[0] != '\0';
    out[0] = '\0';
    if (valkey || kw_redis_info_text(info, "redis_version", version, sizeof(version))[0] != '\0')
        (void)snprintf(out, TEXT_SIZE, "%s %s", valkey ? "valkey" : "redis", version);
}

/* Compares the server of one node with those of all others. `servers` has the parsed INFO of each node. */
static void check_version(struct kw_cli_doctor *doctor, unsigned node, const struct kw_node_info *servers) {
    char version[TEXT_SIZE], other[TEXT_SIZE], unreadable[TEXT_SIZE] = "", detail[3 * TEXT_SIZE];
    const char *address = doctor->pool->nodes[node].topo->addr;
    bool valkey = servers[node].valkey[0] != '\0', older = false, mixed = false;
    version_read(kw_cli_doctor_info(doctor, node), version);
    for (unsigned i = 0; version[0] != '\0' && i < doctor->pool->count; i++) {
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

static void check_versions(struct kw_cli_doctor *doctor) {
    struct kw_node_info *servers = kw_calloc(doctor->pool->count + 1, sizeof(*servers));
    for (unsigned i = 0; i < doctor->pool->count; i++) {
        const char *info = kw_cli_doctor_info(doctor, i);
        (void)kw_node_info_parse(&servers[i], info, strlen(info));
    }
    for (unsigned i = 0; i < doctor->pool->count; i++) check_version(doctor, i, servers);
    kw_free(servers);
}

void kw_cli_doctor_check_nodes(struct kw_cli_doctor *doctor) {
    struct kw_cli_node_pool *pool = doctor->pool;
    redisReply **saves = kw_cli_node_pool_broadcast(pool, "CONFIG GET save");
    redisReply **pages = kw_cli_node_pool_broadcast(pool, "CONFIG GET disable-thp");
    for (unsigned i = 0; i < pool->count; i++) {
        if (doctor->infos[i] == NULL) continue;
        check_persistence(doctor, i, saves[i]);
        check_memory(doctor, i);
        check_host_memory(doctor, i);
        check_process(doctor, i, pages[i]);
    }
    check_versions(doctor);
    check_clocks(doctor);
    kw_cli_node_pool_free_replies(pool, saves);
    kw_cli_node_pool_free_replies(pool, pages);
}
