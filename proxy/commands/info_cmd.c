/*
 * INFO, presented as if from a single Redis server. The reply is based on the nodes' output, so it has the fields of
 * their version. Values are summed across shards where that makes sense. Client, network and process fields come from
 * the proxy. Like module sections, Keyway's sections appear only by name or with "everything".
 *
 * The proxy first queries every primary, omitting any that does not reply within one second and reporting how many did.
 * Then each worker adds its counters.
 */
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <sys/utsname.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/clock.h"
#include "base/digest.h"
#include "base/resp/command.h"
#include "base/tls/tls.h"
#include "base/version.h"
#include "cluster/discovery/discovery.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/nodes/node_info.h"
#include "cluster/nodes/protection.h"
#include "cluster/topology/shard_ids.h"
#include "lua/rewrite/db_script.h"
#include "lua/scripts/embedded.h"
#include "proxy/commands/commands.h"
#include "proxy/commands/info_merge.h"
#include "proxy/core/consistency.h"
#include "proxy/core/reply_element.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/sync.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link.h"

enum { SHARD_WAIT_US = 1000 * 1000 };

struct info {
    struct kw_info_merge text;
    unsigned replied;             /* shards that have replied */
    bool redis, keyway, metadata; /* requested sections: the Redis ones, and Keyway's two */
    bool per_shard;               /* INFO shards, which is collected in `shard_text` */
    struct kw_str shard_text;
    struct kw_stats stats;
    unsigned long long orphans;               /* see count_orphans() */
    struct timeval workers_sys, workers_user; /* CPU time of the worker threads */
    struct kw_server *server;
    struct kw_topology *topology;             /* owned reference */
    struct kw_args sections;                  /* the Redis sections that the client requested */
    struct kw_args fenced;                    /* the addresses of the primaries that have no lease */
    unsigned protection[KW_PROTECTION_COUNT]; /* counts the shards that have replied */
    bool shows_cluster;
    bool with_sizes; /* the shards also report their database sizes */
    struct database_size {
        long long keys, expires;
        double total_ttl_ms;
    } sizes[KW_DATABASES_MAX]; /* element 0 includes the others until set_keyspace() */
};

static void info_free(void *context) {
    struct info *info = context;
    kw_info_merge_deinit(&info->text);
    kw_str_deinit(&info->shard_text);
    kw_stats_deinit(&info->stats);
    kw_topology_unref(info->topology);
    kw_args_deinit(&info->sections);
    kw_args_deinit(&info->fenced);
    kw_free(info);
}

/* Counts the requests that may still write, although they have timed out or their clients have disconnected. */
static unsigned long long count_orphans(const struct kw_worker *worker) {
    unsigned long long count = 0;
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        for (const struct kw_link *link = node->all; link; link = link->next) {
            for (const struct kw_request *req = link->head; req; req = req->attempt.link_next)
                count += !req->pipeline && !(req->plan.flags & (KW_REQF_INTERNAL | KW_REQF_READONLY));
        }
    }
    return count;
}

static void collect_worker(struct kw_worker *worker, void *context) {
    struct info *info = context;
    if (info->keyway) info->orphans += count_orphans(worker);
    kw_session_add_census(&info->stats, worker);
    struct rusage thread;
    getrusage(RUSAGE_THREAD, &thread);
    timeradd(&info->workers_sys, &thread.ru_stime, &info->workers_sys);
    timeradd(&info->workers_user, &thread.ru_utime, &info->workers_user);
}

/* ---- Fields that the proxy overrides, by section. */

/*
 * Clients compare run IDs to tell whether two connections reach the same data. All proxies see the same lowest node ID,
 * whatever fails over or restarts. On the cluster port, each proxy is a node, and clients tell nodes apart by this ID.
 */
static void set_run_id(struct info *info) {
    char digest[KW_SHA1_HEX + 1];
    const char *id = info->server->info.run_id;
    if (!info->shows_cluster && info->topology && info->topology->node_count > 0) {
        kw_digest_sha1_hex(info->topology->nodes[0].id, KW_TOPO_ID_LEN, digest);
        id = digest;
    }
    kw_info_merge_set(&info->text, "run_id", "%s", id);
}

