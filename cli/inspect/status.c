/*
 * `keyway-cli status`: prints the cluster's status as tables or JSON. status_read.c fetches and evaluates it.
 *
 * On a terminal, --watch redraws the screen. Otherwise it appends each refresh. Ctrl-C exits between refreshes. An
 * unreachable metadata service is reported, and --watch keeps retrying it.
 */
#include "cli/inspect/status.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cli/command/command.h"
#include "cli/connect/cluster.h"
#include "cli/connect/info.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

bool kw_cli_status_host_explains(const redisReply *status, const char *address) {
    KW_REDIS_REPLY_FOREACH (host, kw_redis_reply_map_get(status, "host_notices")) {
        const redisReply *process =
            kw_redis_reply_find_map(kw_redis_reply_map_get(host, "processes"), "address", address);
        if (strcmp(kw_redis_reply_map_string(process, "state"), "down") == 0) return true;
    }
    return false;
}

void kw_cli_status_deinit(struct kw_cli_status *status) {
    redisReply *replies[] = {status->status,     status->shards,     status->nodes, status->proxies,
                             status->operations, status->proxy_info, status->hosts};
    for (size_t i = 0; i < KW_ARRAY_LEN(replies); i++) freeReplyObject(replies[i]);
    kw_str_deinit(&status->reasons);
    json_decref(status->warnings);
}

/* Returns an enum kw_exit. */
static int exit_code(const struct kw_cli_status *status) {
    if (!status->reached) return KW_EXIT_FAILED;
    if (status->unavailable_slots > 0) return KW_EXIT_DOWN;
    return status->reasons.len == 0 ? KW_EXIT_OK : KW_EXIT_DEGRADED;
}

/* ---- Certificates */

enum { CERTIFICATE_CHECK_MS = 30 * 1000 };

/* --watch keeps these between refreshes, because a handshake takes CPU time from a Redis node. */
static struct kw_cli_certificates checked_certificates;
static uint64_t next_certificate_check_ms;

void kw_cli_status_list_certificates(const struct kw_cli_status *status, struct kw_cli_certificates *certificates) {
    kw_cli_certificates_add_list(certificates, KW_TLS_PROXIES, status->proxies);
    const redisReply *members = kw_redis_reply_map_get(status->status, "members");
    for (size_t i = 0; i < kw_redis_reply_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        const char *address = kw_redis_reply_map_string(kw_redis_reply_at(members, i), "address");
        kw_cli_certificates_add(certificates, KW_TLS_META, address, status->members[i].certificates);
    }
}

static struct kw_cli_certificates read_certificates(const struct kw_cli_status *status) {
    struct kw_cli_certificates certificates = {0};
    if (status->proxy_info != NULL) {
        const char *info = status->proxy_info->str;
        struct kw_cli_info_shard shard;
        kw_cli_certificates_add_proxy(&certificates, status->proxy_address, info);
        while (kw_cli_info_next_shard(&info, &shard))
            kw_cli_certificates_add(&certificates, KW_TLS_NODES, shard.primary, (struct kw_tls_expiry){0});
    } else {
        kw_cli_status_list_certificates(status, &certificates);
        kw_cli_certificates_add_list(&certificates, KW_TLS_NODES, status->nodes);
    }
    kw_cli_certificates_check(&certificates);
    return certificates;
}

