/*
 * Checks each Redis node's persistence, memory, CPU, disk, connections, clock, version and stored settings, and that
 * every primary accepts writes and can run scripts. A setting that a node denies is listed as not checked.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/doctor/doctor.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cluster/nodes/headroom.h"
#include "cluster/nodes/node_config.h"
#include "cluster/nodes/release.h"
#include "cluster/nodes/restart_risk.h"
#include "cluster/nodes/write_probe.h"
#include "cluster/redis_reply.h"

enum {
    FULL_PERCENT = 90,
    HOST_FULL_PERCENT = 90,
    CLIENTS_PERCENT = 90,
    LIMIT_PERCENT = 70, /* of a host's memory; forks and buffers need the rest */
    FORK_US = 200 * 1000,
    CLOCK_US = 500 * 1000,
    MEGABYTE = 1024 * 1024,
};

static long long info_number(const struct kw_cli_doctor *doctor, unsigned node, const char *name) {
    return kw_redis_reply_info_number(kw_cli_doctor_info(doctor, node), name);
}

static bool info_is(const struct kw_cli_doctor *doctor, unsigned node, const char *name, const char *value) {
    return kw_redis_reply_info_is(kw_cli_doctor_info(doctor, node), name, value);
}

static struct kw_node_info parse_info(const char *text) {
    struct kw_node_info info;
    (void)kw_node_info_parse(&info, text, strlen(text));
    return info;
}

/* ---- Persistence */

/* Another save clears the error, but is advised only if it is known to fit on the disk. */
static void check_saves(struct kw_cli_doctor *doctor, unsigned node) {
    bool has_room = info_number(doctor, node, "keyway_disk_free_bytes") > info_number(doctor, node, "used_memory");
    if (info_is(doctor, node, "rdb_last_bgsave_status", "err"))
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_SAVE_FAILED, node, "snapshot", has_room ? "BGSAVE" : NULL);
    if (info_is(doctor, node, "aof_last_write_status", "err") ||
        info_is(doctor, node, "aof_last_bgrewrite_status", "err"))
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_SAVE_FAILED, node, "append-only file",
                                        has_room ? "BGREWRITEAOF" : NULL);
}

static void check_persistence(struct kw_cli_doctor *doctor, unsigned node, const redisReply *save) {
    const struct kw_cli_pool_node *at = &doctor->pool->nodes[node];
    const char *points = kw_redis_reply_string(kw_redis_reply_at(save, 1));
    check_saves(doctor, node);
    if (info_is(doctor, node, "loading", "1")) return; /* aof_enabled is 0 during the load */
    if (!at->topo->primary || at->shard == 0 || info_number(doctor, node, "aof_enabled") != 0) return;
    if (kw_redis_reply_len(save) < 2)
        kw_cli_format_line(&doctor->skipped, "Persistence on %s, because CONFIG GET is denied on that node.",
                           at->topo->addr);
    else if (points[0] == '\0')
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_NOT_SAVED, node, NULL, "CONFIG SET appendonly yes");
}

static void check_restart(struct kw_cli_doctor *doctor, unsigned node, const redisReply *default_user) {
    const char *address = doctor->pool->nodes[node].topo->addr;
    const char *risk = kw_restart_risk(kw_cli_doctor_info(doctor, node), default_user);
    if (kw_redis_reply_len(default_user) == 0 && info_is(doctor, node, "aof_enabled", "1"))
        kw_cli_format_line(&doctor->skipped, "The default user on %s, because ACL GETUSER failed on that node.",
                           address);
    if (risk == NULL) return;
    const char *text = KW_CLI_TEXT("%s would lose data at its next start. %s", address, risk);
    kw_cli_doctor_findings_add(doctor, KW_FAULT_RESTART, text, NULL, NULL);
}

/* ---- Memory */

/* The Redis nodes on one host. */
struct host {
    unsigned first, count;
    unsigned long long resident_bytes;
};

static struct host host_of(const struct kw_cli_doctor *doctor, unsigned node) {
    struct host host = {0};
    for (unsigned i = 0; i < doctor->pool->count; i++) {
        if (strcmp(doctor->pool->nodes[i].topo->host, doctor->pool->nodes[node].topo->host) != 0) continue;
        if (host.count++ == 0) host.first = i;
        host.resident_bytes += (unsigned long long)info_number(doctor, i, "used_memory_rss");
    }
    KW_ASSERT(host.count > 0);
    return host;
}