static void set_server(struct info *info) {
    struct kw_info_merge *text = &info->text;
    const struct kw_server_info *process = &info->server->info;
    struct utsname os;
    uname(&os);
    uint64_t up_s = (kw_clock_ms() - process->started_ms) / 1000;
    unsigned port = process->port ? process->port : process->tls_port;
    const char *mode = info->shows_cluster ? "cluster" : "standalone";
    kw_info_merge_set(text, "redis_mode", "%s", mode);
    kw_info_merge_set(text, "server_mode", "%s", mode);
    kw_info_merge_set(text, "os", "%s %s %s", os.sysname, os.release, os.machine);
    kw_info_merge_set(text, "process_id", "%d", (int)getpid());
    kw_info_merge_set(text, "process_supervised", "no");
    set_run_id(info);
    kw_info_merge_set(text, "tcp_port", "%u", port);
    kw_info_merge_set(text, "server_time_usec", "%llu", (unsigned long long)kw_clock_wall_us());
    kw_info_merge_set(text, "uptime_in_seconds", "%llu", (unsigned long long)up_s);
    kw_info_merge_set(text, "uptime_in_days", "%llu", (unsigned long long)(up_s / 86400));
    kw_info_merge_set(text, "executable", "%s", process->executable);
    kw_info_merge_set(text, "config_file", "%s", process->config_file);
    struct kw_str listener = {0};
    for (const char *at = process->bind + strspn(process->bind, " "); *at; at += strspn(at, " ")) {
        kw_str_printf(&listener, ",bind=%.*s", (int)strcspn(at, " "), at);
        at += strcspn(at, " ");
    }
    kw_info_merge_set(text, "listener0", "name=%s%s,port=%u", process->port ? "tcp" : "tls",
                      listener.data ? listener.data : "", port);
    kw_str_deinit(&listener);
}

struct count {
    const char *field;
    unsigned long long value;
};

static void set_counts(struct info *info) {
    struct kw_server *server = info->server;
    struct kw_receivers *receivers = server->receivers;
    const struct count counts[] = {
        {"connected_clients", info->stats.clients},
        {"cluster_connections", 0},
        {"maxclients", (uint64_t)atomic_load(&server->client_limit.clients)},
        {"blocked_clients", info->stats.blocked},
        {"tracking_clients", info->stats.tracking},
        {"pubsub_clients", info->stats.subscribed},
        {"watching_clients", info->stats.watching},
        {"total_connections_received", info->stats.connections},
        {"total_commands_processed", info->stats.requests},
        {"total_net_input_bytes", info->stats.bytes_in},
        {"total_net_output_bytes", info->stats.bytes_out},
        {"rejected_connections", atomic_load(&server->rejected_connections)},
        {"total_error_replies", info->stats.error_replies},
        {"client_output_buffer_limit_disconnections", info->stats.output_limit_closed},
        {"acl_access_denied_auth", info->stats.logins_denied},
        {"acl_access_denied_cmd", info->stats.commands_denied},
        {"acl_access_denied_key", info->stats.keys_denied},
        {"acl_access_denied_channel", info->stats.channels_denied},
        {"pubsub_channels", kw_receivers_count(receivers, KW_TOPIC_CHANNEL)},
        {"pubsub_patterns", kw_receivers_count(receivers, KW_TOPIC_PATTERN)},
        {"pubsubshard_channels", kw_receivers_count(receivers, KW_TOPIC_SHARD)},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(counts); i++) {
        kw_info_merge_set(&info->text, counts[i].field, "%llu", counts[i].value);
    }
}

static void set_seconds(struct info *info, const char *field, struct timeval time) {
    kw_info_merge_set(&info->text, field, "%ld.%06ld", (long)time.tv_sec, (long)time.tv_usec);
}

/* The worker threads are reported as Redis's main thread. */
static void set_cpu(struct info *info) {
    struct rusage self, children;
    getrusage(RUSAGE_SELF, &self);
    getrusage(RUSAGE_CHILDREN, &children);
    set_seconds(info, "used_cpu_sys", self.ru_stime);
    set_seconds(info, "used_cpu_user", self.ru_utime);
    set_seconds(info, "used_cpu_sys_children", children.ru_stime);
    set_seconds(info, "used_cpu_user_children", children.ru_utime);
    set_seconds(info, "used_cpu_sys_main_thread", info->workers_sys);
    set_seconds(info, "used_cpu_user_main_thread", info->workers_user);
}