/* An expired certificate degrades the cluster: its connections work only until they are next opened. */
static void check_certificates(struct kw_cli_status *status) {
    struct kw_cli_certificates *certificates = &checked_certificates;
    if (kw_clock_ms() >= next_certificate_check_ms) {
        kw_cli_certificates_deinit(certificates);
        *certificates = read_certificates(status);
        next_certificate_check_ms = kw_clock_ms() + CERTIFICATE_CHECK_MS;
    }
    for (struct kw_arg rest = {certificates->expired.data, certificates->expired.len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        kw_cli_format_line(&status->reasons, "%.*s " KW_CLI_CERTIFICATE_ADVICE, (int)line.len, line.data);
    }
    for (struct kw_arg rest = {certificates->expiring.data, certificates->expiring.len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        const char *warning = KW_CLI_TEXT("%.*s " KW_CLI_CERTIFICATE_ADVICE, (int)line.len, line.data);
        json_array_append_new(status->warnings, kw_json_text(warning));
    }
}

/* ---- Output */

#define REASON_MARK "  ! "

static bool verbose;

static const char *cluster_state_name(const struct kw_cli_status *status) {
    switch (exit_code(status)) {
    case KW_EXIT_OK: return "healthy";
    case KW_EXIT_DEGRADED: return "degraded";
    case KW_EXIT_DOWN: return "down";
    default: return "unreachable";
    }
}

static void proxy_view_print(const struct kw_cli_status *status, struct kw_str *out) {
    const char *info = status->proxy_info->str;
    char version[64], link[16];
    struct kw_cli_info_shard shard;
    struct kw_cli_table table = {.titles = {"#", "PRIMARY", "STATE", ">REPLICAS", ">SLOTS"}};
    kw_str_printf(out, "\nproxy     %s, version %s\n", status->proxy_address,
                  kw_redis_reply_info_text(info, "keyway_version", version, sizeof(version)));
    if (kw_redis_reply_info_is(info, "meta_configured", "1"))
        kw_str_printf(out, "metadata  the proxy's connection is %s\n",
                      kw_redis_reply_info_text(info, "meta_link", link, sizeof(link)));
    else
        kw_str_append_text(out, "metadata  not configured\n");
    if (kw_redis_reply_info_is(info, "consistency", "per-slot"))
        kw_str_append_text(out, "order     per-slot: order and atomicity hold only within a slot\n");
    long long shards = kw_redis_reply_info_number(info, "shards");
    kw_str_printf(out, "cluster   %lld shard%s, %lld of %d slots available\n\nSHARDS\n", shards, KW_CLI_PLURAL(shards),
                  KW_SLOT_COUNT - status->unavailable_slots, KW_SLOT_COUNT);
    while (kw_cli_info_next_shard(&info, &shard))
        KW_CLI_ROW(&table, KW_CLI_NUMBER(shard.id), shard.primary, shard.state, KW_CLI_NUMBER(shard.replicas),
                   KW_CLI_NUMBER(shard.slots));
    kw_cli_table_print(&table, kw_cli_screen_width(), out);
}

/* Adds the details in `proxy_info` to `object`, and returns it. */
static json_t *proxy_view_json(const struct kw_cli_status *status, json_t *object) {
    struct kw_cli_info_shard shard;
    json_t *shards = json_array();
    for (const char *at = status->proxy_info->str; kw_cli_info_next_shard(&at, &shard);) {
        json_array_append_new(shards, json_pack("{si so si si si}", "shard", shard.id, "address",
                                                kw_json_text(shard.primary), "slot_count", shard.slots, "replica_count",
                                                shard.replicas, "down", strcmp(shard.state, "ok") != 0));
    }
    return kw_cli_json_add(object, "{sn so so}", "metadata", "proxy", kw_json_text(status->proxy_address), "shards",
                           shards);
}

/* A negative number is unknown. */
#define NUMBER_CELL(number) KW_CLI_TEXT((number) < 0 ? "-" : "%lld", (number))

/* Formats slot ranges as "0-100 200 300-400". */
static void ranges_print(const redisReply *ranges, struct kw_str *out) {
    KW_REDIS_REPLY_FOREACH (range, ranges) {
        long long first = kw_redis_reply_int(kw_redis_reply_at(range, 0), 0);
        long long last = kw_redis_reply_int(kw_redis_reply_at(range, 1), first);
        kw_str_printf(out, "%s%lld", out->len > 0 ? " " : "", first);
        if (last != first) kw_str_printf(out, "-%lld", last);
    }
}

static const char *node_state_name(const redisReply *node) {
    if (kw_redis_reply_map_string(node, "loading")[0] != '\0') return "loading";
    if (kw_redis_reply_map_int(node, "busy", 0) == 1) return "busy";
    if (kw_redis_reply_map_int(node, "failed", 0) != 0) return "failed";
    long long reachable = kw_redis_reply_map_int(node, "reachable", -1);
    const char *sync = kw_redis_reply_map_string(node, "sync");
    if (reachable != 1) return reachable == 0 ? "unreachable" : "?";
    const char *lease = kw_redis_reply_map_string(node, "lease");
    if (strcmp(lease, "expired") == 0 || strcmp(lease, "waiting") == 0) return "no lease";
    return kw_cli_cluster_is_out_of_sync(node) || kw_cli_cluster_is_saving(node) ? sync : "ok";
}

/* Adds a node's row. `shard` is NULL for a node that owns no slots. */
static void node_row(struct kw_cli_table *table, size_t number, const char *role, const char *address,
                     const redisReply *node, const redisReply *shard) {
    long long used = kw_redis_reply_map_int(node, "memory", -1), limit = kw_redis_reply_map_int(node, "maxmemory", 0);
    long long lag = strcmp(role, "primary") == 0 ? -1 : kw_redis_reply_map_int(node, "lag", -1);
    const char *share = limit > 0 ? KW_CLI_TEXT(" (%lld%%)", used * 100 / limit) : "";
    const char *memory = used >= 0 ? KW_CLI_TEXT("%s%s", KW_CLI_BYTES(used), share) : NULL;
    struct kw_str ranges = {0};
    ranges_print(kw_redis_reply_map_get(shard, "slots"), &ranges);
    KW_CLI_ROW(table, number > 0 ? KW_CLI_NUMBER(number) : NULL, role, address,
               KW_CLI_TEXT("%.8s", kw_redis_reply_map_string(node, "id")), node_state_name(node), memory,
               NUMBER_CELL(kw_redis_reply_map_int(node, "offset", -1)), lag >= 0 ? KW_CLI_BYTES(lag) : NULL,
               NUMBER_CELL(kw_redis_reply_map_int(shard, "slot_count", -1)), ranges.data);
    kw_str_deinit(&ranges);
}

void kw_cli_status_shards_print(const redisReply *shards, const redisReply *nodes, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"#", "ROLE", "ADDRESS", "ID", "STATE", ">MEMORY", verbose ? ">OFFSET" : "",
                                            ">LAG", ">SLOTS", "RANGES"}};
    KW_REDIS_REPLY_FOREACH (shard, shards) {
        size_t number = kw_cli_cluster_shard_number(shard);
        const redisReply *primary = kw_redis_reply_find_map(nodes, "id", kw_redis_reply_map_string(shard, "primary"));
        node_row(&table, number, "primary", kw_redis_reply_map_string(shard, "address"), primary, shard);
        KW_REDIS_REPLY_FOREACH (replica, kw_redis_reply_map_get(shard, "replicas")) {
            const char *address = kw_redis_reply_string(replica);
            node_row(&table, number, "replica", address, kw_redis_reply_find_map(nodes, "address", address), NULL);
        }
    }
    KW_REDIS_REPLY_FOREACH (node, nodes) {
        bool shown = kw_redis_reply_find_map(shards, "primary", kw_redis_reply_map_string(node, "id")) != NULL ||
                     kw_redis_reply_find_map(shards, "primary", kw_redis_reply_map_string(node, "primary")) != NULL;
        if (!shown)
            node_row(&table, kw_cli_cluster_shard_number(node), kw_redis_reply_map_string(node, "role"),
                     kw_redis_reply_map_string(node, "address"), node, NULL);
    }
    kw_cli_table_print(&table, kw_cli_screen_width(), out);
}

