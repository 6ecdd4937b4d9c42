/*
 * KEYWAY STATUS and OPS: this node's role and counts, and the operations that are running. KEYWAY PROBLEMS lists the
 * maintenance steps that keep failing.
 */

#include "meta/status/status.h"
#include "base/alloc.h"
#include "base/clock.h"
#include "base/tls/tls.h"
#include "cluster/restore.h"
#include "meta/api/address.h"
#include "meta/api/args.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"
#include "meta/failover/failover.h"
#include "meta/failover/policy.h"
#include "meta/migration/migrator.h"
#include "meta/proxies/registry.h"
#include "meta/state/operations.h"
#include "meta/status/durability.h"
#include "meta/status/readiness.h"

void kw_status_write_members(const struct kw_raft_node_stats *stats, struct kw_str *out, int resp) {
    kw_str_resp_array(out, stats->member_count);
    for (unsigned i = 0; i < stats->member_count; i++) {
        const struct kw_raft_node_member *member = &stats->members[i];
        kw_str_resp_map(out, resp, 6);
        kw_str_resp_named_int(out, "id", (long long)member->peer.id);
        kw_str_resp_named_text(out, "address",
                               kw_api_address_format(member->peer.address.host, member->peer.address.port).text);
        kw_str_resp_named_int(out, "raft_port", member->peer.address.raft_port);
        kw_str_resp_named_int(out, "voter", member->voter);
        kw_str_resp_named_int(out, "match_index", (long long)member->match_index);
        kw_str_resp_named_int(out, "format_level", member->level);
    }
}

unsigned kw_status_op_count(const struct kw_api *api) {
    const struct kw_pages_table *table = kw_api_table(api, KW_META_OPERATIONS);
    struct kw_pages_table_item item;
    uint64_t cursor = 0;
    unsigned count = 0;
    while (kw_pages_table_next(table, &cursor, &item)) count += kw_operations_is_running(&item);
    return count;
}

unsigned kw_status_unavailable_slots(const struct kw_api *api) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned count = 0;
    if (map->node_count == 0) return 0;
    bool *down = kw_calloc(map->node_count, sizeof(*down));
    for (unsigned i = 0; i < map->node_count; i++)
        down[i] = kw_failover_access_is_outage(api->failover, map->nodes[i].id);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) count += map->owner[slot] < 0 || down[map->owner[slot]];
    kw_free(down);
    return count;
}

long long kw_status_backup_age_s(const struct kw_api *api) {
    uint64_t taken_s, now_s = kw_clock_wall_us() / 1000000;
    struct kw_arg taken = kw_meta_state_value(kw_api_state(api), KW_META_FAMILIES, KW_BACKUP_TIME_KEY);
    if (!kw_arg_uint(taken, INT64_MAX, &taken_s)) return -1;
    return now_s > taken_s ? (long long)(now_s - taken_s) : 0;
}

struct kw_backup_log_ages kw_status_backup_log_ages(const struct kw_api *api) {
    struct kw_arg record = kw_meta_state_value(kw_api_state(api), KW_META_FAMILIES, KW_BACKUP_LOG_KEY);
    return kw_backup_log_ages(record, (int64_t)(kw_clock_wall_us() / 1000));
}

/* Appends a message if a proxy's 'durable' setting makes it reject the writes to some shards. */
static void add_durability_problems(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned needed = kw_proxy_registry_durable(api), count = 0;
    const struct kw_map_node *first = NULL;
    for (unsigned i = 0; i < map->node_count && needed; i++) {
        const struct kw_probe *probe = kw_failover_node_probe(api->failover, map->nodes[i].id);
        if (!probe || !probe->info_ms || probe->info.replicas >= needed || !kw_map_owns_slots(map, (int)i)) continue;
        if (count++ == 0) first = &map->nodes[i];
    }
    if (!first) return;
    kw_api_list_printf(
        list,
        "Too few replicas are connected for 'durable %u' in %u shard%s, such as that of primary %s. Such "
        "writes there fail with NOREPLICAS. Add or restart replicas, or lower 'durable'.",
        needed, count, count == 1 ? "" : "s", kw_api_address_of_node(first).text);
}

static void add_restart_risks(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        const struct kw_probe *probe = kw_failover_node_probe(api->failover, node->id);
        if (!probe || !probe->access.restart_risk) continue;
        kw_api_list_printf(list, "Redis node %s would lose data at its next start. %s",
                           kw_api_address_of_node(node).text, probe->access.restart_risk);
    }
}