static void set_sections(struct info *info) {
    struct kw_str lines = {0};
    kw_stats_print_commands(&info->stats, &lines);
    kw_info_merge_set_section(&info->text, "Commandstats", &lines);
    kw_str_clear(&lines);
    kw_stats_print_errors(&info->stats, &lines);
    kw_info_merge_set_section(&info->text, "Errorstats", &lines);
    kw_str_clear(&lines);
    /* Newer servers describe their cluster in these sections, but that cluster is hidden from clients. */
    kw_info_merge_set_section(&info->text, "Cluster Info", &lines); /* a cluster client uses CLUSTER INFO */
    kw_str_printf(&lines, "cluster_enabled:%d\r\n", info->shows_cluster);
    kw_info_merge_set_section(&info->text, "Cluster", &lines);
    kw_str_deinit(&lines);
}

/* Returns the number after `name` in a line of the Keyspace section, or 0. */
static long long keyspace_field(const char *line, const char *name) {
    const char *at = strstr(line, name);
    return at ? strtoll(at + strlen(name), NULL, 10) : 0;
}

/* Appends the fields that newer servers have after avg_ttl, such as ",subexpiry=2", with their values or with zeros. */
static void append_newer_fields(struct kw_str *line, const char *all, bool with_values) {
    const char *last = strstr(all, "avg_ttl=");
    for (const char *field = last ? strchr(last, ',') : NULL; field; field = strchr(field + 1, ',')) {
        size_t len = 1 + strcspn(field + 1, with_values ? "," : ",=");
        kw_str_printf(line, "%.*s%s", (int)len, field, with_values ? "" : "=0");
    }
}

/* Splits the totals that the nodes report as db0 by database. The largest one gets the fields that cannot be split. */
static void set_keyspace(struct info *info) {
    const char *all = kw_info_merge_get(&info->text, "db0");
    struct database_size *sizes = info->sizes;
    struct kw_str lines = {0};
    if (!all) all = "";
    unsigned largest = 1;
    for (unsigned i = 1; i < KW_DATABASES_MAX; i++) {
        sizes[0].keys -= sizes[i].keys;
        sizes[0].expires -= sizes[i].expires;
        if (sizes[i].keys > sizes[largest].keys) largest = i;
    }
    if (sizes[0].keys >= sizes[largest].keys) largest = 0;
    if (sizes[0].expires > sizes[0].keys) sizes[0].expires = sizes[0].keys;
    if (sizes[0].expires < 0) sizes[0].expires = 0;
    sizes[0].total_ttl_ms = (double)keyspace_field(all, "avg_ttl=") * (double)sizes[0].expires;
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++) {
        if (sizes[i].keys <= 0) continue;
        kw_str_printf(&lines, "db%u:keys=%lld,expires=%lld,avg_ttl=%.0f", i, sizes[i].keys, sizes[i].expires,
                      sizes[i].expires ? sizes[i].total_ttl_ms / (double)sizes[i].expires : 0.0);
        append_newer_fields(&lines, all, i == largest);
        kw_str_append_text(&lines, "\r\n");
    }
    kw_info_merge_set_section(&info->text, "Keyspace", &lines);
    kw_str_deinit(&lines);
}

/* ---- Keyway's own sections. */

static void print_shards(const struct info *info, struct kw_str *out) {
    const struct kw_topology *topology = info->topology;
    unsigned *ids = kw_meta_sync_shard_ids(info->server->meta_sync, topology);
    for (int i = kw_shard_ids_next_primary(topology, ids, 0); i >= 0;
         i = kw_shard_ids_next_primary(topology, ids, ids[i])) {
        const struct kw_topo_node *node = &topology->nodes[i];
        const char *state = node->failed ? "failed" : node->reachable ? "ok" : "unreachable";
        if (kw_args_contain(&info->fenced, kw_arg_of(node->addr))) state = "fenced";
        kw_str_printf(out, "shard%u:primary=%s,slots=%u,replicas=%u,state=%s\r\n", ids[i], node->addr, node->slot_count,
                      node->replica_count, state);
    }
    kw_free(ids);
}

