/*
 * `keyway-cli doctor`: diagnoses a cluster. It reads INFO from every node, runs the checks in this directory and prints
 * the findings. It changes nothing, and its scans have time limits. An unreachable node is a finding, not an error.
 */
#include "cli/doctor/doctor.h"

#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/version.h"
#include "cli/command/command.h"
#include "cli/connect/cluster.h"
#include "cli/connect/link.h"
#include "cli/inspect/advice.h"
#include "cli/inspect/status.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cluster/backup_log.h"
#include "cluster/nodes/node_usage.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"

const char *kw_cli_doctor_info(const struct kw_cli_doctor *doctor, unsigned node) {
    KW_ASSERT(node < doctor->pool->count);
    return kw_redis_reply_string(doctor->infos[node]);
}

bool kw_cli_doctor_hosts_explain_replicas(const struct kw_cli_doctor *doctor, const char *address) {
    const redisReply *replicas =
        kw_redis_reply_map_get(kw_redis_reply_find_map(doctor->shards, "address", address), "replicas");
    KW_REDIS_REPLY_FOREACH (replica, replicas) {
        if (!kw_cli_status_host_explains(doctor->status, kw_redis_reply_string(replica))) return false;
    }
    return kw_redis_reply_len(replicas) > 0;
}

static void check_hosts(struct kw_cli_doctor *doctor) {
    KW_REDIS_REPLY_FOREACH (host, kw_redis_reply_map_get(doctor->status, "host_notices")) {
        bool is_running = kw_redis_reply_map_int(host, "processes_down", 0) == 0;
        kw_cli_doctor_findings_add(doctor, is_running ? KW_FAULT_HOST_DRAINED : KW_FAULT_HOST_DOWN,
                                   kw_redis_reply_map_string(host, "notice"), NULL, NULL);
    }
}

static void check_proxies(struct kw_cli_doctor *doctor, const redisReply *proxies) {
    doctor->proxies = (unsigned)kw_redis_reply_len(proxies);
    KW_REDIS_REPLY_FOREACH (proxy, proxies) {
        const char *version = kw_redis_reply_map_string(proxy, "version"),
                   *user = kw_redis_reply_map_string(proxy, "user");
        kw_str_append(&doctor->users, user, strlen(user) + 1);
        if (strcmp(version, kw_version) == 0) continue;
        const char *detail = KW_CLI_TEXT("%s instead of %s", version, kw_version);
        kw_cli_doctor_findings_add(doctor, KW_FAULT_PROXY_VERSION, kw_redis_reply_map_string(proxy, "address"), detail,
                                   NULL);
    }
}

static void check_failover_pause(struct kw_cli_doctor *doctor, long long left_ms) {
    if (left_ms == 0) return;
    const char *detail = left_ms > 0 ? KW_CLI_TEXT("for another %lld min", (left_ms + 59999) / 60000) : "indefinitely";
    kw_cli_doctor_findings_add(doctor, KW_FAULT_FAILOVER_PAUSED, "Automatic failover", detail,
                               "keyway-cli failover resume");
}

static void check_in_sync_sets(struct kw_cli_doctor *doctor) {
    struct kw_cli_meta_link *meta = doctor->pool->meta;
    redisReply *nodes = doctor->nodes = kw_cli_meta_keep(meta, kw_cli_meta_call(meta, KW_CLI_META_ANY, "NODES", NULL));
    doctor->shards = kw_cli_meta_keep(meta, kw_cli_meta_call(meta, KW_CLI_META_ANY, "SHARDS", NULL));
    if (nodes == NULL || doctor->shards == NULL)
        kw_cli_format_line(&doctor->skipped, "In-sync sets, because the metadata service did not return them.");
    KW_REDIS_REPLY_FOREACH (shard, doctor->shards) {
        if (kw_cli_doctor_hosts_explain_replicas(doctor, kw_redis_reply_map_string(shard, "address"))) continue;
        const redisReply *replica =
            kw_redis_reply_find_map(nodes, "primary", kw_redis_reply_map_string(shard, "primary"));
        if (kw_redis_reply_len(kw_redis_reply_map_get(shard, "in_sync")) == 0 && kw_cli_cluster_is_out_of_sync(replica))
            kw_cli_doctor_findings_add(doctor, KW_FAULT_NO_IN_SYNC, kw_redis_reply_map_string(shard, "address"), NULL,
                                       "keyway-cli status");
        const char *blocked = kw_redis_reply_map_string(shard, "blocked");
        if (blocked[0] != '\0')
            kw_cli_doctor_findings_add(doctor, KW_FAULT_NO_CANDIDATE, kw_redis_reply_map_string(shard, "address"),
                                       blocked, NULL);
    }
    KW_REDIS_REPLY_FOREACH (node, nodes) {
        const char *address = kw_redis_reply_map_string(node, "address");
        if (kw_redis_reply_map_int(node, "stuck", 0))
            kw_cli_doctor_findings_add(doctor, KW_FAULT_STUCK, address, NULL,
                                       KW_CLI_TEXT("keyway-cli node rebuild %s", address));
    }
}

