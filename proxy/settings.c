/* The table of settings and the copy that workers read. */
#include "proxy/settings.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/log.h"
#include "base/tls/tls.h"
#include "cluster/names/family.h"
#include "cluster/names/space.h"
#include "cluster/topology/discovery.h"

static const char *const no_yes[] = {"no", "yes", NULL};
static const char *const no_yes_off_on[] = {"no", "yes", "off", "on", NULL};
static const char *const certificate_fields[] = {"off", "CN", NULL};
static const char *const read_from_names[] = {"primary", "prefer-replica", "replica", "nearest", NULL};
static const char *const cluster_emulation_names[] = {"no", "yes", "auto", NULL};
static const char *const loglevel_names[] = {"debug", "verbose", "notice", "warning", NULL};
static const char *const channel_defaults[] = {"resetchannels", "allchannels", NULL};
static const char *const client_classes[] = {"normal", "replica", "pubsub", NULL};

static int valid_nodes(const char *value, char *why, size_t why_size) {
    return kw_discovery_seeds_check(value, why, why_size);
}

static int valid_prefix(const char *value, char *why, size_t why_size) {
    if (strlen(value) <= 256 && !value[strcspn(value, "\t\r\n")]) return 0;
    snprintf(why, why_size, "words with blanks between them, up to 256 bytes");
    return KW_EINVALID;
}

/* The user name goes to the node as one word of ACL SETUSER. */
static int valid_username(const char *value, char *why, size_t why_size) {
    if (!value[strcspn(value, " \t\r\n")]) return 0;
    snprintf(why, why_size, "a user name has no blanks");
    return KW_EINVALID;
}

static int valid_family(const char *value, char *why, size_t why_size) {
    struct kw_families *families = kw_families_new(value, why, why_size);
    int err = families ? 0 : KW_EINVALID;
    kw_families_free(families);
    return err;
}

static int valid_spread(const char *value, char *why, size_t why_size) {
    unsigned databases;
    if (kw_space_parse_spread(value, &databases)) return 0;
    snprintf(why, why_size, "argument must be a list of databases from 1 to 15");
    return KW_EINVALID;
}

static uint64_t memory_of_process(void) {
    uint64_t all = uv_get_total_memory(), allowed = uv_get_constrained_memory();
    return allowed > 0 && allowed < all ? allowed : all;
}

/* Bytes that "maxmemory-clients" means: a size, or a share of the memory that the process may use ("50%"). -1: neither.
 */
static long long share_bytes(const char *value) {
    size_t len = strlen(value);
    long long bytes;
    if (len > 1 && len <= 4 && value[len - 1] == '%' && strspn(value, "0123456789") == len - 1) {
        unsigned long percent = strtoul(value, NULL, 10);
        return percent <= 100 ? (long long)(memory_of_process() / 100 * percent) : -1;
    }
    return kw_config_parse_bytes(value, len, &bytes) ? bytes : -1;
}
static int valid_share(const char *value, char *why, size_t why_size) {
    if (share_bytes(value) >= 0) return 0;
    snprintf(why, why_size, "argument must be a size, or a share of the memory from 0%% to 100%%");
    return KW_EINVALID;
}

#define S struct kw_settings
#define INT(name, field, flags, value, min, max, unit, help, apply)                                                    \
    { name, KW_CONFIG_INT, flags, KW_CONFIG_NUMBER_AT(S, field), value, min, max, NULL, NULL, unit, help, NULL, apply }
#define BYTES(name, field, value, min, max, help)                                                                      \
    {                                                                                                                  \
        name, KW_CONFIG_BYTES, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, field), value, min, max, NULL, NULL, "bytes", \
            help, NULL, kw_apply_limits                                                                                \
    }
#define TEXT(name, type, field, flags, value, help, validate, apply)                                                   \
    { name, type, flags, KW_CONFIG_TEXT_AT(S, field), value, 0, 0, NULL, NULL, NULL, help, validate, apply }
#define ENUM(name, field, value, names, help, apply)                                                                   \
    {                                                                                                                  \
        name, KW_CONFIG_ENUM, KW_CONFIG_MUTABLE, KW_CONFIG_ENUM_AT(S, field), value, 0, 0, names, NULL, NULL, help,    \
            NULL, apply                                                                                                \
    }