static void print_protection(struct info *info, struct kw_str *out) {
    struct kw_durability setting = kw_server_limits(info->server)->durable;
    unsigned *counts = info->protection, others = info->topology ? info->topology->primary_count : 0;
    for (unsigned state = 0; state < KW_PROTECTION_COUNT; state++) others -= counts[state];
    counts[kw_durability_is_set(setting) ? KW_PROTECTION_UNKNOWN : KW_PROTECTION_OFF] += others;
    kw_str_printf(out, "durable:%s\r\nshards_protected:%u\r\nshards_unprotected:", kw_durability_name(setting),
                  counts[KW_PROTECTION_PROTECTED]);
    for (enum kw_protection state = KW_PROTECTION_PROTECTED + 1; state < KW_PROTECTION_COUNT; state++)
        kw_str_printf(out, "%s=%u%s", kw_protection_name(state), counts[state],
                      state + 1 < KW_PROTECTION_COUNT ? "," : "\r\n");
}

/* Reports the contract of a client whose user has no rule, and why it has that one. */
static void print_consistency(const struct kw_worker *worker, struct kw_str *out) {
    const struct kw_server *server = worker->server;
    enum kw_consistency value = kw_server_limits(server)->consistency;
    const char *reason = "configured";
    if (value == KW_CONSISTENCY_DEFAULT && kw_consistency_is_strict_by_default(worker)) {
        value = KW_CONSISTENCY_STRICT;
        reason = "default";
    } else if (value == KW_CONSISTENCY_DEFAULT) {
        value = KW_CONSISTENCY_PER_SLOT;
        reason = worker->links.module == KW_MODULE_ABSENT ? "no_module" : "not_attached";
        if (!server->meta_sync) reason = "no_metadata_service";
    }
    kw_str_printf(out, "consistency:%s\r\nconsistency_reason:%s\r\n", kw_user_consistency_names[value], reason);
}

static void print_keyway(const struct kw_worker *worker, struct info *info, struct kw_str *out) {
    const struct kw_topology *topology = info->topology;
    struct rusage self;
    getrusage(RUSAGE_SELF, &self);
    const struct kw_stats *stats = &info->stats;
    const struct count counts[] = {
        {"workers", info->server->worker_count},
        {"proxy_used_memory", kw_alloc_used_bytes()},
        {"proxy_max_rss", (uint64_t)self.ru_maxrss * 1024},
        {"buffer_pool_bytes", stats->pool_bytes},
        {"requests_in_flight", stats->inflight},
        {"requests_waiting", stats->parked},
        {"upstream_links", stats->links},
        {"redirects_followed", stats->redirects},
        {"writes_resent", stats->resent_writes},
        {"write_losses", stats->write_losses},
        {"client_output_limit_disconnections", stats->output_limit_closed},
        {"logins_denied", stats->logins_denied},
        {"limits_denied", stats->limits_denied},
        {"topology_version", topology ? topology->version : 0},
        {"shards", topology ? topology->primary_count : 0},
        {"shards_answering", info->replied},
        {"slots_assigned", topology ? topology->owned_slots : 0},
        {"cross_slot_transactions", stats->txns},
        {"cross_slot_errors", stats->txn_errors},
        {"cross_slot_retries", stats->txn_retries},
        {"cross_slot_recoveries", stats->txn_recoveries},
        {"cross_slot_merged", stats->txns_merged},
        {"batches_committed", stats->batches_committed},
        {"batches_aborted", stats->batches_aborted},
        {"batches_recovered", stats->batches_recovered},
        {"reads_repeated", stats->reads_repeated},
        {"coalesced_reads", stats->coalesced},
        {"requests_orphaned", info->orphans},
    };
    kw_str_printf(out, "%s# Keyway\r\nkeyway_version:%s\r\n", out->len ? "\r\n" : "", kw_version);
    for (size_t i = 0; i < KW_ARRAY_LEN(counts); i++)
        kw_str_printf(out, "%s:%llu\r\n", counts[i].field, counts[i].value);
    print_consistency(worker, out);
    print_protection(info, out);
    kw_discovery_print_stats(out);
    kw_tls_info(out);
    kw_str_printf(out, "metrics_port:%u\r\n", info->server->info.metrics_port);
    kw_str_append_text(out, "latency_histogram_usec:");
    kw_stats_print_times(&info->stats, out);
    kw_str_append_text(out, "\r\n");
    if (topology) print_shards(info, out);
}