/* A shard without an in-sync replica and a service without a cluster have findings of their own. */
static void check_durability(struct kw_cli_doctor *doctor) {
    KW_REDIS_REPLY_FOREACH (gap, kw_redis_reply_map_get(doctor->status, "durability_gaps")) {
        const char *kind = kw_redis_reply_map_string(gap, "kind");
        if (strcmp(kind, "one-copy") == 0 || strcmp(kind, "unattached") == 0) continue;
        kw_cli_doctor_findings_add(doctor, KW_FAULT_DURABILITY, kw_redis_reply_map_string(gap, "text"), NULL, NULL);
    }
}

/* Without a reply from the metadata service, the nodes show whether one manages them. */
static void check_unmanaged(struct kw_cli_doctor *doctor) {
    const struct kw_cli_node_pool *pool = doctor->pool;
    if (doctor->is_attached || pool->meta_unreachable || pool->topology->failover_disabled) return;
    bool can_fail_over = pool->count > pool->shard_count;
    const char *text = can_fail_over ? KW_CLI_UNMANAGED_GAP " " KW_CLI_UNMANAGED_ORDER : KW_CLI_UNMANAGED_ORDER;
    kw_cli_doctor_findings_add(doctor, KW_FAULT_UNMANAGED, text, NULL, NULL);
}

static void check_restore(struct kw_cli_doctor *doctor) {
    const redisReply *id =
        kw_cli_meta_call(doctor->pool->meta, KW_CLI_META_ANY, "GET", "families", KW_RESTORE_KEY, NULL);
    if (id == NULL)
        kw_cli_format_line(&doctor->skipped, "Unfinished restores, because the metadata service did not respond.");
    if (kw_redis_reply_string(id)[0] != '\0')
        kw_cli_doctor_findings_add(doctor, KW_FAULT_RESTORE, "A restore", NULL, NULL);
}

static void check_backup_location(struct kw_cli_doctor *doctor) {
    const redisReply *reply =
        kw_cli_meta_call(doctor->pool->meta, KW_CLI_META_ANY, "GET", "families", KW_BACKUP_HOST_KEY, NULL);
    if (reply == NULL)
        kw_cli_format_line(&doctor->skipped, "The location of backups, because the metadata service did not respond.");
    const char *host = kw_redis_reply_string(reply);
    if (host[0] == '\0') return;
    kw_cli_doctor_findings_add(doctor, KW_FAULT_LOCAL_BACKUPS,
                               KW_CLI_TEXT("The scheduled backups are stored only on host %s.", host), NULL, NULL);
}

static void check_backup_log(struct kw_cli_doctor *doctor) {
    struct kw_str text = {0};
    const redisReply *reply =
        kw_cli_meta_call(doctor->pool->meta, KW_CLI_META_ANY, "GET", "families", KW_BACKUP_LOG_KEY, NULL);
    if (reply == NULL)
        kw_cli_format_line(&doctor->skipped, "The backup log, because the metadata service did not respond.");
    enum kw_backup_log_state state =
        kw_backup_log_warn(kw_arg_of(kw_redis_reply_string(reply)), (int64_t)(kw_clock_wall_us() / 1000), &text);
    enum kw_cli_fault fault = state == KW_BACKUP_LOG_BEHIND ? KW_FAULT_BACKUP_LOG : KW_FAULT_BACKUP_LOG_GAP;
    if (state != KW_BACKUP_LOG_FINE) kw_cli_doctor_findings_add(doctor, fault, text.data, NULL, NULL);
    kw_str_deinit(&text);
}

static void add_culprit(struct kw_cli_doctor *doctor, const char *warning) {
    if (warning[0] != '\0') kw_cli_doctor_findings_add(doctor, KW_FAULT_SLOW_COMMAND, warning, NULL, NULL);
}

