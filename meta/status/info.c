/*
 * INFO in Redis's format: process details, client statistics and Raft counters. Every node serves it from local state.
 * KEYWAY LOG returns its latest log lines.
 */
#include <sys/utsname.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log_tail.h"
#include "base/metrics/exposition.h"
#include "base/tls/tls.h"
#include "base/version.h"
#include "cluster/discovery/discovery.h"
#include "meta/api/address.h"
#include "meta/status/status.h"

typedef unsigned long long ull;

static void print_server(struct kw_api *api, struct kw_str *out) {
    struct utsname os;
    char executable[512];
    const char *path = kw_config_path(api->options.cfg);
    uint64_t up_s = (kw_clock_ms() - api->started_ms) / 1000;
    ssize_t len = readlink("/proc/self/exe", executable, sizeof(executable) - 1);
    executable[len > 0 ? len : 0] = '\0';
    uname(&os);
    kw_str_printf(out,
                  "# Server\r\nredis_version:7.0.15\r\nredis_mode:standalone\r\nos:%s %s %s\r\narch_bits:64\r\n"
                  "multiplexing_api:epoll\r\nprocess_id:%d\r\nrun_id:%s\r\ntcp_port:%lld\r\nserver_time_usec:%llu\r\n"
                  "uptime_in_seconds:%llu\r\nuptime_in_days:%llu\r\nexecutable:%s\r\nconfig_file:%s\r\n"
                  "keyway_version:%s\r\nkeyway_role:meta\r\n",
                  os.sysname, os.release, os.machine, (int)getpid(), api->run_id,
                  api->options.settings->port ? api->options.settings->port : api->options.settings->tls.port,
                  (ull)kw_clock_wall_us(), (ull)up_s, (ull)(up_s / 86400), executable, path ? path : "", kw_version);
    kw_str_printf(out, "metrics_port:%lld\r\n", api->metrics_port);
}

static void print_clients(struct kw_api *api, struct kw_str *out) {
    kw_str_printf(out,
                  "# Clients\r\nconnected_clients:%zu\r\nmaxclients:%lld\r\nblocked_clients:0\r\nwatchers:%zu\r\n"
                  "total_connections_received:%llu\r\nrejected_connections:%llu\r\nslow_clients_closed:%llu\r\n"
                  "total_commands_processed:%llu\r\ntotal_error_replies:%llu\r\ntotal_net_input_bytes:%llu\r\n"
                  "total_net_output_bytes:%llu\r\nmap_pushes:%llu\r\n",
                  api->session_count, api->options.settings->maxclients, api->watcher_count, (ull)api->connections,
                  (ull)api->rejected, (ull)api->slow_closed, (ull)api->commands, (ull)api->errors, (ull)api->bytes_in,
                  (ull)api->bytes_out, (ull)api->pushes);
    kw_tls_info(out);
}

static void print_memory(struct kw_api *api, struct kw_str *out) {
    kw_str_printf(out,
                  "# Memory\r\nused_memory:%zu\r\nused_memory_rss:%llu\r\nstate_bytes:%zu\r\nbuffer_bytes:%zu\r\n"
                  "maxmemory:0\r\nmaxmemory_policy:noeviction\r\n",
                  kw_alloc_used_bytes(), (ull)kw_exposition_resident_bytes(), kw_meta_state_bytes(kw_api_state(api)),
                  kw_pool_bytes(api->pool));
}

static void print_members(const struct kw_raft_node_stats *stats, struct kw_str *out) {
    kw_str_printf(out, "members:%u\r\n", stats->member_count);
    for (unsigned i = 0; i < stats->member_count; i++) {
        const struct kw_raft_node_member *member = &stats->members[i];
        struct kw_api_address address = kw_api_address_format(member->peer.address.host, member->peer.address.port);
        kw_str_printf(out, "member%u:id=%llu,address=%s,raft_port=%u,voter=%d,match_index=%llu\r\n", i,
                      (ull)member->peer.id, address.text, member->peer.address.raft_port, member->voter,
                      (ull)member->match_index);
    }
}