static void print_per_shard(const struct info *info, struct kw_str *out) {
    const struct kw_topology *topology = info->topology;
    if (!topology || info->shard_text.len == 0) return;
    kw_str_append(out, info->shard_text.data, info->shard_text.len);
    kw_str_append_text(out, "# Slots\r\n");
    for (unsigned first = 0, end; first < KW_SLOT_COUNT; first = end) {
        int owner = topology->owner[first];
        for (end = first + 1; end < KW_SLOT_COUNT && topology->owner[end] == owner;) end++;
        if (owner >= 0) kw_str_printf(out, "slots_%u_%u:%s\r\n", first, end - 1, topology->nodes[owner].addr);
    }
}

/* Discovery uses proxy_id to detect a proxy configured as a Redis node. See cluster/discovery/peer.c. */
static void print_metadata(struct info *info, struct kw_str *out) {
    kw_str_printf(out, "%s# Metadata\r\nproxy_id:%s\r\n", out->len ? "\r\n" : "", info->server->info.run_id);
    kw_meta_sync_print(info->server->meta_sync, out);
}

/* ---- The reply. */

static void finish(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    struct info *info = context;
    struct kw_str text = {0};
    set_server(info);
    set_counts(info);
    set_cpu(info);
    if (info->server->is_restoring) kw_info_merge_set(&info->text, "loading", "1");
    set_sections(info);
    /* A client that discovers replicas must not connect to a node. */
    kw_info_merge_print(&info->text, &text);
    if (info->keyway) print_keyway(worker, info, &text);
    if (info->metadata) print_metadata(info, &text);
    if (info->per_shard) print_per_shard(info, &text);
    kw_str_resp_verbatim(out, resp, text.data, text.len);
    kw_str_deinit(&text);
}

/* Returns true if the client has requested this Redis section, by name or as part of a group. */
static bool wants_section(const struct info *info, const char *name, bool by_default) {
    const struct kw_arg *argv = info->sections.argv;
    size_t argc = info->sections.argc;
    if (by_default && (argc == 0 || kw_info_merge_wants_section(argv, argc, "default"))) return true;
    return kw_info_merge_wants_section(argv, argc, name) || kw_info_merge_wants_section(argv, argc, "all") ||
           kw_info_merge_wants_section(argv, argc, "everything");
}

/* Adds a template of empty fields for when no shard has replied. The proxy's values are filled in later. */
static void add_template(struct info *info) {
    static const struct {
        const char *name, *text;
        bool by_default;
    } sections[] = {
        {"server",
         "# Server\r\nredis_version:\r\nredis_mode:\r\nos:\r\narch_bits:64\r\nprocess_id:\r\nrun_id:\r\ntcp_port:\r\n"
         "server_time_usec:\r\nuptime_in_seconds:\r\nuptime_in_days:\r\nexecutable:\r\nconfig_file:\r\n",
         true},
        {"clients", "# Clients\r\nconnected_clients:\r\nmaxclients:\r\nblocked_clients:\r\ntracking_clients:\r\n",
         true},
        {"stats",
         "# Stats\r\ntotal_connections_received:\r\ntotal_commands_processed:\r\ntotal_net_input_bytes:\r\n"
         "total_net_output_bytes:\r\nrejected_connections:\r\ntotal_error_replies:\r\npubsub_channels:\r\n"
         "pubsub_patterns:\r\npubsubshard_channels:\r\n",
         true},
        {"replication", "# Replication\r\nrole:master\r\nconnected_slaves:0\r\n", true},
        {"cpu", "# CPU\r\nused_cpu_sys:\r\nused_cpu_user:\r\n", true},
        {"commandstats", "# Commandstats\r\n", false},
        {"errorstats", "# Errorstats\r\n", true},
        {"cluster", "# Cluster\r\ncluster_enabled:\r\n", true},
    };
    struct kw_str text = {0};
    for (size_t i = 0; i < KW_ARRAY_LEN(sections); i++) {
        if (wants_section(info, sections[i].name, sections[i].by_default)) {
            kw_str_append_text(&text, sections[i].text);
        }
    }
    kw_info_merge_add(&info->text, text.data ? text.data : "", text.len);
    const char *version = info->topology ? info->topology->server_version : "";
    kw_info_merge_set(&info->text, "redis_version", "%s", version[0] ? version : "7.0.15");
    kw_str_deinit(&text);
}