/* Without the metadata service, only the proxy knows about slow commands and its certificates. */
static void check_lone_proxy(struct kw_cli_doctor *doctor) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    if (doctor->pool->meta != NULL || doctor->pool->proxy[0] == '\0') return;
    redisReply *warning = kw_cli_link_ask(&kw_cli_credentials()->proxy, doctor->pool->proxy, KW_CLI_PROXY_TIMEOUT_MS,
                                          "KEYWAY CULPRITS WARNING", error);
    add_culprit(doctor, kw_redis_reply_string(warning));
    freeReplyObject(warning);
    redisReply *info = kw_cli_link_ask(&kw_cli_credentials()->proxy, doctor->pool->proxy, KW_CLI_PROXY_TIMEOUT_MS,
                                       "INFO keyway", error);
    kw_cli_certificates_add_proxy(&doctor->certificates, doctor->pool->proxy, kw_redis_reply_string(info));
    freeReplyObject(info);
}

/* The leader's problems name their own fixes. They are about Redis nodes, so more metadata nodes would not help. */
static void add_problem(struct kw_cli_doctor *doctor, const char *text) {
    enum kw_cli_fault fault = strstr(text, "NOREPLICAS") != NULL ? KW_FAULT_FEW_REPLICAS : KW_FAULT_NODE_ACCESS;
    kw_cli_doctor_findings_add(doctor, fault, text, NULL, "keyway-cli status");
}

/* Checks the metadata nodes and the proxies. */
static void check_meta_service(struct kw_cli_doctor *doctor) {
    struct kw_cli_status status;
    if (doctor->pool->meta_unreachable) {
        kw_cli_doctor_findings_add(doctor, KW_FAULT_METADATA, "The metadata service is unreachable.", NULL,
                                   "keyway-cli status");
        return;
    }
    if (doctor->pool->meta == NULL) {
        if (doctor->pool->proxy[0] != '\0') return; /* the proxy has no metadata service */
        kw_cli_format_line(&doctor->skipped,
                           "Metadata nodes and proxies. To check them, pass --meta instead of a Redis node address.");
        return;
    }
    kw_cli_status_read_service(&status, doctor->pool->meta);
    for (char *rest = status.reasons.data; rest != NULL && *rest != '\0';)
        kw_cli_doctor_findings_add(doctor, KW_FAULT_METADATA, strsep(&rest, "\n"), NULL, "keyway-cli status");
    KW_REDIS_REPLY_FOREACH (problem, kw_redis_reply_map_get(status.status, "problems"))
        add_problem(doctor, kw_redis_reply_string(problem));
    doctor->unavailable_slots = (unsigned)status.unavailable_slots;
    doctor->is_attached = kw_redis_reply_map_int(status.status, "attached", 0) != 0;
    check_failover_pause(doctor, kw_redis_reply_map_int(status.status, "failover_pause_ms", 0));
    add_culprit(doctor, kw_redis_reply_map_string(status.status, "culprit"));
    KW_REDIS_REPLY_FOREACH (step, kw_redis_reply_map_get(status.status, "failed_safety_steps"))
        kw_cli_doctor_findings_add(doctor, KW_FAULT_SAFETY_STEP, kw_redis_reply_string(step), NULL, NULL);
    check_proxies(doctor, status.proxies);
    if (kw_cli_status_awaits_finalize(status.status))
        kw_cli_doctor_findings_add(doctor, KW_FAULT_NOT_FINALIZED, "The last step of the upgrade is outstanding.", NULL,
                                   NULL);
    kw_cli_status_list_certificates(&status, &doctor->certificates);
    doctor->status = status.status;
    status.status = NULL;
    check_hosts(doctor);
    check_in_sync_sets(doctor);
    check_durability(doctor);
    check_restore(doctor);
    check_backup_location(doctor);
    check_backup_log(doctor);
    kw_cli_status_deinit(&status);
}

/* Adds a finding for each line of `text`, which it modifies. `text` may be NULL. */
static void add_lines(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, char *text) {
    while (text != NULL && *text != '\0') kw_cli_doctor_findings_add(doctor, fault, strsep(&text, "\n"), NULL, NULL);
}

/* Earlier checks have added the proxies and the metadata nodes. */
static void check_certificates(struct kw_cli_doctor *doctor) {
    struct kw_cli_certificates *certificates = &doctor->certificates;
    for (unsigned i = 0; i < doctor->pool->count; i++)
        kw_cli_certificates_add(certificates, KW_TLS_NODES, doctor->pool->nodes[i].topo->addr,
                                (struct kw_tls_expiry){0});
    kw_cli_certificates_check(certificates);
    add_lines(doctor, KW_FAULT_CERTIFICATE_EXPIRED, certificates->expired.data);
    add_lines(doctor, KW_FAULT_CERTIFICATE_EXPIRING, certificates->expiring.data);
    if (certificates->unknown.len > 0)
        kw_cli_format_line(&doctor->skipped, "The TLS certificate of %s, because the handshake failed.",
                           certificates->unknown.data);
}