/* clang-format off */
const struct kw_config_row kw_settings_rows[] = {
    TEXT("bind", KW_CONFIG_LIST, bind, 0, "127.0.0.1", "Addresses to listen on; * is all IPv4 ones, ::* all IPv6 ones; a - in front: no error where the machine lacks it", NULL, NULL),
    INT("port", port, 0, "7379", 0, 65535, NULL, "TCP port of the endpoint; 0 is none, where there is a tls-port", NULL),
    INT("cluster-port", cluster_port, 0, "0", 0, 65535, NULL, "TCP port for cluster clients, on the same addresses: there the proxies are the nodes of a cluster; 0 is none", NULL),
    INT("workers", workers, 0, "0", 0, 256, "threads", "Worker threads; 0 is one a processor", NULL),
    INT("maxclients", maxclients, KW_CONFIG_MUTABLE, "10000", 1, 1000000, "connections", "Clients connected at once; one more is told so and closed; lowered at the start where the limit of file descriptors allows no more", kw_apply_maxclients),
    INT("timeout", timeout_s, KW_CONFIG_MUTABLE, "0", 0, INT_MAX, "seconds", "Close a client that has been idle for so long; 0 is never", kw_apply_limits),
    INT("tcp-keepalive", tcp_keepalive_s, KW_CONFIG_MUTABLE, "300", 0, 100000, "seconds", "Probe silent clients after so long; 0 is never", kw_apply_limits),
    INT("tcp-backlog", tcp_backlog, 0, "511", 1, 65535, "connections", "Connections that the kernel holds until they are accepted", NULL),
    TEXT("meta-nodes", KW_CONFIG_LIST, meta_nodes, 0, "", "Nodes of the metadata service to follow, host:port; one that answers is enough; empty is none", valid_nodes, NULL),
    TEXT("meta-secret", KW_CONFIG_SECRET, meta_secret, 0, "", "Secret of the metadata service; empty is none", NULL, NULL),
    TEXT("lock-prefix", KW_CONFIG_STRING, lock_prefix, 0, "", "Names on which lock libraries are served by the metadata service in place of a shard: words with blanks between them, such as lock:; the same at every proxy, see docs/develop/locks.md; empty is none", valid_prefix, NULL),
    TEXT("cluster-nodes", KW_CONFIG_LIST, cluster_nodes, 0, "127.0.0.1:7000", "Nodes to learn the cluster from, host:port; one that answers is enough; with meta-nodes the default is not used, and what is said here serves beside it", valid_nodes, NULL),
    TEXT("cluster-username", KW_CONFIG_STRING, cluster_username, KW_CONFIG_MUTABLE, "", "User towards the nodes; empty is the default user", NULL, kw_apply_limits),
    TEXT("cluster-password", KW_CONFIG_SECRET, cluster_password, KW_CONFIG_MUTABLE, "", "Password towards the nodes; empty is none", NULL, kw_apply_limits),
    TEXT("cluster-client-username", KW_CONFIG_STRING, client_username, KW_CONFIG_MUTABLE, "keyway-client", "User without administrative rights that client traffic becomes at the nodes; Keyway makes it there; empty: it stays cluster-username", valid_username, kw_apply_limits),
    ENUM("cluster-emulation", cluster_emulation, "no", cluster_emulation_names, "Whether the ordinary port speaks cluster too, to every client; plain clients then refuse commands over several slots by themselves, so give cluster clients the cluster-port instead; auto is an older word for no", kw_apply_limits),
    TEXT("cluster-announce-proxies", KW_CONFIG_LIST, cluster_announce_proxies, KW_CONFIG_MUTABLE, "", "The cluster ports of the proxies, host:port, as cluster clients reach them; they share the slots evenly; the same list in the same order at each; empty is this one alone, under the address by which the client came", valid_nodes, kw_apply_limits),
    INT("request-timeout", request_timeout_ms, KW_CONFIG_MUTABLE, "5000", 10, 3600000, "milliseconds", "How long a request may take from when it was read, redirects and waiting for a failover included; a node that works through a pipeline has so long for each answer, and what waits behind requests to a silent one ends with them; of what blocks (BLPOP, WAIT) only the time without a node counts", kw_apply_limits),
    INT("connect-timeout", connect_timeout_ms, KW_CONFIG_MUTABLE, "1000", 10, 60000, "milliseconds", "How long connecting to a node may take", kw_apply_limits),
    INT("topology-refresh", topology_refresh_ms, 0, "1000", 50, 60000, "milliseconds", "How often the nodes are asked who serves what, when nothing happens", NULL),
    INT("node-links", node_links, KW_CONFIG_MUTABLE, "1", 1, 8, "connections", "Shared links to each node, of each worker", kw_apply_limits),
    ENUM("read-from", read_from, "primary", read_from_names, "Where reads go: primary, prefer-replica, replica, or nearest by measured latency", kw_apply_limits),
    INT("durable", durable, KW_CONFIG_MUTABLE, "0", 0, 5, "replicas", "How many replicas must have a write before its client gets the reply, so that no failover loses it; where fewer have it within request-timeout the reply is -INDOUBT, and where fewer are there the write is refused with -NOREPLICAS; a write then takes one more way to the replicas and back; 0 is none, as with one Redis", kw_apply_limits),
    ENUM("cross-slot", cross_slot, "no", no_yes_off_on, "Whether scripts, transactions and set operations whose keys lie in several slots are done in one atomic step, at the price of two round trips and more; what writes needs meta-nodes and Redis nodes, see docs/develop/cross-slot.md; the first proxy with yes makes it a setting of the whole", kw_apply_cross_slot),
    BYTES("cross-slot-max-bytes", cross_slot_max_bytes, "10mb", 1024, LLONG_MAX, "Largest value that travels to another shard for such work, which goes to the shard of its largest value; with two larger ones on different shards it is refused"),
    ENUM("mset-atomic", mset_atomic, "no", no_yes, "With cross-slot: whether MSET over several slots is one atomic step, too; else it is split, which costs far less", kw_apply_limits),
    INT("databases", databases, 0, "16", 1, 16, "databases", "Databases that clients may SELECT; 0 is spread over all shards, each other one lies whole on one shard, where every command may combine its keys", NULL),
    TEXT("databases-spread", KW_CONFIG_LIST, databases_spread, 0, "", "Databases from 1 to 15 that are spread over all shards like database 0: those that are only a cache; the same at all proxies, and set before the first key there", valid_spread, NULL),
    TEXT("family", KW_CONFIG_TABLE, families, 0, "", "Keys of database 0 that belong together, NAME PATTERN [tag add|required|warn] [stream-maxlen N] [member-max BYTES] [script-budget MS] [durable N]: with limiter:{*}:* the key limiter:42:hour is stored as limiter:{42}:hour, so that all keys of limiter 42 are on one shard; required refuses names without the tag instead; the same at all proxies, and set before the first such key; with the metadata service KEYWAY FAMILY SET changes them, and a proxy needs no lines", valid_family, NULL),
    TEXT("requirepass", KW_CONFIG_SECRET, requirepass, KW_CONFIG_MUTABLE, "", "Password that clients must give, as the user default; empty is none", NULL, kw_apply_requirepass),
    TEXT("requirepass-also", KW_CONFIG_SECRET, requirepass_also, KW_CONFIG_MUTABLE, "", "A second password that is accepted, while clients change from one to the other; empty is none", NULL, kw_apply_limits),
#include "base/tls/settings_table.inc"
    ENUM("tls-auth-clients-user", tls_auth_clients_user, "off", certificate_fields, "With CN a client is logged in, without a password, as the user that the common name of its certificate names; where there is none it is the default user, as ever", kw_apply_limits),
    INT("tls-cluster-port", tls_cluster_port, 0, "0", 0, 65535, NULL, "As cluster-port, for cluster clients that speak TLS; 0 is none", NULL),
    TEXT("user", KW_CONFIG_TABLE, users, KW_CONFIG_MASKED | KW_CONFIG_UNIQUE, "", "A user, NAME and the rules of ACL SETUSER, see docs/security/users.md; with meta-nodes these count only while the service has no users", NULL, NULL),
    TEXT("aclfile", KW_CONFIG_STRING, aclfile, 0, "", "File with such lines, in place of them; for ACL LOAD and ACL SAVE; empty is none", NULL, NULL),
    ENUM("acl-pubsub-default", acl_all_channels, "resetchannels", channel_defaults, "Whether a new user has no channels, or all", NULL),
    INT("acllog-max-len", acllog_max_len, KW_CONFIG_MUTABLE, "128", 0, LLONG_MAX, "entries", "Length of ACL LOG", kw_apply_limits),
    {"client-output-buffer-limit", KW_CONFIG_TABLE, KW_CONFIG_MUTABLE, KW_CONFIG_TEXT_AT(S, output_limits), "normal 0 0 0\nreplica 268435456 67108864 60\npubsub 33554432 8388608 60", 0, 0, client_classes, "ebbi", NULL, "Class, hard limit, soft limit, soft seconds: a client with more unread is closed; 0 is no limit, as in Redis", NULL, kw_apply_limits},
    TEXT("maxmemory-clients", KW_CONFIG_STRING, clients_memory, KW_CONFIG_MUTABLE, "50%", "What all clients together may make the proxy hold, a size or a share of the memory that the process may use; beyond it the client that holds most is closed; 0 is no limit", valid_share, kw_apply_limits),
    BYTES("client-query-buffer-limit", query_buffer_limit, "1gb", 1024 * 1024, LLONG_MAX, "Bytes of requests that may be held for a client while they are received, or wait behind a command that blocks; beyond it is closed"),
    BYTES("proto-max-bulk-len", max_bulk_len, "512mb", 1024 * 1024, LLONG_MAX, "Largest argument of a command"),
    INT("client-max-inflight", max_inflight, KW_CONFIG_MUTABLE, "1024", 1, 1000000, "requests", "Requests of one client on their way at once; further ones wait for their turn", kw_apply_limits),
    INT("slowlog-log-slower-than", slowlog_slower_us, KW_CONFIG_MUTABLE, "10000", -1, LLONG_MAX, "microseconds", "Requests that took longer go to the slow log; -1 is off", kw_apply_limits),
    INT("slowlog-max-len", slowlog_max_len, KW_CONFIG_MUTABLE, "128", 0, 1000000, "entries", "Length of the slow log, of each worker", kw_apply_limits),
    INT("script-slow-ms", script_slow_ms, KW_CONFIG_MUTABLE, "100", 0, INT_MAX, "milliseconds", "Scripts and functions that take longer are counted as slow (KEYWAY SCRIPTS) and named in the log now and then; 0 is off", kw_apply_limits),
    INT("script-kill-after", script_kill_ms, KW_CONFIG_MUTABLE, "0", 0, INT_MAX, "milliseconds", "A script or function that runs for longer is ended, as by SCRIPT KILL, unless it has written; its node obeys once busy-reply-threshold has passed there; 0 is never", kw_apply_limits),
    INT("shutdown-timeout", shutdown_timeout_s, KW_CONFIG_MUTABLE, "10", 0, 3600, "seconds", "How long requests on their way, and elements that go back to their lists, may take after SIGTERM; what is not settled by then is said in the log", kw_apply_limits),
    INT("metrics-port", metrics.port, 0, "9379", 0, 65535, NULL, "HTTP port of the status page, /metrics, /healthz and /readyz; 0 is none; the default is left out where it is taken, and without a password it serves only this machine", NULL),
    TEXT("metrics-bind", KW_CONFIG_LIST, metrics.bind, 0, "", "Addresses that metrics-port listens on; empty is those of bind", NULL, NULL),
    {"metrics-tls", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, metrics.tls), "no", 0, 0, NULL, NULL, NULL, "Whether metrics-port speaks HTTPS, with tls-cert-file and tls-auth-clients", NULL, NULL},
    ENUM("loglevel", loglevel, "notice", loglevel_names, "Least important kind of line that is logged", kw_apply_log),
    ENUM("log-format", log_format, "auto", kw_log_format_names, "Form of the log: text, json (one object a line), or journald (fields, sent to the journal); auto is journald where systemd takes the log, else text", kw_apply_log),
    INT("log-rate-limit", log_rate_limit, KW_CONFIG_MUTABLE, "1000", 0, INT_MAX, "lines", "Most notices, and most warnings, that are logged in a second; the log says how many were left out; 0 is no limit", kw_apply_log),
    TEXT("logfile", KW_CONFIG_STRING, logfile, 0, "", "File to log to; empty is standard output; opened anew at SIGHUP", NULL, NULL),
    TEXT("pidfile", KW_CONFIG_STRING, pidfile, 0, "", "File to write the process id to; empty is none", NULL, NULL),
};
/* clang-format on */
const size_t kw_settings_row_count = KW_ARRAY_LEN(kw_settings_rows);