static void usage_row(struct kw_cli_table *table, const redisReply *node) {
    if (node == NULL) return;
    long long used = kw_redis_reply_map_int(node, "memory", -1), limit = kw_redis_reply_map_int(node, "maxmemory", 0);
    long long cpu_percent = kw_redis_reply_map_int(node, "cpu_percent", -1);
    long long disk_free = kw_redis_reply_map_int(node, "disk_free", -1);
    const char *memory = limit > 0 ? KW_CLI_TEXT("%lld%% of %s", used * 100 / limit, KW_CLI_BYTES(limit)) : NULL;
    const char *cpu = cpu_percent >= 0 ? KW_CLI_TEXT("%lld%%", cpu_percent) : NULL;
    const char *disk = disk_free >= 0 ? KW_CLI_BYTES(disk_free) : NULL;
    KW_CLI_ROW(table, kw_redis_reply_map_string(node, "address"), kw_redis_reply_map_string(node, "role"),
               limit == 0 ? "no limit" : memory, cpu, disk);
}

static void usage_print(const struct kw_cli_status *status, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"NODE", "ROLE", ">MEMORY", ">CPU", ">FREE DISK"}};
    KW_REDIS_REPLY_FOREACH (shard, status->shards) {
        usage_row(&table, kw_redis_reply_find_map(status->nodes, "id", kw_redis_reply_map_string(shard, "primary")));
        KW_REDIS_REPLY_FOREACH (replica, kw_redis_reply_map_get(shard, "replicas"))
            usage_row(&table, kw_redis_reply_find_map(status->nodes, "address", kw_redis_reply_string(replica)));
    }
    kw_cli_table_section(&table, "\nUSAGE\n", out);
}