static void check_host_memory(struct kw_cli_doctor *doctor, unsigned node) {
    struct host host = host_of(doctor, node);
    unsigned long long total = (unsigned long long)info_number(doctor, node, "total_system_memory");
    double percent = kw_cli_format_percent(host.resident_bytes, total);
    if (host.first != node || percent < HOST_FULL_PERCENT) return;
    const char *detail = KW_CLI_TEXT("Redis uses %.0f%% of %s", percent, KW_CLI_BYTES(total));
    kw_cli_doctor_findings_add(doctor, KW_FAULT_HOST_FULL, doctor->pool->nodes[node].topo->host, detail, NULL);
}

static void check_eviction(struct kw_cli_doctor *doctor, unsigned node, const struct kw_node_info *info) {
    const char *policy = info->removals.policy;
    const struct kw_cli_doctor_sample *sample = &doctor->samples[node];
    if (policy[0] == '\0' || strcmp(policy, "noeviction") == 0) return;
    const char *detail = KW_CLI_TEXT("%s, %lld evicted so far", policy, info_number(doctor, node, "evicted_keys"));
    bool evicts_any_key = strncmp(policy, "allkeys", 7) == 0;
    bool work = sample->expiring > 0 || (evicts_any_key && sample->queues > 0);
    if (!work && kw_headroom_is_cache(info)) return;
    kw_cli_doctor_findings_add_node(doctor, work ? KW_FAULT_EVICTS_WORK : KW_FAULT_EVICTS, node, detail,
                                    "CONFIG SET maxmemory-policy noeviction");
}

static void check_memory(struct kw_cli_doctor *doctor, unsigned node, const struct kw_node_info *info) {
    unsigned long long limit = (unsigned long long)info_number(doctor, node, "maxmemory");
    unsigned long long total = (unsigned long long)info_number(doctor, node, "total_system_memory");
    unsigned long long used = (unsigned long long)info_number(doctor, node, "used_memory");
    unsigned long long needed_mb = (used > limit ? used : limit) * 2 / MEGABYTE + 1;
    double percent = kw_cli_format_percent(used, limit);
    if (limit == 0) {
        unsigned long long share_mb = total / 100 * LIMIT_PERCENT / host_of(doctor, node).count / MEGABYTE;
        bool fits = kw_cli_format_percent(used, share_mb * MEGABYTE) < FULL_PERCENT && share_mb > 0;
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_NO_LIMIT, node,
                                        fits ? NULL : "it has outgrown its share of the host, so add memory or shards",
                                        KW_CLI_TEXT("CONFIG SET maxmemory %llumb", fits ? share_mb : needed_mb));
        return;
    }
    check_eviction(doctor, node, info);
    if (kw_headroom_is_cache(info)) return;
    const char *detail = KW_CLI_TEXT("%.0f%% of %s", percent, KW_CLI_BYTES(limit));
    if (percent >= FULL_PERCENT)
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_FULL, node, detail,
                                        KW_CLI_TEXT("CONFIG SET maxmemory %llumb", needed_mb));
    else if (kw_headroom_lacks_memory(info))
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_MEMORY_HIGH, node, detail, NULL);
}

/* ---- Disk and CPU */

static void check_disk(struct kw_cli_doctor *doctor, unsigned node, const struct kw_node_info *info) {
    if (!kw_headroom_lacks_disk(info)) return;
    const char *detail =
        KW_CLI_TEXT("%s free for %s of data", KW_CLI_BYTES(info->disk.free_bytes), KW_CLI_BYTES(info->used_memory));
    kw_cli_doctor_findings_add_node(doctor, KW_FAULT_DISK_LOW, node, detail, NULL);
}

static void report_cpu(struct kw_cli_doctor *doctor, const char *address, long long percent) {
    kw_cli_doctor_findings_add(doctor, KW_FAULT_CPU_HIGH, address, KW_CLI_TEXT("%lld%%", percent), NULL);
}

/* Samples the primaries. Returns true if one of them is above the threshold so far. */
static bool sample_cpu(struct kw_cli_node_pool *pool, struct kw_cpu_meter *meters) {
    redisReply **replies = kw_cli_node_pool_broadcast(pool, "INFO");
    bool is_high = false;
    for (unsigned i = 0; i < pool->count; i++) {
        struct kw_node_info info = parse_info(kw_redis_reply_string(replies[i]));
        if (!pool->nodes[i].topo->primary || info.loading) continue;
        kw_headroom_sample_cpu(&meters[i], &info);
        is_high |= kw_headroom_cpu_percent(&meters[i]) >= KW_HEADROOM_PERCENT;
    }
    kw_cli_node_pool_free_replies(pool, replies);
    return is_high;
}