static void print_raft(struct kw_api *api, struct kw_str *out) {
    struct kw_raft_node_stats stats;
    kw_raft_node_stats(api->raft_node, &stats);
    const struct {
        const char *name;
        uint64_t value;
    } numbers[] = {
        {"node_id", stats.id},
        {"leader_id", stats.leader_id},
        {"term", stats.term},
        {"commit_index", stats.commit_index},
        {"applied_index", stats.applied_index},
        {"last_index", stats.last_index},
        {"snapshot_index", stats.snapshot_index},
        {"format_level", kw_meta_state_level(kw_api_state(api))},
        {"recovery_epoch", kw_meta_state_recovery_epoch(kw_api_state(api))},
        {"map_version", kw_api_slot_map(api)->version},
        {"records_submitted", stats.submitted},
        {"records_rejected", stats.rejected},
        {"entries", stats.entries},
        {"reads", stats.reads},
        {"barriers", stats.barriers},
        {"read_rounds", stats.rounds},
        {"snapshots", stats.snapshots},
        {"elections", stats.elections},
        {"queue_records", stats.queue_records},
        {"queue_bytes", stats.queue_bytes},
        {"disk_free_bytes", stats.disk_free_bytes},
        {"refused_peers", stats.rejected_peers},
        {"longest_turn_us", stats.longest_iteration_us},
        {"longest_turn_cpu_us", stats.longest_iteration_cpu_us},
    };
    kw_str_printf(out, "# Raft\r\ncluster_name:%s\r\nrole:%s\r\nleader_address:%s\r\n",
                  api->options.settings->cluster_name, kw_raft_node_role_name(stats.role),
                  kw_api_address_of_leader(&stats).text);
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers); i++) {
        kw_str_printf(out, "%s:%llu\r\n", numbers[i].name, (ull)numbers[i].value);
    }
    /* The rules are numbered as in docs/internals/metadata.md. */
    for (size_t i = 0; i < KW_ARRAY_LEN(stats.guard); i++) {
        kw_str_printf(out, "guard_rule_%zu:%llu\r\n", i + 1, (ull)stats.guard[i]);
    }
    kw_discovery_print_stats(out);
    print_members(&stats, out);
}

static void print_keyspace(struct kw_api *api, struct kw_str *out) {
    kw_str_append_text(out, "# Keyspace\r\n");
    for (unsigned t = 0; t < KW_META_TABLE_COUNT; t++) {
        const struct kw_pages_table *table = kw_api_table(api, (enum kw_meta_table)t);
        kw_str_printf(out, "%s:keys=%zu,bytes=%zu\r\n", kw_meta_tables[t].name, kw_pages_table_count(table),
                      kw_pages_table_bytes(table));
    }
}

static const struct {
    const char *name;
    void (*print)(struct kw_api *api, struct kw_str *out);
} sections[] = {
    {"server", print_server}, {"clients", print_clients},   {"memory", print_memory},
    {"raft", print_raft},     {"keyspace", print_keyspace},
};

static bool is_requested(const struct kw_api_call *call, const char *section) {
    for (size_t i = 1; i < call->argc; i++) {
        const struct kw_arg *arg = &call->argv[i];
        if (kw_arg_is(arg, section) || kw_arg_is(arg, "all") || kw_arg_is(arg, "default") ||
            kw_arg_is(arg, "everything"))
            return true;
    }
    return call->argc == 1;
}

static void handle_info(struct kw_api_call *call) {
    struct kw_str text = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(sections); i++) {
        if (!is_requested(call, sections[i].name)) continue;
        if (text.len) kw_str_append(&text, "\r\n", 2);
        sections[i].print(call->api, &text);
    }
    kw_str_resp_verbatim(call->out, call->resp, text.data ? text.data : "", text.len);
    kw_str_deinit(&text);
}

static void handle_log(struct kw_api_call *call) {
    kw_log_tail_reply(call->out, call->resp);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"info", -1, KW_API_LOCAL, 0, handle_info, 0, NULL, NULL},
    {"keyway|log", 2, KW_API_LOCAL, 0, handle_log, 0, "", "Return this node's latest log lines."},
};
/* clang-format on */
const struct kw_api_feature kw_info_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