void kw_cli_status_exposure_print(const redisReply *shards, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"#", "IN-SYNC REPLICAS", "IF THE PRIMARY CRASHES"}};
    KW_REDIS_REPLY_FOREACH (shard, shards) {
        struct kw_str members = {0};
        KW_REDIS_REPLY_FOREACH (member, kw_redis_reply_map_get(shard, "in_sync"))
            kw_str_printf(&members, "%s%s", members.len > 0 ? " " : "", kw_redis_reply_string(member));
        KW_CLI_ROW(&table, KW_CLI_NUMBER(kw_cli_cluster_shard_number(shard)), members.len > 0 ? members.data : "none",
                   kw_redis_reply_map_string(shard, "on_crash"));
        kw_str_deinit(&members);
    }
    kw_cli_table_print(&table, kw_cli_screen_width(), out);
}

long long kw_cli_status_newest_level(const redisReply *status) {
    long long newest = 0;
    KW_REDIS_REPLY_FOREACH (member, kw_redis_reply_map_get(status, "members")) {
        long long level = kw_redis_reply_map_int(member, "format_level", 0);
        if (level > newest) newest = level;
    }
    return newest;
}

/* A node that has not applied its log yet does not know the active level. */
bool kw_cli_status_awaits_finalize(const redisReply *status) {
    if (kw_redis_reply_map_int(status, "applied_index", 0) == 0) return false;
    return kw_redis_reply_map_int(status, "format_level", 0) < kw_cli_status_newest_level(status);
}

void kw_cli_status_members_print(const struct kw_cli_status *status, bool with_raft, struct kw_str *out) {
    const redisReply *members = kw_redis_reply_map_get(status->status, "members");
    struct kw_cli_table table = {
        .titles = {">ID", "ADDRESS", ">RAFT", "ROLE", ">TERM", ">APPLIED", ">MATCH", ">FORMAT", "STATE"}};
    if (!with_raft) table = (struct kw_cli_table){.titles = {">ID", "ADDRESS", "", "ROLE", "", "", "", "", "STATE"}};
    for (size_t i = 0; i < kw_redis_reply_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        const redisReply *map = kw_redis_reply_at(members, i);
        const struct kw_cli_meta_view *member = &status->members[i];
        long long match = kw_redis_reply_map_int(map, "match_index", 0),
                  level = kw_redis_reply_map_int(map, "format_level", 0);
        long long term = member->reachable ? member->term : -1;
        long long applied = member->reachable ? member->applied_index : -1;
        const char *state = kw_redis_reply_map_int(map, "voter", 1) == 0 ? "ok, not voting yet" : "ok";
        KW_CLI_ROW(&table, KW_CLI_NUMBER(kw_redis_reply_map_int(map, "id", 0)),
                   kw_redis_reply_map_string(map, "address"),
                   KW_CLI_NUMBER(kw_redis_reply_map_int(map, "raft_port", 0)), member->role, NUMBER_CELL(term),
                   NUMBER_CELL(applied), match > 0 ? KW_CLI_NUMBER(match) : NULL,
                   level > 0 ? KW_CLI_NUMBER(level) : NULL, member->reachable ? state : member->error);
    }
    kw_cli_table_print(&table, kw_cli_screen_width(), out);
}