/* Keeps measuring only while a node is busy, to tell a burst from a steady load. */
static void measure_cpu(struct kw_cli_doctor *doctor) {
    enum { INTERVAL_MS = 250, DURATION_MS = 3000 };
    struct kw_cli_node_pool *pool = doctor->pool;
    struct kw_cpu_meter *meters = kw_calloc(pool->count + 1, sizeof(*meters));
    uint64_t end_ms = kw_clock_ms() + DURATION_MS;
    (void)sample_cpu(pool, meters);
    do {
        kw_process_pause_ms(INTERVAL_MS);
    } while (sample_cpu(pool, meters) && kw_clock_ms() < end_ms);

    for (unsigned i = 0; i < pool->count; i++) {
        long long percent = kw_headroom_cpu_percent(&meters[i]);
        if (percent >= KW_HEADROOM_PERCENT) report_cpu(doctor, pool->nodes[i].topo->addr, percent);
    }
    kw_free(meters);
}

/* The metadata service has a longer average, unless it is absent. */
void kw_cli_doctor_nodes_check_cpu(struct kw_cli_doctor *doctor) {
    if (kw_redis_reply_map_get(kw_redis_reply_at(doctor->nodes, 0), "cpu_high") == NULL) {
        measure_cpu(doctor);
        return;
    }
    KW_REDIS_REPLY_FOREACH (node, doctor->nodes) {
        if (kw_redis_reply_map_int(node, "cpu_high", 0) == 0) continue;
        report_cpu(doctor, kw_redis_reply_map_string(node, "address"), kw_redis_reply_map_int(node, "cpu_percent", 0));
    }
}

/* ---- Process */

static void check_process(struct kw_cli_doctor *doctor, unsigned node, const redisReply *huge_pages) {
    long long clients = info_number(doctor, node, "connected_clients"), limit = info_number(doctor, node, "maxclients");
    long long fork_us = info_number(doctor, node, "latest_fork_usec");
    if (limit > 0 && clients * 100 >= limit * CLIENTS_PERCENT) {
        const char *detail = KW_CLI_TEXT("%lld of %lld", clients, limit);
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_CLIENTS, node, detail,
                                        KW_CLI_TEXT("CONFIG SET maxclients %lld", limit * 2));
    }
    if (fork_us >= FORK_US)
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_FORK, node, KW_CLI_TEXT("%lldms", fork_us / 1000), NULL);
    /* With 'disable-thp yes', Redis disables huge pages itself. */
    if (strcmp(kw_redis_reply_string(kw_redis_reply_at(huge_pages, 1)), "no") == 0)
        kw_cli_doctor_findings_add(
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
    redisReply *time = kw_cli_node_pool_command(node, "TIME");
    long long ended_us = (long long)kw_clock_wall_us();
    bool good = kw_redis_reply_len(time) == 2;
    if (good) {
        long long remote_us = strtoll(kw_redis_reply_string(time->element[0]), NULL, 10) * 1000000 +
                              strtoll(kw_redis_reply_string(time->element[1]), NULL, 10);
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
        long long skew_us = clocks[i].offset_us - clocks[count / 2].offset_us;
        if (llabs(skew_us) < CLOCK_US + clocks[i].uncertainty_us + clocks[count / 2].uncertainty_us) continue;
        const char *detail = KW_CLI_TEXT("%.1fs %s", (double)llabs(skew_us) / 1e6, skew_us > 0 ? "ahead" : "behind");
        kw_cli_doctor_findings_add(doctor, KW_FAULT_CLOCK, doctor->pool->nodes[clocks[i].node].topo->addr, detail,
                                   NULL);
    }
    kw_free(clocks);
}

/* ---- Versions */

/* Returns the version, such as "7.0.15", or "" if it is unknown. */
static const char *version_of(const struct kw_node_info *server) {
    return server->valkey[0] != '\0' ? server->valkey : server->redis;
}

static const char *product_of(const struct kw_node_info *server) {
    return server->valkey[0] != '\0' ? "valkey" : "redis";
}

/* Valkey lists a Redis 8 node that way, so that node may be missing from the pool. */
static bool lists_unusable_address(struct kw_cli_pool_node *node) {
    struct kw_topology_view *view = NULL;
    redisReply *reply = kw_cli_node_pool_command(node, "CLUSTER NODES");
    const char *text = kw_redis_reply_string(reply);
    bool is_parsed = kw_topology_view_parse(&view, text, strlen(text), node->topo->host) == 0;
    bool lists = is_parsed && kw_topology_view_unusable_address(view, 0) != NULL;
    kw_topology_view_free(view);
    freeReplyObject(reply);
    return lists;
}