static void start_visit(struct kw_worker *worker, struct kw_request *req, struct info *info) {
    if (info->redis && info->replied == 0) add_template(info);
    kw_async_visit_start(worker, req, &(struct kw_async_visit){collect_worker, finish, info_free, info});
}

/* Notes what a primary's INFO says about its lease. */
static void note_lease(struct info *info, const char *address, const char *text, size_t len) {
    const struct kw_topology *topology = info->topology;
    struct kw_node_info node;
    (void)kw_node_info_parse(&node, text, len); /* the role is missing unless the client has requested it */
    if (kw_node_info_is_fenced(&node)) kw_args_add_text(&info->fenced, address);
    for (unsigned i = 0; i < topology->node_count; i++) {
        if (topology->nodes[i].slot_count == 0 || strcmp(topology->nodes[i].addr, address) != 0) continue;
        info->protection[kw_protection_of_shard(kw_server_limits(info->server)->durable, topology, i, &node)]++;
        return;
    }
}

/* Returns the number after a database's prefix in a field such as "keyway_database_keys:{db1h}5<db2s>7", or -1. */
static long long database_field(const char *field, unsigned database) {
    const struct kw_namespace *ns = kw_namespace_get(database);
    const char *at = field ? memmem(field, strcspn(field, "\r"), ns->tag, ns->tag_len) : NULL;
    return at ? strtoll(at + ns->tag_len, NULL, 10) : -1;
}

/* A node counts the keys with a TTL only for all databases together. Unless it has sampled one, that gets its share. */
static void add_sizes(struct info *info, const char *text) {
    const char *all = strstr(text, "\ndb0:keys=");
    if (!all) return;
    const char *sizes = strstr(text, "\nkeyway_database_keys:"), *sampled = strstr(text, "\nkeyway_database_expires:");
    long long hidden = keyspace_field(text, "\nkeyway_hidden_keys:") + keyspace_field(text, "\nkeyway_internal_keys:");
    long long all_keys = keyspace_field(all, "keys=");
    if (all_keys <= 0) return;
    double share = (double)keyspace_field(all, "expires=") / (double)all_keys;
    if (hidden > all_keys) hidden = all_keys;
    info->sizes[0].keys += all_keys - hidden;
    info->sizes[0].expires += (long long)(share * (double)(all_keys - hidden) + 0.5);

    unsigned numbered = kw_server_limits(info->server)->databases > 1 ? KW_DATABASES_MAX - 1 : 0;
    for (unsigned i = 1; i <= numbered; i++) {
        long long keys = database_field(sizes, i), expires = database_field(sampled, i);
        if (keys <= 0) continue;
        if (expires < 0) expires = (long long)(share * (double)keys + 0.5);
        info->sizes[i].keys += keys;
        info->sizes[i].expires += expires;
        info->sizes[i].total_ttl_ms += (double)expires * (double)keyspace_field(all, "avg_ttl=");
    }
}

/* Merges one shard's reply, which is a bulk string. */
static void merge_shard_reply(struct kw_worker *worker, struct info *info, struct kw_request *part) {
    struct kw_outq *reply = &part->reply;
    size_t bytes = kw_reply_element_bytes(reply);
    char *text = kw_malloc(bytes + 1);
    size_t len = kw_outq_peek(reply, text, bytes);
    text[len] = '\0';
    kw_outq_consume(reply, worker->pool, bytes);
    if (info->with_sizes) add_sizes(info, text);
    const char *end = memchr(text, '\n', len);
    size_t header = end ? (size_t)(end - text) + 1 : len;
    if (info->redis && len - header > 2) kw_info_merge_add(&info->text, text + header, len - header - 2);
    if (info->per_shard && len > header) kw_str_append(&info->shard_text, text + header, len - header);
    if (info->keyway) note_lease(info, kw_fan_out_part_name(worker, part), text, len);
    kw_free(text);
}

/*
 * Lists the replicas that the cluster knows, because a primary's own INFO omits those that are disconnected. The node
 * IDs let an import recognize the cluster, because they survive restarts.
 */
static void print_shard_heading(struct info *info, const char *address) {
    const struct kw_topology *topology = info->topology;
    kw_str_printf(&info->shard_text, "# Shard %s\r\n", address);
    for (unsigned i = 0; i < topology->node_count; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        bool is_replica = !node->primary && node->primary_index >= 0;
        if (strcmp(is_replica ? topology->nodes[node->primary_index].addr : node->addr, address) != 0) continue;
        kw_str_printf(&info->shard_text, "cluster_node_id:%s\r\n", node->id);
        if (is_replica) kw_str_printf(&info->shard_text, "cluster_replica:%s\r\n", node->addr);
    }
}