/* Writes what keeps shards from accepting writes, restarting or failing over safely. */
static void write_shard_problems(struct kw_api_call *call, const struct kw_hosts *hosts) {
    struct kw_api_list list = {0};
    kw_status_warnings_node_problems(call->api, KW_PROBLEM_WRITES, KW_PROBLEM_WRITES, &list);
    add_restart_risks(call->api, &list);
    kw_readiness_unprotected_shards(call->api, hosts, &list);
    kw_api_list_write(&list, call->out);
}

static void handle_problems(struct kw_api_call *call) {
    struct kw_api_list messages = {0};
    kw_status_warnings_node_problems(call->api, 0, KW_PROBLEM_WRITES - 1, &messages);
    kw_api_list_write(&messages, call->out);
}

static void status_cluster(struct kw_api_call *call) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    const struct kw_map *map = kw_meta_state_map(state);
    long long shards = 0, slots = 0;
    unsigned *counts = kw_map_slot_counts(map);
    for (unsigned i = 0; i < map->node_count; i++) {
        shards += counts[i] > 0;
        slots += counts[i];
    }
    kw_free(counts);
    kw_str_resp_named_int(call->out, "map_version", (long long)map->version);
    kw_str_resp_named_int(call->out, "attached", map->node_count > 0);
    kw_str_resp_named_int(call->out, "shards", shards);
    kw_str_resp_named_int(call->out, "nodes", map->node_count);
    kw_str_resp_named_int(call->out, "slots", slots);
    kw_str_resp_named_int(call->out, "proxies",
                          (long long)kw_pages_table_count(kw_meta_state_table(state, KW_META_PROXIES)));
    kw_str_resp_named_int(call->out, "operations", (long long)kw_status_op_count(call->api));
}

static void write_status(struct kw_api_call *call, bool explains_failovers) {
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(call->api->raft_node, &stats);
    kw_str_resp_map(call->out, call->resp, 30 + KW_TLS_EXPIRY_FIELDS);
    kw_str_resp_named_int(call->out, "id", (long long)stats.id);
    kw_str_resp_named_text(call->out, "role",
                           kw_raft_node_role_name(stats.role == KW_ROLE_STOPPED ? KW_ROLE_FOLLOWER : stats.role));
    kw_str_resp_named_int(call->out, "term", (long long)stats.term);
    kw_str_resp_named_int(call->out, "leader", (long long)stats.leader_id);
    kw_str_resp_named_text(call->out, "leader_address", kw_api_address_of_leader(&stats).text);
    kw_str_resp_named_text(call->out, "consistency", call->linear ? "linearizable" : "local");
    kw_str_resp_named_text(call->out, "cluster", call->api->options.settings->cluster_name);
    kw_str_resp_named_int(call->out, "recovery_epoch",
                          (long long)kw_meta_state_recovery_epoch(kw_api_state(call->api)));
    kw_str_resp_named_int(call->out, "applied_index", (long long)kw_meta_state_index(kw_api_state(call->api)));
    kw_str_resp_named_int(call->out, "format_level", kw_meta_state_level(kw_api_state(call->api)));
    status_cluster(call);
    kw_str_resp_named_int(call->out, "unavailable_slots", kw_status_unavailable_slots(call->api));
    kw_str_resp_named_int(call->out, "failover_pause_ms", kw_failover_policy_pause_left_ms(kw_api_state(call->api)));
    kw_str_resp_named_int(call->out, "backup_age_s", kw_status_backup_age_s(call->api));
    kw_str_resp_named_int(call->out, "backup_log_age_s", kw_status_backup_log_ages(call->api).point_s);
    kw_str_resp_named_int(call->out, "backup_log_upload_age_s", kw_status_backup_log_ages(call->api).upload_s);
    kw_str_resp_text(call->out, "problems");
    struct kw_api_list problems = {0};
    problems.count = kw_failover_access_problems(call->api->failover, &problems.items);
    add_durability_problems(call->api, &problems);
    kw_api_list_write(&problems, call->out);
    struct kw_hosts *hosts = kw_hosts_new(call->api);
    kw_str_resp_text(call->out, "host_notices");
    kw_hosts_write_notices(hosts, call);
    const struct kw_map *map = kw_api_slot_map(call->api);
    for (unsigned i = 0; explains_failovers && i < map->node_count; i++) {
        if (kw_readiness_is_replaced(call->api, &map->nodes[i])) kw_hosts_add_explained(hosts, i);
    }
    kw_str_resp_text(call->out, "shard_problems");
    write_shard_problems(call, hosts);
    kw_str_resp_text(call->out, "failed_safety_steps");
    struct kw_api_list failed_steps = kw_status_warnings_failed_safety_steps(call->api);
    kw_api_list_write(&failed_steps, call->out);
    kw_str_resp_text(call->out, "warnings");
    struct kw_api_list warnings = kw_status_warnings_list(call->api, hosts);
    kw_hosts_free(hosts);
    kw_api_list_write(&warnings, call->out);
    kw_str_resp_text(call->out, "durability_gaps");
    kw_status_durability_write_gaps(call->api, call->out, call->resp);
    kw_str_resp_named_text(call->out, "culprit", kw_status_reports_culprit(call->api));
    kw_tls_expiry_print(kw_tls_stats().expiry, call->out);
    kw_str_resp_text(call->out, "members");
    kw_status_write_members(&stats, call->out, call->resp);
}

