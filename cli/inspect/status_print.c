/* Formats a status as tables or JSON. No I/O. */
#include <string.h>

#include "base/base.h"
#include "cli/inspect/status.h"
#include "cli/lib/cluster.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/lib/text.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

#define REASON_MARK "  ! "

static const char *cluster_state_name(const struct kw_cli_status *status) {
    switch (kw_cli_status_code(status)) {
    case KW_EXIT_OK: return "healthy";
    case KW_EXIT_DEGRADED: return "degraded";
    case KW_EXIT_DOWN: return "down";
    default: return "unreachable";
    }
}

/* Adds a cell with `number`, or "-" if it is negative, which means unknown. */
static void number_cell(struct kw_cli_table *table, long long number) {
    kw_cli_table_format(table, number < 0 ? "-" : "%lld", number);
}

/* Formats slot ranges as "0-100 200 300-400". */
static void ranges_print(const redisReply *ranges, struct kw_str *out) {
    for (size_t i = 0; i < kw_redis_len(ranges); i++) {
        const redisReply *range = kw_redis_at(ranges, i);
        long long first = kw_redis_int(kw_redis_at(range, 0), 0);
        long long last = kw_redis_int(kw_redis_at(range, 1), first);
        kw_str_printf(out, "%s%lld", i > 0 ? " " : "", first);
        if (last != first) kw_str_printf(out, "-%lld", last);
    }
}

static const char *node_state_name(const redisReply *node) {
    if (kw_redis_map_int(node, "failed", 0) != 0) return "failed";
    long long reachable = kw_redis_map_int(node, "reachable", -1);
    const char *sync = kw_redis_map_string(node, "sync");
    if (reachable != 1) return reachable == 0 ? "unreachable" : "?";
    const char *lease = kw_redis_map_string(node, "lease");
    if (strcmp(lease, "expired") == 0 || strcmp(lease, "waiting") == 0) return "no lease";
    return kw_cli_node_is_out_of_sync(node) ? sync : "ok";
}

/* Adds a node's row. `shard` is NULL for a node that owns no slots. */
static void node_row(struct kw_cli_table *table, size_t number, const char *role, const char *address,
                     const redisReply *node, const redisReply *shard) {
    struct kw_str ranges = {0};
    kw_cli_table_format(table, number > 0 ? "%zu" : "-", number);
    kw_cli_table_text(table, role);
    kw_cli_table_text(table, address);
    kw_cli_table_format(table, "%.8s", kw_redis_map_string(node, "id"));
    kw_cli_table_text(table, node != NULL ? node_state_name(node) : "?");
    number_cell(table, kw_redis_map_int(node, "offset", -1));
    number_cell(table, strcmp(role, "primary") == 0 ? -1 : kw_redis_map_int(node, "lag", -1));
    number_cell(table, shard != NULL ? kw_redis_map_int(shard, "slot_count", 0) : -1);
    ranges_print(kw_redis_map_get(shard, "slots"), &ranges);
    kw_cli_table_text(table, ranges.len > 0 ? ranges.data : "");
    kw_str_deinit(&ranges);
}

static void shard_rows(struct kw_cli_table *table, size_t number, const redisReply *shard, const redisReply *nodes) {
    const char *id = kw_redis_map_string(shard, "primary");
    node_row(table, number, "primary", kw_redis_map_string(shard, "address"), kw_redis_find_map(nodes, "id", id),
             shard);
    const redisReply *replicas = kw_redis_map_get(shard, "replicas");
    for (size_t i = 0; i < kw_redis_len(replicas); i++) {
        const char *address = kw_redis_string(kw_redis_at(replicas, i));
        node_row(table, number, "replica", address, kw_redis_find_map(nodes, "address", address), NULL);
    }
}

static void shards_rows(struct kw_cli_table *table, const redisReply *shards, const redisReply *nodes) {
    for (size_t last = 0, number = SIZE_MAX;; last = number, number = SIZE_MAX) {
        const redisReply *next = NULL;
        KW_REDIS_FOREACH (shard, shards) {
            size_t candidate = kw_cli_shard_number(shard);
            if (candidate <= last || candidate >= number) continue;
            number = candidate;
            next = shard;
        }
        if (next == NULL) return;
        shard_rows(table, number, next, nodes);
    }
}