int kw_settings_judge(const struct kw_arg *pairs, size_t count, struct kw_config_error *err) {
    struct kw_settings settings;
    struct kw_config_row *rows = kw_calloc(kw_settings_row_count, sizeof(*rows));
    memcpy(rows, kw_settings_rows, kw_settings_row_count * sizeof(*rows));
    for (size_t i = 0; i < kw_settings_row_count; i++) rows[i].apply = NULL;
    struct kw_config *scratch = kw_config_new(rows, kw_settings_row_count, &settings);
    int rc = kw_config_set_many(scratch, pairs, count, err);
    kw_config_free(scratch);
    kw_free(rows);
    return rc;
}

static int take_output_limit(void *ctx, const struct kw_arg *words, size_t count) {
    struct kw_limits *limits = ctx;
    for (int class = 0; count >= 4 && class < KW_OUTPUT_CLASSES; class ++) {
        if (strcasecmp(words[0].data, client_classes[class]) != 0) continue;
        limits->output[class] = (struct kw_output_limit){
            .hard = strtoull(words[1].data, NULL, 10),
            .soft = strtoull(words[2].data, NULL, 10),
            .soft_s = (uint32_t)strtoul(words[3].data, NULL, 10),
        };
    }
    return 0;
}

struct kw_limits *kw_limits_new(const struct kw_settings *settings) {
    struct kw_limits *limits = kw_calloc(1, sizeof(*limits));
    *limits = (struct kw_limits){
        .request_timeout_us = (uint64_t)settings->request_timeout_ms * 1000,
        .connect_timeout_us = (uint64_t)settings->connect_timeout_ms * 1000,
        .max_inflight = (size_t)settings->max_inflight,
        .request = {{.max_bulk_len = settings->max_bulk_len,
                     .max_multibulk = 10, /* as Redis */
                     .max_bulk_unauth = 16384,
                     .big_min = KW_BIG_MIN},
                    {.max_bulk_len = settings->max_bulk_len,
                     .max_multibulk = INT_MAX,
                     .max_bulk_unauth = settings->max_bulk_len,
                     .big_min = KW_BIG_MIN}},
        .query_buffer_max = (size_t)settings->query_buffer_limit,
        .clients_memory_max = (size_t)share_bytes(settings->clients_memory),
        .idle_timeout_s = (uint32_t)settings->timeout_s,
        .tcp_keepalive_s = (unsigned)settings->tcp_keepalive_s,
        .node_links = (unsigned)settings->node_links,
        .read_from = settings->read_from,
        .durable = (unsigned)settings->durable,
        .databases = (unsigned)settings->databases,
        .cross_slot = settings->cross_slot,
        .cross_slot_max_bytes = settings->cross_slot_max_bytes,
        .certificate_names_user = settings->tls_auth_clients_user != 0,
        .mset_atomic = settings->cross_slot && settings->mset_atomic,
        .cluster_emulation = settings->cluster_emulation == KW_EMULATION_YES,
        .acllog_max_len = (size_t)settings->acllog_max_len,
        .slowlog_slower_us = settings->slowlog_slower_us,
        .slowlog_max_len = (size_t)settings->slowlog_max_len,
        .script_slow_us = settings->script_slow_ms ? (uint64_t)settings->script_slow_ms * 1000 : UINT64_MAX,
        .script_kill_us = (uint64_t)settings->script_kill_ms * 1000,
        .password = kw_strdup(settings->requirepass),
        .password_also = kw_strdup(settings->requirepass_also),
        .cluster_username = kw_strdup(settings->cluster_username),
        .cluster_password = kw_strdup(settings->cluster_password),
        .client_username = kw_strdup(settings->client_username),
    };
    kw_config_table_each(settings->output_limits, take_output_limit, limits);
    int err = kw_proxies_parse(&limits->proxies, settings->cluster_announce_proxies);
    KW_ASSERT(err == 0); /* each word was judged when it was set */
    return limits;
}

unsigned kw_limits_credentials(const struct kw_limits *limits) {
    const struct kw_limits *older = limits->older;
    if (!older) return 0;
    bool same = strcmp(limits->cluster_username, older->cluster_username) == 0 &&
                strcmp(limits->cluster_password, older->cluster_password) == 0 &&
                strcmp(limits->client_username, older->client_username) == 0;
    return older->credentials + !same;
}

void kw_limits_free(struct kw_limits *limits) {
    while (limits) {
        struct kw_limits *older = limits->older;
        kw_free(limits->password);
        kw_free(limits->password_also);
        kw_free(limits->cluster_username);
        kw_free(limits->cluster_password);
        kw_free(limits->client_username);
        kw_proxies_deinit(&limits->proxies);
        kw_free(limits);
        limits = older;
    }
}