/* Compares the server of one node with those of all others. `servers` has the parsed INFO of each node. */
static void check_version(struct kw_cli_doctor *doctor, unsigned node, const struct kw_node_info *servers) {
    const struct kw_node_info *server = &servers[node], *unreadable = NULL;
    const char *version = KW_CLI_TEXT("%s %s", product_of(server), version_of(server));
    bool valkey = server->valkey[0] != '\0', older = false, mixed = false;
    if (version_of(server)[0] == '\0') return;
    for (const struct kw_node_info *other = servers; other < servers + doctor->pool->count; other++) {
        if (version_of(other)[0] == '\0') continue;
        if (kw_node_info_products_differ(server, other)) {
            mixed = true;
            continue;
        }
        older |= strverscmp(version_of(other), version_of(server)) > 0;
        if (!kw_node_info_reads_dumps(server, other)) unreadable = other;
    }
    if (valkey && (mixed || lists_unusable_address(&doctor->pool->nodes[node])))
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_MIXED_PRODUCTS, node, version, NULL);
    if (!kw_release_is_tested(server))
        kw_cli_doctor_findings_add_node(doctor, KW_FAULT_UNTESTED_SERVER, node, version, NULL);
    if (older) kw_cli_doctor_findings_add_node(doctor, KW_FAULT_SERVER_VERSION, node, version, NULL);
    if (unreadable == NULL) return;
    const char *detail = KW_CLI_TEXT("%s cannot read %s %s", version, product_of(unreadable), version_of(unreadable));
    kw_cli_doctor_findings_add_node(doctor, KW_FAULT_DUMP_FORMAT, node, detail, NULL);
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

/* ---- Stored settings */

static void check_setting(struct kw_cli_doctor *doctor, const char *name, const char *stored) {
    struct kw_cli_node_pool *pool = doctor->pool;
    redisReply **replies = kw_cli_node_pool_broadcast(pool, "CONFIG GET %s", name);
    for (unsigned i = 0; i < pool->count; i++) {
        const redisReply *reply = replies[i];
        if (reply == NULL) continue;
        const char *actual = kw_redis_reply_string(kw_redis_reply_at(reply, 1));
        if (kw_redis_reply_len(reply) != 2) {
            kw_cli_format_line(&doctor->skipped, "'%s' on %s, because the node does not report it.", name,
                               pool->nodes[i].topo->addr);
        } else if (!kw_node_config_matches(name, stored, actual)) {
            const char *detail = KW_CLI_TEXT("%s is '%s' instead of '%s'", name, actual, stored);
            kw_cli_doctor_findings_add_node(doctor, KW_FAULT_SETTING_DRIFT, i, detail,
                                            KW_CLI_TEXT("CONFIG SET %s '%s'", name, stored));
        }
    }
    kw_cli_node_pool_free_replies(pool, replies);
}

static void check_settings(struct kw_cli_doctor *doctor) {
    if (doctor->pool->meta == NULL) return;
    const redisReply *stored = kw_cli_meta_call(doctor->pool->meta, KW_CLI_META_ANY, "NODECONFIG", "LIST", NULL);
    if (stored == NULL)
        kw_cli_format_line(&doctor->skipped,
                           "Stored Redis settings, because the metadata service did not return them.");
    for (size_t i = 0; i + 1 < kw_redis_reply_len(stored); i += 2) {
        check_setting(doctor, kw_redis_reply_string(kw_redis_reply_at(stored, i)),
                      kw_redis_reply_string(kw_redis_reply_at(stored, i + 1)));
    }
}

/* ---- Writes and scripts */

/* Appends the error if one of the proxies' users may not write. Without registered proxies, tries the default name. */
static void check_users(const struct kw_cli_doctor *doctor, struct kw_cli_pool_node *node, unsigned slot,
                        struct kw_str *error) {
    const char *user = doctor->users.len > 0 ? doctor->users.data : "keyway-client";
    const char *end = user + (doctor->users.len > 0 ? doctor->users.len : 1);
    for (; user < end && error->len == 0; user += strlen(user) + 1) {
        struct kw_write_probe probe;
        kw_write_probe_init(&probe, slot, user);
        redisReply *reply = kw_cli_node_pool_command_argv(node, KW_USER_PROBE_ARGS, probe.user_argv);
        if (kw_redis_reply_is(reply, REDIS_REPLY_STRING))
            kw_str_printf(error, KW_USER_PROBE_DENIED "%s", user, reply->str);
        freeReplyObject(reply);
    }
}