void kw_cli_status_shards_print(const redisReply *shards, const redisReply *nodes, unsigned width, struct kw_str *out) {
    struct kw_cli_table table = {
        .titles = {"#", "ROLE", "ADDRESS", "ID", "STATE", ">OFFSET", ">LAG", ">SLOTS", "RANGES"}};
    shards_rows(&table, shards, nodes);
    KW_REDIS_FOREACH (node, nodes) {
        bool shown = kw_redis_find_map(shards, "primary", kw_redis_map_string(node, "id")) != NULL ||
                     kw_redis_find_map(shards, "primary", kw_redis_map_string(node, "primary")) != NULL;
        if (!shown)
            node_row(&table, kw_cli_shard_number(node), kw_redis_map_string(node, "role"),
                     kw_redis_map_string(node, "address"), node, NULL);
    }
    kw_cli_table_print(&table, width, out);
}

void kw_cli_status_exposure_print(const redisReply *shards, unsigned width, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"#", "IN-SYNC REPLICAS", "IF THE PRIMARY CRASHES"}};
    KW_REDIS_FOREACH (shard, shards) {
        struct kw_str members = {0};
        KW_REDIS_FOREACH (member, kw_redis_map_get(shard, "in_sync"))
            kw_str_printf(&members, "%s%s", members.len > 0 ? " " : "", kw_redis_string(member));
        kw_cli_table_format(&table, "%zu", kw_cli_shard_number(shard));
        kw_cli_table_text(&table, members.len > 0 ? members.data : "none");
        kw_cli_table_text(&table, kw_redis_map_string(shard, "on_crash"));
        kw_str_deinit(&members);
    }
    kw_cli_table_print(&table, width, out);
}

void kw_cli_status_members_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out) {
    const redisReply *members = kw_redis_map_get(status->status, "members");
    struct kw_cli_table table = {
        .titles = {">ID", "ADDRESS", ">RAFT", "ROLE", ">TERM", ">APPLIED", ">MATCH", ">FORMAT", "STATE"}};
    for (size_t i = 0; i < kw_redis_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        const redisReply *map = kw_redis_at(members, i);
        const struct kw_cli_meta_view *member = &status->members[i];
        long long match = kw_redis_map_int(map, "match_index", 0), level = kw_redis_map_int(map, "format_level", 0);
        kw_cli_table_number(&table, kw_redis_map_int(map, "id", 0));
        kw_cli_table_text(&table, kw_redis_map_string(map, "address"));
        kw_cli_table_number(&table, kw_redis_map_int(map, "raft_port", 0));
        kw_cli_table_text(&table, member->role);
        number_cell(&table, member->reachable ? member->term : -1);
        number_cell(&table, member->reachable ? member->applied_index : -1);
        number_cell(&table, match > 0 ? match : -1);
        number_cell(&table, level > 0 ? level : -1);
        kw_cli_table_text(&table, !member->reachable                       ? member->error
                                  : kw_redis_map_int(map, "voter", 1) == 0 ? "ok, not voting yet"
                                                                           : "ok");
    }
    kw_cli_table_print(&table, width, out);
}

void kw_cli_status_proxies_print(const redisReply *proxies, unsigned width, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"ADDRESS", "STATE", "VERSION", ">WORKERS", ">MAP", ">LAST SEEN", "ID"}};
    KW_REDIS_FOREACH (proxy, proxies) {
        long long idle_ms = kw_redis_map_int(proxy, "idle_ms", -1);
        kw_cli_table_text(&table, kw_redis_map_string(proxy, "address"));
        kw_cli_table_text(&table, kw_redis_map_int(proxy, "draining", 0) ? "draining" : "serving");
        kw_cli_table_text(&table, kw_redis_map_string(proxy, "version"));
        kw_cli_table_number(&table, kw_redis_map_int(proxy, "workers", 0));
        kw_cli_table_number(&table, kw_redis_map_int(proxy, "map_version", 0));
        if (idle_ms < 0)
            kw_cli_table_text(&table, "?");
        else
            kw_cli_table_format(&table, "%lld.%llds ago", idle_ms / 1000, idle_ms % 1000 / 100);
        kw_cli_table_text(&table, kw_redis_map_string(proxy, "id"));
    }
    kw_cli_table_print(&table, width, out);
}