void kw_cli_status_proxies_print(const redisReply *proxies, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"ADDRESS", "STATE", "VERSION", ">WORKERS", ">MAP", ">LAST SEEN", "ID"}};
    KW_REDIS_REPLY_FOREACH (proxy, proxies) {
        long long idle_ms = kw_redis_reply_map_int(proxy, "idle_ms", -1);
        const char *phase = kw_redis_reply_map_int(proxy, "draining", 0) ? "draining" : "serving";
        const char *virtual_ip = kw_redis_reply_map_string(proxy, "virtual_ip");
        const char *state = virtual_ip[0] ? KW_CLI_TEXT("%s, has virtual IP %s", phase, virtual_ip) : phase;
        if (idle_ms >= KW_CLI_PROXY_UNRESPONSIVE_MS) state = "unreachable";
        const char *seen = idle_ms < 0 ? "?" : KW_CLI_TEXT("%lld.%llds ago", idle_ms / 1000, idle_ms % 1000 / 100);
        KW_CLI_ROW(&table, kw_redis_reply_map_string(proxy, "address"), state,
                   kw_redis_reply_map_string(proxy, "version"),
                   KW_CLI_NUMBER(kw_redis_reply_map_int(proxy, "workers", 0)),
                   KW_CLI_NUMBER(kw_redis_reply_map_int(proxy, "map_version", 0)), seen,
                   kw_redis_reply_map_string(proxy, "id"));
    }
    if (table.cells == 0) kw_str_append_text(out, "No proxies are registered.\n");
    kw_cli_table_section(&table, "", out);
}

/* Appends the ports of a host's processes with this role, as in ":6379 :6380 (down)". */
static void ports_print(const redisReply *host, const char *role, struct kw_str *out) {
    KW_REDIS_REPLY_FOREACH (process, kw_redis_reply_map_get(host, "processes")) {
        const char *colon = strrchr(kw_redis_reply_map_string(process, "address"), ':');
        const char *state = kw_redis_reply_map_string(process, "state");
        if (colon == NULL || strcmp(kw_redis_reply_map_string(process, "role"), role) != 0) continue;
        kw_str_printf(out, "%s%s", out->len > 0 ? " " : "", colon);
        if (strcmp(state, "up") != 0 && strcmp(kw_redis_reply_map_string(host, "state"), "down") != 0)
            kw_str_printf(out, " (%s)", state);
    }
}

static void hosts_print(const redisReply *hosts, struct kw_str *out) {
    static const char *const roles[] = {"primary", "replica", "metadata", "proxy"};
    struct kw_cli_table table = {.titles = {"HOST", "STATE", "PRIMARIES", "REPLICAS", "METADATA", "PROXY"}};
    if (kw_redis_reply_len(hosts) < 2) return;
    KW_REDIS_REPLY_FOREACH (host, hosts) {
        struct kw_str ports[KW_ARRAY_LEN(roles)] = {0};
        for (size_t i = 0; i < KW_ARRAY_LEN(roles); i++) ports_print(host, roles[i], &ports[i]);
        KW_CLI_ROW(&table, kw_redis_reply_map_string(host, "host"), kw_redis_reply_map_string(host, "state"),
                   ports[0].data, ports[1].data, ports[2].data, ports[3].data);
        for (size_t i = 0; i < KW_ARRAY_LEN(roles); i++) kw_str_deinit(&ports[i]);
    }
    kw_cli_table_section(&table, "\nHOSTS\n", out);
}

static void operations_print(const redisReply *operations, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"ID", "KIND", "STEP", "DETAIL"}};
    KW_REDIS_REPLY_FOREACH (op, operations)
        KW_CLI_ROW(&table, kw_redis_reply_map_string(op, "id"), kw_redis_reply_map_string(op, "kind"),
                   kw_redis_reply_map_string(op, "step"), kw_redis_reply_map_string(op, "detail"));
    if (table.cells == 0) kw_str_append_text(out, "\nNo operations are running.\n");
    kw_cli_table_section(&table, "\nOPERATIONS\n", out);
}