static void check_writes(struct kw_cli_doctor *doctor, struct kw_cli_pool_node *node, unsigned slot) {
    struct kw_write_probe probe;
    struct kw_str error = {0};
    kw_write_probe_init(&probe, slot, NULL);
    redisReply *reply = kw_cli_node_pool_command_argv(node, KW_WRITE_PROBE_ARGS, probe.write_argv);
    const char *failure = reply == NULL ? KW_WRITE_PROBE_TIMEOUT : kw_redis_reply_error(reply, "");
    if (kw_write_probe_explain(failure) != NULL)
        kw_str_append_text(&error, failure);
    else if (strncmp(failure, "NOPERM", 6) == 0)
        kw_cli_format_line(&doctor->skipped, "Writes on %s, because EVAL is denied on that node.", node->topo->addr);
    const char *info = kw_cli_doctor_info(doctor, (unsigned)(node - doctor->pool->nodes));
    struct kw_node_info parsed;
    (void)kw_node_info_parse(&parsed, info, strlen(info));
    if (error.len == 0 && kw_node_info_has_failed(&parsed, KW_SAFETY_LEASE_FILE))
        kw_str_append_text(&error, KW_WRITE_PROBE_UNSAVED);
    check_users(doctor, node, slot, &error);
    if (error.len > 0) {
        const char *text =
            KW_CLI_TEXT("%s rejects writes (%s). %s", node->topo->addr, error.data, kw_write_probe_explain(error.data));
        kw_cli_doctor_findings_add(doctor, KW_FAULT_WRITES, text, NULL, NULL);
    }
    freeReplyObject(reply);
    kw_str_deinit(&error);
}

static void check_scripts(struct kw_cli_doctor *doctor, struct kw_cli_pool_node *node, unsigned slot) {
    struct kw_write_probe probe;
    kw_write_probe_init(&probe, slot, NULL);
    redisReply *reply = kw_cli_node_pool_command_argv(node, KW_SCRIPT_PROBE_ARGS, probe.argv);
    if (reply == NULL) return;
    if (reply->type == REDIS_REPLY_ERROR && !kw_write_probe_is_inconclusive(reply->str))
        kw_cli_doctor_findings_add(doctor, KW_FAULT_SCRIPTS, node->topo->addr, reply->str,
                                   KW_CLI_TEXT("keyway-cli failover %s", node->topo->addr));
    freeReplyObject(reply);
}

static void probe_primaries(struct kw_cli_doctor *doctor) {
    struct kw_cli_node_pool *pool = doctor->pool;
    bool *checked = kw_calloc(pool->count + 1, sizeof(*checked));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int owner = pool->topology->owner[slot];
        if (owner < 0 || checked[owner] || pool->nodes[owner].link == NULL) continue;
        checked[owner] = true;
        if (info_is(doctor, (unsigned)owner, "loading", "1")) continue;
        check_writes(doctor, &pool->nodes[owner], slot);
        check_scripts(doctor, &pool->nodes[owner], slot);
    }
    kw_free(checked);
}

void kw_cli_doctor_nodes_check(struct kw_cli_doctor *doctor) {
    struct kw_cli_node_pool *pool = doctor->pool;
    redisReply **saves = kw_cli_node_pool_broadcast(pool, "CONFIG GET save");
    redisReply **pages = kw_cli_node_pool_broadcast(pool, "CONFIG GET disable-thp");
    redisReply **users = kw_cli_node_pool_broadcast(pool, "ACL GETUSER default");
    for (unsigned i = 0; i < pool->count; i++) {
        if (kw_cli_doctor_info(doctor, i)[0] == '\0') continue;
        check_persistence(doctor, i, saves[i]);
        check_restart(doctor, i, users[i]);
        struct kw_node_info info = parse_info(kw_cli_doctor_info(doctor, i));
        check_memory(doctor, i, &info);
        check_disk(doctor, i, &info);
        check_host_memory(doctor, i);
        check_process(doctor, i, pages[i]);
    }
    check_versions(doctor);
    check_clocks(doctor);
    check_settings(doctor);
    probe_primaries(doctor);
    kw_cli_node_pool_free_replies(pool, saves);
    kw_cli_node_pool_free_replies(pool, pages);
    kw_cli_node_pool_free_replies(pool, users);
}