void kw_status_reply(struct kw_api_call *call) {
    write_status(call, false);
}

void kw_status_reply_for_page(struct kw_api_call *call) {
    write_status(call, true);
}

/* Writes the recorded text of an operation, plus the progress that only the leader knows. */
static void add_detail(struct kw_api_call *call, const char *text, size_t len, bool is_migration) {
    struct kw_str detail = {0};
    const char *alarm =
        is_migration ? kw_migrator_alarm(call->api->migration) : kw_failover_tracker_step_error(call->api->failover);
    unsigned long long keys = is_migration ? kw_migrator_keys(call->api->migration) : 0;
    if (keys) kw_str_printf(&detail, "now=%llu ", keys);
    unsigned long long copied = is_migration ? kw_migrator_copied_bytes(call->api->migration) : 0;
    if (copied) kw_str_printf(&detail, "copied=%llu ", copied);
    unsigned pace = is_migration ? kw_migrator_pace(call->api->migration) : 100;
    if (pace < 100) kw_str_printf(&detail, "pace=%u ", pace);
    if (is_migration && kw_migrator_is_failing(call->api->migration)) kw_str_append_text(&detail, "failing=1 ");
    kw_str_append(&detail, text, len);
    if (alarm) kw_str_printf(&detail, " waits=%s", alarm);
    kw_api_reply_pair_bulk(call->out, "detail", detail.data, detail.len);
    kw_str_deinit(&detail);
}

/* OPS [ENDED]. An operation is recorded as "kind step detail ...". */
void kw_status_reply_ops(struct kw_api_call *call) {
    const struct kw_pages_table *table = kw_api_table(call->api, KW_META_OPERATIONS);
    struct kw_pages_table_item item;
    uint64_t cursor = 0;
    size_t running = kw_status_op_count(call->api);
    bool ended;
    if (!kw_api_args_parse_flag(call, 0, "ended", &ended)) return;
    kw_str_resp_array(call->out, ended ? kw_pages_table_count(table) - running : running);
    while (kw_pages_table_next(table, &cursor, &item)) {
        if (kw_operations_is_running(&item) == ended) continue;
        struct kw_arg rest = {item.value, item.value_len};
        struct kw_arg kind = kw_arg_cut(&rest, ' '), step = kw_arg_cut(&rest, ' ');
        kw_str_resp_map(call->out, call->resp, 4);
        kw_api_reply_pair_bulk(call->out, "id", item.key, item.key_len);
        kw_api_reply_pair_bulk(call->out, "kind", kind.data, kind.len);
        kw_api_reply_pair_bulk(call->out, "step", step.data, step.len);
        add_detail(call, rest.data, rest.len, kw_arg_is(&kind, "move"));
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|hosts", 2, KW_API_READ, 0, kw_hosts_reply, 0, "", "List the hosts, with their state and their processes."},
    {"keyway|ops", -2, KW_API_READ, 0, kw_status_reply_ops, 0, "[ENDED]", "List the running operations. ENDED returns the result of the last slot migration instead."},
    {"keyway|problems", 2, KW_API_READ, 0, handle_problems, 0, "", "List the maintenance steps that Redis nodes keep rejecting. Only the leader knows them."},
    {"keyway|status", 2, KW_API_READ, 0, kw_status_reply, 0, "", "Return this node's role, the members of the service, cluster totals and warnings."},
};
/* clang-format on */
const struct kw_api_feature kw_status_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