/* Prints the state after the caller's "Cluster", and then the problems and warnings. */
static void verdict_print(const struct kw_cli_status *status, struct kw_str *out) {
    size_t count = json_array_size(status->warnings);
    kw_str_printf(out, ": %s", cluster_state_name(status));
    if (count > 0 && exit_code(status) == KW_EXIT_OK)
        kw_str_printf(out, ", with %zu warning%s", count, KW_CLI_PLURAL(count));
    kw_str_append_text(out, "\n");
    kw_cli_format_paragraphs(out, REASON_MARK, &status->reasons);
    if (count > 0) kw_str_append_text(out, "\nWARNINGS\n");
    for (size_t i = 0; i < count; i++)
        kw_cli_format_paragraph(out, REASON_MARK, kw_arg_of(json_string_value(json_array_get(status->warnings, i))));
}

/* Prints nothing if the metadata service is too old to report the exceptions. */
static void durability_print(const redisReply *gaps, struct kw_str *out) {
    if (gaps == NULL) return;
    kw_str_append_text(out, "\nDURABILITY\n");
    if (kw_redis_reply_len(gaps) == 0) kw_str_append_text(out, "No automatic failover loses an acknowledged write.\n");
    KW_REDIS_REPLY_FOREACH (gap, gaps)
        kw_cli_format_paragraph(out, "  - ", kw_arg_of(kw_redis_reply_map_string(gap, "text")));
}

static void data_print(const redisReply *nodes, struct kw_str *out) {
    long long keys = 0, bytes = 0;
    bool is_partial = false;
    KW_REDIS_REPLY_FOREACH (node, nodes) {
        if (kw_redis_reply_map_int(node, "slots", 0) == 0) continue;
        long long used = kw_redis_reply_map_int(node, "memory", -1);
        is_partial |= used < 0;
        if (used < 0) continue;
        bytes += used;
        keys += kw_redis_reply_map_int(node, "key_count", 0);
    }
    if (bytes == 0) return;
    kw_str_printf(out, "memory    %s and %lld key%s on the %sprimaries\n", KW_CLI_BYTES(bytes), keys,
                  KW_CLI_PLURAL(keys), is_partial ? "reachable " : "");
}

static void backup_log_print(const redisReply *map, struct kw_str *out) {
    long long point_s = kw_redis_reply_map_int(map, "backup_log_age_s", -1);
    long long upload_s = kw_redis_reply_map_int(map, "backup_log_upload_age_s", -1);
    if (point_s < 0) return;
    kw_str_printf(out, "log       %llds behind, %s\n", point_s,
                  upload_s < 0 ? "not uploaded" : KW_CLI_TEXT("and its upload %llds", upload_s));
}

static void backup_print(long long age_s, struct kw_str *out) {
    if (age_s < 0) return;
    long long minutes = age_s / 60, hours = minutes / 60;
    if (hours >= 48)
        kw_str_printf(out, "backup    taken %lld days ago\n", hours / 24);
    else if (hours >= 2)
        kw_str_printf(out, "backup    taken %lld hours ago\n", hours);
    else
        kw_str_printf(out, "backup    taken %lld minute%s ago\n", minutes, KW_CLI_PLURAL(minutes));
}