static void check_reachability(struct kw_cli_doctor *doctor) {
    for (unsigned i = 0; i < doctor->pool->count; i++) {
        const struct kw_cli_pool_node *node = &doctor->pool->nodes[i];
        const char *why = kw_redis_reply_error(doctor->infos[i], node->error);
        if (kw_cli_doctor_info(doctor, i)[0] != '\0') continue;
        if (kw_cli_status_host_explains(doctor->status, node->topo->addr)) continue;
        bool busy =
            node->stays_busy ||
            kw_redis_reply_map_int(kw_redis_reply_find_map(doctor->nodes, "id", node->topo->id), "busy", 0) == 1;
        kw_cli_doctor_findings_add(doctor, busy ? KW_FAULT_BUSY : KW_FAULT_UNREACHABLE, node->topo->addr,
                                   busy ? NULL : why, NULL);
    }
}

static void check_loading(struct kw_cli_doctor *doctor) {
    for (unsigned i = 0; i < doctor->pool->count; i++) {
        const char *text = kw_cli_doctor_info(doctor, i);
        struct kw_node_info info;
        (void)kw_node_info_parse(&info, text, strlen(text));
        if (!info.loading) continue;
        kw_cli_doctor_findings_add(doctor, KW_FAULT_LOADING, doctor->pool->nodes[i].topo->addr,
                                   kw_node_usage_loading(&info).text, NULL);
    }
}

/* Reports the primary if it has no lease, and returns true then. */
static bool check_lease(struct kw_cli_doctor *doctor, unsigned node) {
    const char *info = kw_cli_doctor_info(doctor, node);
    bool restarted = kw_redis_reply_info_is(info, "keyway_lease", "waiting");
    if (!restarted && !kw_redis_reply_info_is(info, "keyway_lease", "expired")) return false;
    kw_cli_doctor_findings_add(doctor, KW_FAULT_NO_LEASE, doctor->pool->nodes[node].topo->addr,
                               restarted ? "it has restarted" : "an in-sync replica does not renew it", NULL);
    return true;
}

/* Counts the slots that are unassigned, or whose primary does not serve them. An error is a response. */
static unsigned count_unavailable_slots(struct kw_cli_doctor *doctor) {
    unsigned count = KW_SLOT_COUNT - doctor->pool->topology->owned_slots;
    for (unsigned i = 0; i < doctor->pool->count; i++) {
        const struct kw_cli_pool_node *node = &doctor->pool->nodes[i];
        bool responds = doctor->infos[i] != NULL || strstr(node->error, "WRONGPASS") || strstr(node->error, "NOAUTH");
        if (!responds || kw_redis_reply_info_is(kw_cli_doctor_info(doctor, i), "loading", "1") ||
            check_lease(doctor, i))
            count += node->topo->slot_count;
    }
    return count;
}

/* The metadata service's count is preferred, because this host may be the one that cannot reach a node. */
static void check_availability(struct kw_cli_doctor *doctor) {
    if (doctor->pool->meta == NULL) doctor->unavailable_slots = count_unavailable_slots(doctor);
    if (doctor->unavailable_slots == 0) return;
    const char *text =
        KW_CLI_TEXT("The cluster is DOWN: %u of %d slots are unavailable.", doctor->unavailable_slots, KW_SLOT_COUNT);
    kw_cli_doctor_findings_add(doctor, KW_FAULT_DOWN, text, NULL, NULL);
}

static void check_module(struct kw_cli_doctor *doctor) {
    enum kw_cli_fault fault = doctor->is_attached ? KW_FAULT_MODULE_MISSING : KW_FAULT_MODULE_ADVISED;
    for (unsigned i = 0; i < doctor->pool->count; i++) {
        const char *info = kw_cli_doctor_info(doctor, i);
        if (info[0] != '\0' && !kw_module_is_listed(info))
            kw_cli_doctor_findings_add(doctor, fault, doctor->pool->nodes[i].topo->addr,
                                       kw_module_is_loaded(info) ? "its module has an incompatible version" : NULL,
                                       NULL);
    }
}

/* The metadata service reports these for the cluster that is attached to it. */
static void check_safety_steps(struct kw_cli_doctor *doctor) {
    for (unsigned node = 0; node < doctor->pool->count && !doctor->is_attached; node++) {
        const char *info = kw_cli_doctor_info(doctor, node), *address = doctor->pool->nodes[node].topo->addr, *text;
        struct kw_node_info parsed;
        (void)kw_node_info_parse(&parsed, info, strlen(info));
        for (unsigned i = 0; (text = kw_node_info_failed_step(&parsed, i)) != NULL; i++)
            kw_cli_doctor_findings_add(doctor, KW_FAULT_SAFETY_STEP, KW_CLI_TEXT("Redis node %s %s", address, text),
                                       NULL, NULL);
    }
}