/* Runs once every shard has replied or timed out. Merges the replies, then visits the workers. */
static bool on_shard_replies(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    struct info *info = group->context;
    group->context = NULL;
    group->free_context = NULL;
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (info->per_shard) print_shard_heading(info, kw_fan_out_part_name(worker, group->parts[i]));
        if (group->parts[i]->reply_type == '-') continue;
        info->replied++;
        merge_shard_reply(worker, info, group->parts[i]);
    }
    kw_info_merge_derive(&info->text);
    if (info->with_sizes) set_keyspace(info);
    start_visit(worker, parent, info);
    return false;
}

/* Parses the requested sections. As with module sections, "all" does not include Keyway's. */
static void parse_sections(struct info *info, const struct kw_arg *argv, size_t argc) {
    bool everything = kw_info_merge_wants_section(argv, argc, "everything");
    info->keyway = everything || kw_info_merge_wants_section(argv, argc, "keyway");
    info->metadata = everything || kw_info_merge_wants_section(argv, argc, "metadata");
    info->per_shard = argc == 1 && kw_info_merge_wants_section(argv, argc, "shards");
    for (size_t i = 0; i < argc && !info->per_shard; i++) {
        if (kw_arg_is(&argv[i], "keyway") || kw_arg_is(&argv[i], "metadata")) continue;
        kw_args_add(&info->sections, &argv[i], 1);
    }
    info->redis = argc == 0 || info->sections.argc > 0;
}

/* Returns true if the shards must be queried. The proxy keeps its own command and error statistics. */
static bool needs_shards(const struct info *info) {
    if (info->keyway || info->per_shard || (info->redis && info->sections.argc == 0)) return true;
    for (size_t i = 0; i < info->sections.argc; i++) {
        const struct kw_arg *section = &info->sections.argv[i];
        if (!kw_arg_is(section, "commandstats") && !kw_arg_is(section, "errorstats")) return true;
    }
    return false;
}

static void build_query(const struct kw_worker *worker, const struct info *info, struct kw_str *query) {
    const struct kw_arg module_section = kw_arg_of("keyway");
    size_t count = info->sections.argc + info->keyway;
    bool samples_expiry = count == 1 && info->sections.argc == 1 && kw_arg_is(info->sections.argv, "keyspace");
    if (info->with_sizes && kw_key_locks_have_module(worker) && !samples_expiry) {
        kw_resp_command_start(query, count,
                              info->sections.argc ? "INFO keyway_databases" : "INFO keyway_databases default");
    } else if (info->with_sizes) {
        kw_db_script_start_node_call(query, kw_lua_database_info, kw_server_limits(info->server)->databases, 0, count);
    } else if (info->per_shard) {
        kw_resp_command(query, "INFO server memory persistence stats replication keyway");
    } else {
        kw_resp_command_start(query, count, "INFO");
    }
    kw_resp_command_append_args(query, info->sections.argv, info->sections.argc);
    if (info->keyway) kw_resp_command_append_args(query, &module_section, 1);
}

void kw_info_cmd(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    struct info *info = kw_calloc(1, sizeof(*info));
    info->server = worker->server;
    info->shows_cluster = session->by_cluster_port;
    info->topology = worker->topology ? kw_topology_ref(worker->topology) : NULL;
    parse_sections(info, call->argv + 1, call->argc - 1);
    if (!needs_shards(info) || !worker->topology) {
        start_visit(worker, kw_request_enqueue_async(&session->pipeline, call->cmd), info);
        return;
    }
    struct kw_str query = {0};
    /* The Keyspace section must be split by database, and must omit Keyway's own keys. */
    info->with_sizes = info->redis && wants_section(info, "keyspace", true);
    build_query(worker, info, &query);
    struct kw_broadcast_options options = {
        .merge = on_shard_replies,
        .tolerant = true,
        .plain = true,
        .context = info,
        .free_context = info_free,
        .wait_us = SHARD_WAIT_US,
    };
    kw_fan_out_broadcast(&session->pipeline, call->cmd, query.data, query.len, &options);
    kw_str_deinit(&query);
}