static void operations_print(const redisReply *operations, unsigned width, struct kw_str *out) {
    static const char *const names[] = {"id", "kind", "step", "detail"};
    struct kw_cli_table table = {.titles = {"ID", "KIND", "STEP", "DETAIL"}};
    for (size_t i = 0; i < kw_redis_len(operations); i++) {
        for (size_t j = 0; j < KW_ARRAY_LEN(names); j++) {
            const redisReply *value = kw_redis_map_get(kw_redis_at(operations, i), names[j]);
            if (kw_redis_is(value, REDIS_REPLY_INTEGER))
                kw_cli_table_number(&table, value->integer);
            else
                kw_cli_table_text(&table, kw_redis_string(value));
        }
    }
    kw_cli_table_print(&table, width, out);
}

static void cross_slot_print(const redisReply *map, unsigned width, struct kw_str *out) {
    long long enabled = kw_redis_map_int(map, "cross_slot_writes", 0);
    struct kw_str text = {0};
    if (kw_redis_map_int(map, "attached", 0) == 0) return;
    kw_str_printf(&text, "cross-slot writes are %s%s", enabled ? "available" : "unavailable. ",
                  kw_redis_map_string(map, "cross_slot_reason"));
    kw_cli_paragraph_print(out, "writes    ", text.data, text.len, width);
    kw_str_deinit(&text);
}

static void summary_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out) {
    const redisReply *map = status->status;
    const redisReply *warnings = kw_redis_map_get(status->status, "warnings");
    kw_str_printf(out, "Cluster %s: %s\n", kw_redis_map_string(map, "cluster"), cluster_state_name(status));
    kw_cli_paragraphs_print(out, REASON_MARK, &status->reasons, width);
    if (kw_redis_len(warnings) > 0) kw_str_append_text(out, "\nWARNINGS\n");
    for (size_t i = 0; i < kw_redis_len(warnings); i++) {
        const char *text = kw_redis_string(kw_redis_at(warnings, i));
        kw_cli_paragraph_print(out, REASON_MARK, text, strlen(text), width);
    }
    long long leader = kw_redis_map_int(map, "leader", 0);
    if (leader != 0)
        kw_str_printf(out, "\nmetadata  leader %lld (%s)", leader, kw_redis_map_string(map, "leader_address"));
    else
        kw_str_append_text(out, "\nmetadata  no leader");
    kw_str_printf(out, ", term %lld, applied %lld", kw_redis_map_int(map, "term", 0),
                  kw_redis_map_int(map, "applied_index", 0));
    long long epoch = kw_redis_map_int(map, "recovery_epoch", 0);
    if (epoch > 0) kw_str_printf(out, ", recovery epoch %lld", epoch);
    long long level = kw_redis_map_int(map, "format_level", 0);
    if (level > 0) kw_str_printf(out, ", format level %lld", level);
    long long unavailable = kw_cli_status_unavailable_slots(status);
    long long shards = kw_redis_map_int(map, "shards", 0), nodes = kw_redis_map_int(map, "nodes", 0);
    kw_str_printf(out, "\ncluster   %lld shard%s, %lld node%s, %lld of %d slots %s, slot map version %lld\n", shards,
                  KW_CLI_PLURAL(shards), nodes, KW_CLI_PLURAL(nodes),
                  unavailable > 0 ? unavailable : kw_redis_map_int(map, "slots", 0), KW_SLOT_COUNT,
                  unavailable > 0 ? "unavailable" : "assigned", kw_redis_map_int(map, "map_version", 0));
    cross_slot_print(map, width, out);
}