static void summary_print(const struct kw_cli_status *status, struct kw_str *out) {
    const redisReply *map = status->status;
    kw_str_printf(out, "Cluster %s", kw_redis_reply_map_string(map, "cluster"));
    verdict_print(status, out);
    long long unavailable = status->unavailable_slots;
    long long shards = kw_redis_reply_map_int(map, "shards", 0), nodes = kw_redis_reply_map_int(map, "nodes", 0);
    kw_str_printf(out, "\ncluster   %lld shard%s, %lld node%s, %lld of %d slots %s\n", shards, KW_CLI_PLURAL(shards),
                  nodes, KW_CLI_PLURAL(nodes), unavailable > 0 ? unavailable : kw_redis_reply_map_int(map, "slots", 0),
                  KW_SLOT_COUNT, unavailable > 0 ? "unavailable" : "assigned");
    data_print(status->nodes, out);
    backup_print(kw_redis_reply_map_int(map, "backup_age_s", -1), out);
    backup_log_print(map, out);
    kw_cli_certificates_print(&checked_certificates, out);
    long long leader = kw_redis_reply_map_int(map, "leader", 0);
    size_t members = kw_redis_reply_len(kw_redis_reply_map_get(map, "members"));
    kw_str_printf(out, "metadata  %zu node%s, ", members, KW_CLI_PLURAL(members));
    if (leader != 0)
        kw_str_printf(out, "leader %lld (%s)\n", leader, kw_redis_reply_map_string(map, "leader_address"));
    else
        kw_str_append_text(out, "no leader\n");
    if (kw_cli_status_awaits_finalize(map))
        kw_str_append_text(out,
                           "upgrade   not finalized, so you can roll back. Last step: `keyway-cli meta finalize`\n");
    if (!verbose) return;
    kw_str_printf(out,
                  "          term %lld, applied %lld, recovery epoch %lld, format level %lld, slot map version %lld\n",
                  kw_redis_reply_map_int(map, "term", 0), kw_redis_reply_map_int(map, "applied_index", 0),
                  kw_redis_reply_map_int(map, "recovery_epoch", 0), kw_redis_reply_map_int(map, "format_level", 0),
                  kw_redis_reply_map_int(map, "map_version", 0));
}

/* Formats the status as tables. */
static void status_print(const struct kw_cli_status *status, struct kw_str *out) {
    if (!status->reached) {
        kw_str_printf(out, "Cannot get the status from any metadata node. Last error: %s\n", status->error);
        return;
    }
    if (status->proxy_info != NULL) {
        kw_str_append_text(out, "Cluster");
        verdict_print(status, out);
        proxy_view_print(status, out);
        if (kw_redis_reply_info_is(status->proxy_info->str, "meta_configured", "1")) return;
        kw_str_append_text(out, "\nDURABILITY\n");
        kw_cli_format_paragraph(out, "  - ", kw_arg_of(KW_CLI_UNMANAGED_GAP " " KW_CLI_UNMANAGED_ADVICE));
        return;
    }
    summary_print(status, out);
    hosts_print(status->hosts, out);
    if (kw_redis_reply_len(status->shards) + kw_redis_reply_len(status->nodes) > 0) {
        kw_str_append_text(out, "\nSHARDS\n");
        kw_cli_status_shards_print(status->shards, status->nodes, out);
        usage_print(status, out);
        kw_str_append_text(out, "\nFAILOVER\n");
        kw_cli_status_exposure_print(status->shards, out);
    }
    durability_print(kw_redis_reply_map_get(status->status, "durability_gaps"), out);
    kw_str_append_text(out, kw_redis_reply_len(status->proxies) > 0 ? "\nPROXIES\n" : "\n");
    kw_cli_status_proxies_print(status->proxies, out);
    kw_str_append_text(out, "\nMETADATA NODES\n");
    kw_cli_status_members_print(status, verbose, out);
    operations_print(status->operations, out);
}

json_t *kw_cli_status_members_json(const struct kw_cli_status *status) {
    const redisReply *members = kw_redis_reply_map_get(status->status, "members");
    json_t *array = json_array();
    for (size_t i = 0; i < kw_redis_reply_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        const redisReply *map = kw_redis_reply_at(members, i);
        const struct kw_cli_meta_view *member = &status->members[i];
        json_t *object = json_pack("{sI so sI sb sI sI sb}", "id", kw_redis_reply_map_int(map, "id", 0), "address",
                                   kw_json_text(kw_redis_reply_map_string(map, "address")), "raft_port",
                                   kw_redis_reply_map_int(map, "raft_port", 0), "voter",
                                   kw_redis_reply_map_int(map, "voter", 1) != 0, "match_index",
                                   kw_redis_reply_map_int(map, "match_index", 0), "format_level",
                                   kw_redis_reply_map_int(map, "format_level", 0), "answers", member->reachable);
        if (member->reachable)
            kw_cli_json_add(object, "{so sI sI}", "role", kw_json_text(member->role), "term", member->term,
                            "applied_index", member->applied_index);
        json_array_append_new(array, object);
    }
    return array;
}