static void check_parked(struct kw_cli_doctor *doctor) {
    for (unsigned i = 0; i < doctor->pool->shard_count; i++) {
        unsigned node = doctor->pool->primaries[i];
        if (kw_redis_reply_info_number(kw_cli_doctor_info(doctor, node), "keyway_parked_slots") > 0)
            kw_cli_doctor_findings_add(doctor, KW_FAULT_PARKED, doctor->pool->nodes[node].topo->addr, NULL,
                                       "keyway-cli transactions list");
    }
}

/* Returns true if Keyway has advice for a row's prefix, or if its cross-slot operations are frequent or slow. */
static bool is_notable_workload(const redisReply *row) {
    enum { FREQUENT_PER_SECOND = 100, COSTLY_US = 6 * 1000 * 1000 }; /* a tenth of the minute that a row covers */
    const char *state = kw_redis_reply_map_string(row, "state");
    if (strcmp(state, "colocated") == 0 || strcmp(state, "few-keys") == 0) return false;
    return strcmp(state, "advised") == 0 || kw_redis_reply_map_int(row, "per_second", 0) >= FREQUENT_PER_SECOND ||
           kw_redis_reply_map_int(row, "total_us", 0) >= COSTLY_US;
}

/* The costliest row comes first. It stays first when the findings are sorted by their text. */
static void check_cross_slot(struct kw_cli_doctor *doctor) {
    const char *title = "The costliest cross-slot workload is ";
    redisReply *rows = kw_cli_advice_fetch(doctor->pool);
    KW_REDIS_REPLY_FOREACH (row, rows) {
        if (!is_notable_workload(row)) continue;
        struct kw_str text = {0};
        kw_str_append_text(&text, title);
        title = "Workload ";
        kw_cli_advice_summarize(row, &text);
        kw_cli_doctor_findings_add(doctor, KW_FAULT_CROSS_SLOT, text.data, NULL, kw_redis_reply_map_string(row, "fix"));
        kw_str_deinit(&text);
    }
    freeReplyObject(rows);
}

static void run_checks(struct kw_cli_doctor *doctor) {
    struct kw_cli_node_pool *pool = doctor->pool;
    doctor->infos = kw_cli_node_pool_broadcast(pool, "INFO default keyway");
    doctor->samples = kw_calloc(pool->count + 1, sizeof(*doctor->samples));
    check_meta_service(doctor);
    check_lone_proxy(doctor);
    check_reachability(doctor);
    check_loading(doctor);
    check_availability(doctor);
    kw_cli_doctor_nodes_check_cpu(doctor);
    kw_cli_doctor_shards_check(doctor);
    kw_cli_doctor_nodes_check(doctor);
    check_module(doctor);
    check_unmanaged(doctor);
    check_safety_steps(doctor);
    check_parked(doctor);
    check_cross_slot(doctor);
    check_certificates(doctor);
    kw_cli_doctor_shards_check_large_keys(doctor);
}

static void doctor_deinit(struct kw_cli_doctor *doctor) {
    kw_cli_node_pool_free_replies(doctor->pool, doctor->infos);
    for (size_t i = 0; i < KW_FAULTS; i++) json_decref(doctor->findings[i]);
    freeReplyObject(doctor->shards);
    freeReplyObject(doctor->nodes);
    freeReplyObject(doctor->status);
    kw_free(doctor->samples);
    kw_cli_certificates_deinit(&doctor->certificates);
    kw_str_deinit(&doctor->users);
    kw_str_deinit(&doctor->skipped);
}

static int run(struct kw_cli_context *cli) {
    struct kw_cli_doctor doctor = {.pool = &cli->pool};
    run_checks(&doctor);
    int code = kw_cli_doctor_findings_report(&doctor) > 0 ? KW_EXIT_DEGRADED : KW_EXIT_OK;
    doctor_deinit(&doctor);
    return doctor.unavailable_slots > 0 ? KW_EXIT_DOWN : code;
}

static const struct kw_cli_option options[] = {KW_CLI_NODE_POOL_OPTIONS, {0}};

const struct kw_cli_command kw_cli_doctor_command = {
    .name = "doctor",
    .run = run,
    .options = options,
    .needs = KW_CLI_NODE_POOL | KW_CLI_SERVICE_OPTIONAL,
    KW_CLI_NODE_POOL_ARGS,
};