void kw_cli_status_print(const struct kw_cli_status *status, unsigned width, struct kw_str *out) {
    if (!status->reached) {
        kw_str_printf(out, "Cannot get the status from any metadata node. Last error: %s\n", status->error);
        return;
    }
    if (status->proxy_info != NULL) {
        kw_str_printf(out, "Cluster: %s\n", cluster_state_name(status));
        kw_cli_paragraphs_print(out, REASON_MARK, &status->reasons, width);
        kw_cli_status_proxy_print(status, width, out);
        return;
    }
    summary_print(status, width, out);
    kw_str_append_text(out, "\nMETADATA NODES\n");
    kw_cli_status_members_print(status, width, out);
    if (kw_redis_len(status->shards) + kw_redis_len(status->nodes) > 0) {
        kw_str_append_text(out, "\nSHARDS\n");
        kw_cli_status_shards_print(status->shards, status->nodes, width, out);
        kw_str_append_text(out, "\nFAILOVER\n");
        kw_cli_status_exposure_print(status->shards, width, out);
    }
    if (kw_redis_len(status->proxies) > 0) {
        kw_str_append_text(out, "\nPROXIES\n");
        kw_cli_status_proxies_print(status->proxies, width, out);
    } else {
        kw_str_append_text(out, "\nNo proxies are registered.\n");
    }
    if (kw_redis_len(status->operations) > 0) {
        kw_str_append_text(out, "\nOPERATIONS\n");
        operations_print(status->operations, width, out);
    } else {
        kw_str_append_text(out, "\nNo operations are running.\n");
    }
}

json_t *kw_cli_status_members_json(const struct kw_cli_status *status) {
    const redisReply *members = kw_redis_map_get(status->status, "members");
    json_t *array = json_array();
    for (size_t i = 0; i < kw_redis_len(members) && i < KW_CLI_STATUS_MEMBERS_MAX; i++) {
        const redisReply *map = kw_redis_at(members, i);
        const struct kw_cli_meta_view *member = &status->members[i];
        json_t *object = json_pack(
            "{sI so sI sb sI sI sb}", "id", kw_redis_map_int(map, "id", 0), "address",
            kw_json_text(kw_redis_map_string(map, "address")), "raft_port", kw_redis_map_int(map, "raft_port", 0),
            "voter", kw_redis_map_int(map, "voter", 1) != 0, "match_index", kw_redis_map_int(map, "match_index", 0),
            "format_level", kw_redis_map_int(map, "format_level", 0), "answers", member->reachable);
        if (member->reachable)
            kw_cli_json_add(object, "{so sI sI}", "role", kw_json_text(member->role), "term", member->term,
                            "applied_index", member->applied_index);
        json_array_append_new(array, object);
    }
    return array;
}

json_t *kw_cli_status_json(const struct kw_cli_status *status) {
    json_t *object =
        json_pack("{ss so}", "state", cluster_state_name(status), "reasons", kw_cli_json_lines(&status->reasons));
    if (!status->reached) return kw_cli_json_add(object, "{so}", "error", kw_json_text(status->error));
    if (status->proxy_info != NULL) return kw_cli_status_proxy_json(status, object);
    const redisReply *warnings = kw_redis_map_get(status->status, "warnings");
    json_t *metadata = kw_cli_json_map(status->status);
    json_object_del(metadata, "members");
    kw_cli_json_add(object, "{sI sb so so so}", "unavailable_slots", kw_cli_status_unavailable_slots(status),
                    "cross_slot_writes", kw_redis_map_int(status->status, "cross_slot_writes", 0) != 0, "warnings",
                    warnings != NULL ? kw_cli_json_value(warnings) : json_array(), "metadata", metadata, "members",
                    kw_cli_status_members_json(status));
    return kw_cli_json_add(object, "{so so so so}", "shards", kw_cli_json_maps(status->shards), "nodes",
                           kw_cli_json_maps(status->nodes), "proxies", kw_cli_json_maps(status->proxies), "operations",
                           kw_cli_json_maps(status->operations));
}