static json_t *hosts_json(const redisReply *hosts) {
    json_t *array = json_array();
    KW_REDIS_REPLY_FOREACH (host, hosts) {
        json_t *processes = kw_cli_json_maps(kw_redis_reply_map_get(host, "processes"));
        json_array_append_new(array, kw_cli_json_add(kw_cli_json_map(host), "{so}", "processes", processes));
    }
    return array;
}

static json_t *status_json(const struct kw_cli_status *status) {
    json_t *object =
        json_pack("{ss so}", "state", cluster_state_name(status), "reasons", kw_cli_json_lines(&status->reasons));
    if (!status->reached) return kw_cli_json_add(object, "{so}", "error", kw_json_text(status->error));
    kw_cli_json_add(object, "{sI sO}", "unavailable_slots", status->unavailable_slots, "warnings", status->warnings);
    if (status->proxy_info != NULL) return proxy_view_json(status, object);
    json_t *metadata = kw_cli_json_map(status->status);
    json_object_del(metadata, "members");
    json_object_del(metadata, "host_notices");
    json_object_del(metadata, "durability_gaps");
    kw_cli_json_add(object, "{so}", "durability_gaps",
                    kw_cli_json_maps(kw_redis_reply_map_get(status->status, "durability_gaps")));
    kw_cli_json_add(object, "{so}", "hosts", hosts_json(status->hosts));
    kw_cli_json_add(object, "{so so}", "metadata", metadata, "members", kw_cli_status_members_json(status));
    return kw_cli_json_add(object, "{so so so so}", "shards", kw_cli_json_maps(status->shards), "nodes",
                           kw_cli_json_maps(status->nodes), "proxies", kw_cli_json_maps(status->proxies), "operations",
                           kw_cli_json_maps(status->operations));
}

/* ---- Command */

enum { WATCH_MS = 1000, TIMEOUT_S = 2 };

static bool watch;

static const struct kw_cli_option options[] = {
    {"watch", NULL, "Refresh every second until you press q or Ctrl-C", .flag = &watch},
    {"verbose", NULL, "Add offsets, Raft terms, indexes and format levels", .flag = &verbose},
    {"json", NULL, "Print output as JSON, one line per refresh", .flag = &kw_cli.json},
    {0},
};

static int show_status(const struct kw_cli_context *cli) {
    struct kw_cli_status status;
    struct kw_str out = {0};
    kw_cli_status_read_all(&status, cli->meta);
    if (status.reached) check_certificates(&status);
    if (cli->json) {
        kw_cli_json_print(status_json(&status));
    } else if (watch || status.reached) {
        status_print(&status, &out);
        if (watch)
            kw_cli_screen_draw(out.data);
        else
            kw_report_output(&out);
    } else {
        kw_report_error("Cannot get the status from any %s (%s). Last error: %s",
                        cli->meta->relayed ? "proxy" : "metadata node", cli->meta->target.origin, status.error);
    }
    int code = exit_code(&status);
    kw_cli_status_deinit(&status);
    kw_str_deinit(&out);
    return code;
}

static int run(struct kw_cli_context *cli) {
    int code = KW_EXIT_OK;
    if (!watch) return show_status(cli);
    kw_cli_screen_catch_signals();
    kw_cli_screen_catch_quit_key();
    while (!kw_cli_screen_interrupted()) {
        code = show_status(cli);
        kw_cli_screen_wait(WATCH_MS);
    }
    return code;
}

const struct kw_cli_command kw_cli_status_command = {
    .name = "status",
    .run = run,
    .options = options,
    .needs = KW_CLI_META,
    .timeout_s = TIMEOUT_S,
};
