/* The table of settings, their validators, and the snapshot that workers read. */
#include "proxy/settings/settings.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/log.h"
#include "base/net/proxy_protocol.h"
#include "cluster/acl/user.h"
#include "cluster/discovery/discovery.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"

const char *const kw_settings_spread_names[] = {"no", "one", "yes", "all", NULL};

static const char *const no_yes[] = {"no", "yes", NULL};
static const char *const learning_names[] = {"off", "advise", "auto", NULL}; /* enum kw_learning */
static const char *const certificate_fields[] = {"off", "CN", NULL};
static const char *const read_from_names[] = {"primary", "prefer-replica", "replica", "nearest", NULL};
static const char *const on_outage_names[] = {"reply", "close", NULL};
static const char *const sentinel_spread_names[] = {"connection", "address", NULL};
static const char *const loglevel_names[] = {"debug", "verbose", "notice", "warning", "nothing", NULL};
static const char *const channel_defaults[] = {"resetchannels", "allchannels", NULL};
static const char *const client_classes[] = {"normal", "replica", "pubsub", NULL};
static const char host_bytes[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_";

static int valid_prefix(const char *value, char *why, size_t why_size) {
    if (strlen(value) <= 256 && !value[strcspn(value, "\t\r\n")]) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size,
                            "argument must be a space-separated list of prefixes, at most 256 bytes in total");
}

/* The username is sent to the nodes as an argument of ACL SETUSER. */
static int valid_username(const char *value, char *why, size_t why_size) {
    if (!value[strcspn(value, " \t\r\n")]) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "a username must not contain whitespace");
}

/* The names appear in events and in INFO, where spaces, commas and equal signs are separators. */
static int valid_master_name(const char *value, char *why, size_t why_size) {
    struct kw_arg name = kw_arg_of(value);
    if (name.len <= 128 && kw_arg_is_visible(&name) && !strchr(value, '=')) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size,
                            "a master name must have at most 128 printable characters, and no '='");
}

static int valid_host(const char *value, char *why, size_t why_size) {
    struct in6_addr ipv6;
    if (strlen(value) <= KW_SEED_HOST_MAX &&
        (!value[strspn(value, host_bytes)] || uv_inet_pton(AF_INET6, value, &ipv6) == 0))
        return 0;
    return kw_error_explain(KW_EINVALID, why, why_size,
                            "argument must be a host name or an IP address, without a port");
}

static int valid_family(const char *value, char *why, size_t why_size) {
    struct kw_families *families = kw_families_new(value, why, why_size);
    int err = families ? 0 : KW_EINVALID;
    kw_families_free(families);
    return err;
}

static int valid_spread(const char *value, char *why, size_t why_size) {
    unsigned databases;
    if (kw_namespace_parse_spread(value, &databases)) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "argument must be a list of databases from 1 to 15");
}

/* Parses an entry such as "ts.mget=all-shards". Returns KW_ROUTING_UNSET if it is invalid. */
static enum kw_command_routing parse_routing(struct kw_arg entry, struct kw_arg *name) {
    *name = kw_arg_cut(&entry, '=');
    if (name->len == 0) return KW_ROUTING_UNSET;
    if (kw_arg_is(&entry, "any-shard")) return KW_ROUTING_ANY_SHARD;
    return kw_arg_is(&entry, "all-shards") ? KW_ROUTING_ALL_SHARDS : KW_ROUTING_UNSET;
}

static int valid_routing(const char *value, char *why, size_t why_size) {
    for (struct kw_arg rest = kw_arg_of(value), name; rest.len > 0;) {
        if (parse_routing(kw_arg_cut(&rest, ' '), &name) != KW_ROUTING_UNSET) continue;
        return kw_error_explain(KW_EINVALID, why, why_size,
                                "each entry must be COMMAND=any-shard or COMMAND=all-shards");
    }
    return 0;
}

enum kw_command_routing kw_settings_command_routing(const struct kw_limits *limits, const char *name) {
    for (struct kw_arg rest = kw_arg_of(limits->command_routing), listed; rest.len > 0;) {
        enum kw_command_routing routing = parse_routing(kw_arg_cut(&rest, ' '), &listed);
        if (kw_arg_is(&listed, name)) return routing;
    }
    return KW_ROUTING_UNSET;
}

bool kw_settings_parse_redirect(struct kw_arg text, struct kw_seed *out) {
    const char *colon = memchr(text.data, ':', text.len);
    size_t host_len = colon ? (size_t)(colon - text.data) : text.len;
    uint64_t port = 0;
    if (host_len == 0 || host_len > KW_SEED_HOST_MAX) return false;
    if (colon && (!kw_arg_uint((struct kw_arg){colon + 1, text.len - host_len - 1}, UINT16_MAX, &port) || !port))
        return false;
    snprintf(out->host, sizeof(out->host), "%.*s", (int)host_len, text.data);
    out->port = (unsigned)port;
    return strspn(out->host, host_bytes) == host_len;
}

static int valid_redirect(const char *value, char *why, size_t why_size) {
    struct kw_seed seed;
    if (!value[0] || kw_settings_parse_redirect(kw_arg_of(value), &seed)) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "argument must be " KW_REDIRECT_SYNTAX);
}

static int valid_virtual_ip(const char *value, char *why, size_t why_size) {
    struct in6_addr ip;
    if (!value[0] || uv_inet_pton(AF_INET, value, &ip) == 0 || uv_inet_pton(AF_INET6, value, &ip) == 0) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size,
                            "argument must be an IP address without a port or prefix length");
}

static uint64_t available_memory(void) {
    uint64_t all = uv_get_total_memory(), allowed = uv_get_constrained_memory();
    return allowed > 0 && allowed < all ? allowed : all;
}

/* Parses maxmemory-clients, a size or a percentage of available memory, into bytes. Returns -1 if invalid. */
static long long parse_memory_limit(const char *value) {
    size_t len = strlen(value);
    long long bytes;
    if (len > 1 && len <= 4 && value[len - 1] == '%' && strspn(value, "0123456789") == len - 1) {
        unsigned long percent = strtoul(value, NULL, 10);
        return percent <= 100 ? (long long)(available_memory() / 100 * percent) : -1;
    }
    return kw_config_syntax_parse_bytes(value, len, &bytes) ? bytes : -1;
}
static int valid_memory_limit(const char *value, char *why, size_t why_size) {
    if (parse_memory_limit(value) >= 0) return 0;
    size_t digits = strspn(value, "0123456789");
    bool is_percentage = digits && strcmp(value + digits, "%") == 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "%s",
                            is_percentage ? "percentage argument must be less or equal to 100"
                                          : "argument must be a memory or percent value");
}

/* A row needs a constant address, which a member of kw_settings_hooks is not. */
static int apply_limits(void *process, char *why, size_t why_size) {
    return kw_settings_hooks.apply_limits(process, why, why_size);
}

static int apply_durable(void *process, char *why, size_t why_size) {
    return kw_settings_hooks.apply_durable(process, why, why_size);
}

static int apply_cluster_username(void *process, char *why, size_t why_size) {
    return kw_settings_hooks.apply_cluster_username(process, why, why_size);
}

static int apply_requirepass(void *process, char *why, size_t why_size) {
    return kw_settings_hooks.apply_requirepass(process, why, why_size);
}

static int apply_channels_spread(void *process, char *why, size_t why_size) {
    return kw_settings_hooks.apply_channels_spread(process, why, why_size);
}

static int apply_maxclients(void *process, char *why, size_t why_size) {
    return kw_settings_hooks.apply_maxclients(process, why, why_size);
}

static int apply_log(void *process, char *why, size_t why_size) {
    return kw_settings_hooks.apply_log(process, why, why_size);
}

#define S struct kw_settings
#define INT(name, field, flags, value, min, max, unit, help, apply)                                                    \
    { name, KW_CONFIG_INT, flags, KW_CONFIG_NUMBER_AT(S, field), value, min, max, NULL, NULL, unit, help, NULL, apply }
#define BYTES(name, field, value, min, max, help)                                                                      \
    {                                                                                                                  \
        name, KW_CONFIG_BYTES, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, field), value, min, max, NULL, NULL, "bytes", \
            help, NULL, apply_limits                                                                                   \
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
    TEXT("bind", KW_CONFIG_LIST, bind, 0, "127.0.0.1", "Addresses to listen on. Use '*' for all IPv4 addresses and '::*' for all IPv6 addresses. Prefix an address with '-' to skip it if the host does not have it", NULL, NULL),
    ENUM("protected-mode", protected_mode, "yes", no_yes, "Deny clients on other hosts while the default user needs no password, unless they have a trusted TLS certificate. It does not apply to the Sentinel port", apply_limits),
    INT("port", port, 0, "7379", 0, 65535, NULL, "TCP port for standalone clients. 0 disables it and requires 'tls-port' or 'unixsocket'", NULL),
    INT("cluster-port", cluster_port, 0, "0", 0, 65535, NULL, "TCP port for cluster-aware clients, on the 'bind' addresses. On this port, the proxies present themselves as the nodes of a Redis Cluster. 0 disables it", NULL),
    TEXT("unixsocket", KW_CONFIG_STRING, unix_socket, 0, "", "Path of a Unix socket for standalone clients on this host. If unset, the proxy listens only on TCP", NULL, NULL),
    INT("unixsocketperm", unix_socket_mode, KW_CONFIG_OCTAL, "0", 0, 0777, NULL, "Permissions of 'unixsocket' in octal, such as 770. Clients need write permission. With 0, the umask applies", NULL),
    TEXT("proxy-protocol-from", KW_CONFIG_LIST, proxy_protocol_from, KW_CONFIG_MUTABLE, "", "IP addresses or networks, such as 10.0.1.0/24, of the load balancers that send the PROXY protocol (version 1 or 2). They can claim any client address. If unset, the protocol is not accepted", kw_address_check_network, NULL),
    ENUM("proxy-protocol", proxy_protocol, "required", kw_proxy_protocol_mode_names, "Whether connections from 'proxy-protocol-from' to the client ports start with a PROXY protocol header. Use 'optional' while you reconfigure the load balancer", NULL),
    INT("workers", workers, 0, "0", 0, 256, "threads", "Number of worker threads. 0 starts one per CPU core", NULL),
    INT("maxclients", maxclients, KW_CONFIG_MUTABLE, "10000", 1, 1000000, "connections", "Maximum number of connected clients. Further connections receive an error and are closed. The value is reduced at startup if the file descriptor limit is too low", apply_maxclients),
    INT("timeout", timeout_s, KW_CONFIG_MUTABLE, "0", 0, INT_MAX, "seconds", "Close a client connection after it has been idle for this many seconds. 0 disables the timeout", apply_limits),
    INT("tcp-keepalive", tcp_keepalive_s, KW_CONFIG_MUTABLE, "300", 0, 100000, "seconds", "Send TCP keepalive probes after a client connection has been idle for this many seconds. 0 disables them", apply_limits),
    TEXT("meta-nodes", KW_CONFIG_LIST, meta_nodes, 0, "", "Addresses of the metadata nodes, as host:port. One reachable node is enough. If unset, the proxy runs without the metadata service", kw_discovery_seeds_check, NULL),
    TEXT("meta-secret", KW_CONFIG_SECRET, meta_secret, 0, "", "Secret for authenticating to the metadata service. Must be the same as on the metadata nodes", NULL, NULL),
    TEXT("cluster-nodes", KW_CONFIG_LIST, cluster_nodes, 0, "127.0.0.1:7000", "Seed nodes for discovering the Redis Cluster, as host:port. One reachable node is enough. With 'meta-nodes', the default is ignored, and any nodes that you list are used in addition to the metadata service", kw_discovery_seeds_check, NULL),
    TEXT("cluster-username", KW_CONFIG_STRING, cluster_username, KW_CONFIG_MUTABLE, "", "Username for authenticating to the Redis nodes. If unset, the proxy uses the default user", NULL, apply_cluster_username),
    TEXT("cluster-password", KW_CONFIG_SECRET, cluster_password, KW_CONFIG_MUTABLE, "", "Password for authenticating to the Redis nodes", NULL, apply_limits),
    TEXT("cluster-client-username", KW_CONFIG_STRING, client_username, 0, "keyway-client", "ACL user that runs client commands on the Redis nodes. The proxy creates or resets this user, without administrative permissions, so it cannot be 'default' or 'cluster-username'. Set it to \"\" to run client commands as 'cluster-username'", valid_username, NULL),
    TEXT("cluster-announce-proxies", KW_CONFIG_LIST, cluster_announce_proxies, KW_CONFIG_MUTABLE, "", "Cluster ports of all proxies, as the host:port that cluster clients connect to. The slots are divided evenly among them. Use the same list, in the same order, on every proxy. If unset, the proxy announces only itself, at the address that the client connected to", kw_discovery_seeds_check, apply_limits),
    INT("sentinel-port", sentinel.port, 0, "0", 0, 65535, NULL, "TCP port for Sentinel-aware clients, on the 'bind' addresses. On this port, the proxy acts as a Redis Sentinel that reports a live proxy as the master. 0 disables it. See docs/migrate/from-sentinel.md", NULL),
    INT("tls-sentinel-port", sentinel.tls_port, 0, "0", 0, 65535, NULL, "TCP port for Sentinel-aware clients that use TLS. They are directed to 'tls-port'. 0 disables it", NULL),
    TEXT("sentinel-master-names", KW_CONFIG_LIST, sentinel.master_names, KW_CONFIG_MUTABLE, "mymaster", "Master names that Sentinel clients can query. All names refer to the same data", valid_master_name, NULL),
    TEXT("sentinel-peers", KW_CONFIG_LIST, sentinel.peers, KW_CONFIG_MUTABLE, "", "Sentinel ports of all proxies, including this one, as host:port. List 'sentinel-port', or 'tls-sentinel-port' if that is the only one. If unset, the proxies find each other through the metadata service. Without that service, the proxy then reports only itself", kw_discovery_seeds_check, NULL),
    TEXT("sentinel-announce-host", KW_CONFIG_STRING, sentinel.announce_host, 0, "", "Host name or IP address at which Sentinel clients reach this proxy. If unset, they get its host in 'sentinel-peers', or the address that it registered with the metadata service", valid_host, NULL),
    TEXT("sentinel-username", KW_CONFIG_STRING, sentinel.username, 0, "default", "Username that the Sentinel ports accept with 'sentinel-password', in addition to 'default'", valid_username, NULL),
    TEXT("sentinel-password", KW_CONFIG_SECRET, sentinel.password, KW_CONFIG_MUTABLE, "", "Password for the Sentinel ports. Must be the same on every proxy. If unset, those ports require no authentication, even with 'requirepass'", NULL, NULL),
    ENUM("sentinel-spread", sentinel.spread, "connection", sentinel_spread_names, "How Sentinel clients are spread over the proxies. With 'connection', clients that share an IP address take turns, unless their library is known to need one answer. With 'address', they all get the same proxy", NULL),
    INT("sentinel-down-after", sentinel.down_after_ms, 0, "2000", 100, 600000, "milliseconds", "Time without a reply after which Sentinel clients are directed away from another proxy. A proxy whose process has exited is detected immediately", NULL),
    INT("request-timeout", request_timeout_ms, KW_CONFIG_MUTABLE, "20000", 10, 3600000, "milliseconds", "Maximum time for a request in milliseconds, from when the proxy reads it, including redirects and waiting for a busy node or a failover. The default outlasts the metadata service's 'busy-timeout'. Time during which the proxy itself is paused does not count. In a pipeline, the node has this long for each reply, and requests queued after a request to an unresponsive node fail with it. A cross-slot transaction's time restarts when an earlier one finishes. For blocking commands such as BLPOP and WAIT, only time without a usable node counts", apply_limits),
    ENUM("resend-writes", resend_writes, "yes", no_yes, "Send a write again if its node was lost before it replied, and the next primary proves that it does not have the write. With 'no', such a write fails with TRYAGAIN, or with INDOUBT if it is not durable. Requires the Keyway module. See docs/concepts/consistency.md", apply_limits),
    ENUM("on-outage", closes_on_outage, "reply", on_outage_names, "What a client gets when its command fails because of an outage, as with CLUSTERDOWN, TIMEOUT or INDOUBT. With 'close', the proxy closes the connection instead of replying, for clients such as rsyslog that retry only after a lost connection. The ACL rules on-outage=close and on-outage=reply override it for a user. See docs/develop/connecting.md", apply_limits),
    INT("connect-timeout", connect_timeout_ms, KW_CONFIG_MUTABLE, "1000", 10, 60000, "milliseconds", "Maximum time to connect to a Redis node, in milliseconds", apply_limits),
    INT("topology-refresh", topology_refresh_ms, 0, "1000", 50, 60000, "milliseconds", "Interval for checking the Redis nodes while the cluster is stable, in milliseconds. Up to 8 nodes are also polled for topology changes, but only every tenth time while the metadata service manages the cluster", NULL),
    ENUM("consistency", consistency, "default", kw_user_consistency_names, "Choose the order and atomicity that clients get. With 'strict', a connection's commands take effect in the order sent, and every command that specifies its keys is atomic, as on one server. With 'per-slot', both hold only within a slot, which is faster. 'default' is strict if the cluster is attached to the metadata service, and otherwise per-slot. A user's ACL rule, such as consistency=per-slot, overrides this setting. See docs/concepts/consistency.md", apply_limits),
    ENUM("read-from", read_from, "primary", read_from_names, "Where to send read commands. 'nearest' selects the node with the lowest measured latency. Replicas can return stale data. Clients for which 'consistency strict' is set explicitly always use the primaries", apply_limits),
    ENUM("coalesce-reads", coalesce_reads, "yes", no_yes, "Send identical, concurrent reads of a hot key to the node as one request. Nothing is cached, so replies are never stale. See docs/develop/leaderboards.md", apply_limits),
    TEXT("command-routing", KW_CONFIG_LIST, command_routing, KW_CONFIG_MUTABLE, "", "Route the read commands of modules that have no key and declare no routing. With several shards, they are otherwise rejected. Use COMMAND=any-shard if any node returns the complete result. Use COMMAND=all-shards to query every shard, and to concatenate the lists or add up the numbers. Write a subcommand as COMMAND|SUBCOMMAND. See docs/reference/servers.md", valid_routing, apply_limits),
    ENUM("durable", durable, "auto", kw_durability_names, "Which replicas must have a write before the client receives the reply. 'auto' waits for those that a failover could promote, so that it loses no acknowledged write. That needs an attached cluster and the server module, without which nothing waits. 'in-sync' rejects writes with NOREPLICAS in that case. A number also waits for that many replicas, and rejects writes if too few are available. 'off', or 0, waits for none, which suits a cache. See docs/concepts/consistency.md", apply_durable),
    BYTES("cross-slot-max-bytes", cross_slot_max_bytes, "10mb", 1024, LLONG_MAX, "Size above which a command such as SUNION locks a value to copy it to another slot in parts. Commands that write do so above 1 MB at the latest"),
    ENUM("family-learning", family_learning, "advise", learning_names, "Find key prefixes whose cross-slot operations would be faster in one slot. With 'auto', Keyway creates a key family for each job queue of a known library and moves its keys online, which changes their stored names. With 'advise', it only reports them. With 'off', it takes no samples. keyway-cli create and keyway-cli local set 'auto' for the whole cluster, so change it with KEYWAY CONFIG SET. See docs/develop/families.md", apply_limits),
    {"family-learning-deny", KW_CONFIG_STRING, KW_CONFIG_MUTABLE, KW_CONFIG_TEXT_AT(S, family_learning_deny), "", 0, 0, NULL, NULL, NULL, "Key prefixes that Keyway never moves into a learned family. Separate several prefixes with spaces and quote the list", valid_prefix, apply_limits},
    ENUM("channels-spread", channels_spread, "no", kw_settings_spread_names, "Choose which shards carry the pub/sub channels. With 'no', PUBLISH reaches every node. With 'one', one shard carries all channels and keeps them in order. With 'yes', only channels with the same prefix share a shard and stay in order. With 'all', each channel is placed separately. Every value but 'no' requires the Keyway module, and clients that subscribe directly on a node then miss the messages. It must be the same on every proxy, so only KEYWAY CONFIG SET can change it at run time. keyway-cli sets the cluster-wide value 'one' when it creates a cluster, or attaches one that has had no subscribers. See docs/develop/pubsub.md", apply_channels_spread),
    INT("databases", databases, 0, "16", 1, 16, "databases", "Number of databases that clients can SELECT. Database 0 is distributed across all shards. Each other database is stored on a single shard, so a command can combine any of its keys", NULL),
    TEXT("databases-spread", KW_CONFIG_LIST, databases_spread, 0, "", "Databases from 1 to 15 to distribute across all shards like database 0, typically caches. Must be the same on every proxy. Set it before writing keys to those databases", valid_spread, NULL),
    TEXT("family", KW_CONFIG_TABLE, families, 0, "", "Define a key family, which keeps related keys of database 0 in one slot. The syntax is `NAME PATTERN [tag add|required|warn] [stream-maxlen N] [member-max BYTES] [script-budget MS] [durable off|auto|in-sync|N]`. For example, the pattern `limiter:{*}:*` stores the key `limiter:42:hour` as `limiter:{42}:hour`. With 'tag required', keys without the hash tag are rejected instead. Must be the same on every proxy, and set before writing matching keys. With the metadata service, you can use KEYWAY FAMILY SET instead. See docs/develop/families.md", valid_family, NULL),
    TEXT("requirepass", KW_CONFIG_SECRET, requirepass, KW_CONFIG_MUTABLE, "", "Password that clients must send to authenticate as the default user. With 'meta-nodes', CONFIG SET changes it on all proxies, and that password then overrides this directive. See docs/security/users.md", NULL, apply_requirepass),
    TEXT("requirepass-also", KW_CONFIG_SECRET, requirepass_also, KW_CONFIG_MUTABLE, "", "Second password to accept for the default user while you rotate 'requirepass'", NULL, apply_requirepass),
#include "base/tls/settings_table.inc"
    ENUM("tls-auth-clients-user", tls_auth_clients_user, "off", certificate_fields, "With 'CN', authenticate a TLS client as the user whose name is the common name of its certificate, without a password. If no such user is enabled, the client is treated as the default user", apply_limits),
    INT("tls-cluster-port", tls_cluster_port, 0, "0", 0, 65535, NULL, "TCP port for cluster-aware clients that use TLS. See 'cluster-port'. 0 disables it", NULL),
    TEXT("user", KW_CONFIG_TABLE, users, KW_CONFIG_MASKED | KW_CONFIG_UNIQUE, "", "Define an ACL user, as a name followed by ACL SETUSER rules. With 'meta-nodes', these lines apply only until the metadata service has users. See docs/security/users.md", NULL, NULL),
    TEXT("aclfile", KW_CONFIG_STRING, aclfile, 0, "", "File of ACL users, used at startup and by ACL LOAD and ACL SAVE. Cannot be combined with 'user' lines", NULL, NULL),
    ENUM("acl-pubsub-default", acl_all_channels, "resetchannels", channel_defaults, "Initial pub/sub permissions of a new user: no channels ('resetchannels') or all channels ('allchannels')", NULL),
    INT("acllog-max-len", acllog_max_len, KW_CONFIG_MUTABLE, "128", 0, LLONG_MAX, "entries", "Maximum number of entries in ACL LOG", apply_limits),
    {"client-output-buffer-limit", KW_CONFIG_TABLE, KW_CONFIG_MUTABLE, KW_CONFIG_TEXT_AT(S, output_limits), "normal 0 0 0\nreplica 268435456 67108864 60\npubsub 33554432 8388608 60", 0, 0, client_classes, "ebbd", NULL, "Close a client whose unread replies exceed a limit. As in Redis, the arguments are the client class, the hard limit, the soft limit, and the number of seconds for which the soft limit may be exceeded. 0 disables a limit", NULL, apply_limits},
    TEXT("maxmemory-clients", KW_CONFIG_STRING, clients_memory, KW_CONFIG_MUTABLE, "50%", "Maximum memory for the requests, unread replies, transactions, watched keys and subscriptions of all clients, as a size or as a percentage of the memory available to the process. Above it, the proxy closes the client that uses the most. 0 disables the limit", valid_memory_limit, apply_limits),
    BYTES("client-query-buffer-limit", query_buffer_limit, "1gb", 1024 * 1024, LLONG_MAX, "Maximum size of one client's buffered requests, including partly received requests and those queued after a blocking command. A client that exceeds it is closed"),
    BYTES("proto-max-bulk-len", max_bulk_len, "512mb", 1024 * 1024, LLONG_MAX, "Maximum size of a single command argument. A lower limit on a Redis node also applies"),
    INT("slowlog-log-slower-than", slowlog_slower_us, KW_CONFIG_MUTABLE, "10000", -1, LLONG_MAX, "microseconds", "Record requests that take longer than this many microseconds in the slow log. -1 disables the slow log", apply_limits),
    INT("slowlog-max-len", slowlog_max_len, KW_CONFIG_MUTABLE, "128", 0, 1000000, "entries", "Maximum number of slow log entries per worker", apply_limits),
    INT("script-kill-after", script_kill_ms, KW_CONFIG_MUTABLE, "0", 0, INT_MAX, "milliseconds", "Kill a script or function that runs longer than this many milliseconds, as SCRIPT KILL does, unless it has already written. The node accepts the kill only after its own 'busy-reply-threshold'. 0 disables it", apply_limits),
    INT("busy-reply-threshold", busy_threshold_ms, KW_CONFIG_MUTABLE, "5000", 0, LLONG_MAX, "milliseconds", "Reject commands for a shard with BUSY once a script or function has blocked it for this many milliseconds. With any value other than the default, also reject commands without keys, such as PING and EXEC, as Redis does. 0 makes commands wait until 'request-timeout'. CONFIG also accepts the name 'lua-time-limit'", apply_limits),
    INT("drain-delay", drain_delay_s, KW_CONFIG_MUTABLE, "0", 0, KW_DRAIN_MAX_S, "seconds", "Time in seconds between SIGTERM and closing the client connections. During it, /readyz fails but clients are still served. Set it longer than your load balancer needs to mark the proxy as down. SIGINT skips it", NULL),
    INT("drain-timeout", drain_timeout_s, KW_CONFIG_MUTABLE, "5", 0, KW_DRAIN_MAX_S, "seconds", "Maximum time in seconds that a drain waits for a client to finish its WATCH or MULTI, or to reconnect after a MOVING notification. SIGINT skips it", NULL),
    TEXT("drain-redirect", KW_CONFIG_STRING, drain_redirect, KW_CONFIG_MUTABLE, "", "Address to which a drain sends the clients that support maintenance notifications, as host or host:port. Clients keep using it afterward, so use a stable address such as your load balancer's. If unset, the connections are closed instead", valid_redirect, NULL),
    TEXT("virtual-ip", KW_CONFIG_STRING, virtual_ip, 0, "", "IP address that keepalived moves between the proxies' hosts. While the proxy stops, new connections to this address wait for the next host instead of being refused. The status shows which proxy has it", valid_virtual_ip, NULL),
    INT("hot-restart-timeout", hot_restart_timeout_s, KW_CONFIG_MUTABLE, "30", 0, 3600, "seconds", "Maximum time in seconds that a hot restart waits for the new process to become ready, and then for clients to finish a transaction so that they can move. The remaining clients are drained. 0 disables hot restart, for a supervisor that cannot follow the new process", NULL),
    INT("shutdown-timeout", shutdown_timeout_s, KW_CONFIG_MUTABLE, "10", 0, 3600, "seconds", "Maximum time in seconds that a drain or shutdown waits for in-flight requests to finish and for elements popped for disconnected clients to be returned. Unfinished work is logged", apply_limits),
    INT("metrics-port", metrics.port, 0, "9379", 0, 65535, NULL, "HTTP port for the status page, /metrics, /healthz and /readyz. 0 disables it. If you do not set this directive, the port is skipped when it is already in use, and serves only local clients unless a password is set", NULL),
    TEXT("metrics-bind", KW_CONFIG_LIST, metrics.bind, 0, "", "Addresses for 'metrics-port' to listen on. If unset, the 'bind' addresses are used", NULL, NULL),
    {"metrics-tls", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, metrics.tls), "no", 0, 0, NULL, NULL, NULL, "Serve 'metrics-port' over HTTPS, using 'tls-cert-file'", NULL, NULL},
    {"metrics-tls-auth-clients", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, metrics.tls_auth_clients), "no", 0, 0, NULL, NULL, NULL, "With 'metrics-tls', require a client certificate from a trusted CA on 'metrics-port', including from browsers and health checks. 'tls-auth-clients' does not apply to that port", NULL, NULL},
    TEXT("status-password", KW_CONFIG_SECRET, metrics.status_password, KW_CONFIG_MUTABLE, "", "Password of the read-only login, which opens the status page and /metrics with any username, and cannot run commands. If it is set, the page always requires a password", NULL, NULL),
    ENUM("metrics-proxy-protocol", metrics_proxy_protocol, "off", kw_proxy_protocol_mode_names, "Whether connections from 'proxy-protocol-from' to 'metrics-port' start with a PROXY protocol header. Some load balancers also send it in health checks", NULL),
    ENUM("loglevel", daemon.loglevel, "notice", loglevel_names, "Minimum severity of the messages to log", apply_log),
    ENUM("log-format", daemon.log_format, "auto", kw_log_format_names, "Log format: 'text', 'json' (one object per line) or 'journald' (structured fields sent to the journal). 'auto' selects 'journald' when systemd captures the log, and 'text' otherwise", apply_log),
    TEXT("logfile", KW_CONFIG_STRING, daemon.logfile, 0, "", "Path of the log file, which is reopened on SIGHUP. If unset, the log goes to standard output", NULL, NULL),
    TEXT("pidfile", KW_CONFIG_STRING, daemon.pidfile, 0, "", "Path of a file to write the process ID to", NULL, NULL),
};
/* clang-format on */
const size_t kw_settings_row_count = KW_ARRAY_LEN(kw_settings_rows);

int kw_settings_check_usernames(const struct kw_settings *settings, char *why, size_t why_size) {
    const char *name = settings->client_username;
    if (!name[0] || (strcmp(name, "default") != 0 && strcmp(name, settings->cluster_username) != 0)) return 0;
    return kw_error_explain(
        KW_EINVALID, why, why_size,
        "'cluster-client-username' must differ from 'cluster-username' and from 'default', because the proxy "
        "removes that user's administrative permissions on the Redis nodes");
}

int kw_settings_check_durable(const struct kw_settings *settings, char *why, size_t why_size) {
    if (settings->durable != KW_DURABLE_IN_SYNC || settings->meta_nodes[0]) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size,
                            "'durable in-sync' requires the metadata service, which keeps the in-sync set. Set "
                            "'meta-nodes', or remove 'durable'");
}

int kw_settings_validate(const struct kw_arg *pairs, size_t count, struct kw_config_error *err) {
    struct kw_settings settings;
    struct kw_config_row *rows = kw_calloc(kw_settings_row_count, sizeof(*rows));
    memcpy(rows, kw_settings_rows, kw_settings_row_count * sizeof(*rows));
    for (size_t i = 0; i < kw_settings_row_count; i++) rows[i].apply = NULL;
    struct kw_config *scratch = kw_config_new(rows, kw_settings_row_count, &settings);
    int rc = kw_config_runtime_set_many(scratch, pairs, count, err);
    kw_config_free(scratch);
    kw_free(rows);
    return rc;
}

static int parse_output_limit(void *ctx, const struct kw_arg *argv, size_t count) {
    struct kw_limits *limits = ctx;
    for (int class = 0; count >= 4 && class < KW_OUTPUT_CLASSES; class ++) {
        if (strcasecmp(argv[0].data, client_classes[class]) != 0) continue;
        limits->output[class] = (struct kw_output_limit){
            .hard = strtoull(argv[1].data, NULL, 10),
            .soft = strtoull(argv[2].data, NULL, 10),
            .soft_s = (uint32_t)strtoul(argv[3].data, NULL, 10),
        };
    }
    return 0;
}

struct kw_limits *kw_settings_limits_new(const struct kw_settings *settings, struct kw_limits *older) {
    enum { DEFAULT_BUSY_THRESHOLD_MS = 5000 };
    uint64_t busy_ms = (uint64_t)settings->busy_threshold_ms;
    struct kw_limits *limits = kw_calloc(1, sizeof(*limits));
    *limits = (struct kw_limits){
        .request_timeout_us = (uint64_t)settings->request_timeout_ms * 1000,
        .connect_timeout_us = (uint64_t)settings->connect_timeout_ms * 1000,
        .request = {{.max_bulk_len = settings->max_bulk_len,
                     .max_multibulk = 10, /* as in Redis */
                     .max_bulk_unauth = 16384,
                     .big_min = KW_BIG_MIN,
                     .follows_dialect = true},
                    {.max_bulk_len = settings->max_bulk_len,
                     .max_multibulk = INT_MAX,
                     .max_bulk_unauth = settings->max_bulk_len,
                     .big_min = KW_BIG_MIN,
                     .follows_dialect = true}},
        .query_buffer_max = (size_t)settings->query_buffer_limit,
        .clients_memory_max = (size_t)parse_memory_limit(settings->clients_memory),
        .idle_timeout_s = (uint32_t)settings->timeout_s,
        .tcp_keepalive_s = (unsigned)settings->tcp_keepalive_s,
        .read_from = settings->read_from,
        .closes_on_outage = settings->closes_on_outage,
        .durable = kw_durability_of_index(settings->durable == 0 ? KW_DURABLE_OFF : (unsigned)settings->durable),
        .databases = (unsigned)settings->databases,
        .family_learning = settings->family_learning,
        .family_learning_deny = kw_strdup(settings->family_learning_deny),
        .command_routing = kw_strdup(settings->command_routing),
        .cross_slot_max_bytes = settings->cross_slot_max_bytes,
        .certificate_names_user = settings->tls_auth_clients_user != 0,
        .consistency = (uint8_t)settings->consistency,
        .protected_mode = settings->protected_mode,
        .coalesce_reads = settings->coalesce_reads,
        .resend_writes = settings->resend_writes,
        .acllog_max_len = (size_t)settings->acllog_max_len,
        .slowlog_slower_us = settings->slowlog_slower_us,
        .slowlog_max_len = (size_t)settings->slowlog_max_len,
        .script_kill_us = (uint64_t)settings->script_kill_ms * 1000,
        .busy_threshold_us = busy_ms && busy_ms < UINT64_MAX / 1000 ? busy_ms * 1000 : UINT64_MAX,
        .busy_rejects_keyless = busy_ms != DEFAULT_BUSY_THRESHOLD_MS,
        .password = kw_strdup(settings->requirepass),
        .password_also = kw_strdup(settings->requirepass_also),
        .cluster_username = kw_strdup(settings->cluster_username),
        .cluster_password = kw_strdup(settings->cluster_password),
        .client_username = kw_strdup(settings->client_username),
        .older = older,
    };
    if (older) {
        bool same = strcmp(limits->cluster_username, older->cluster_username) == 0 &&
                    strcmp(limits->cluster_password, older->cluster_password) == 0;
        limits->credentials_version = older->credentials_version + !same;
    }
    kw_config_syntax_each_entry(settings->output_limits, parse_output_limit, limits);
    int err = kw_proxies_parse(&limits->proxies, settings->cluster_announce_proxies);
    KW_ASSERT(err == 0); /* validated when it was set */
    return limits;
}

void kw_settings_limits_free(struct kw_limits *limits) {
    while (limits) {
        struct kw_limits *older = limits->older;
        kw_free(limits->password);
        kw_free(limits->password_also);
        kw_free(limits->cluster_username);
        kw_free(limits->cluster_password);
        kw_free(limits->client_username);
        kw_free(limits->family_learning_deny);
        kw_free(limits->command_routing);
        kw_proxies_deinit(&limits->proxies);
        kw_free(limits);
        limits = older;
    }
}

/* ---- Topics */

/* Groups the directives for the reference page. A test checks that each one is listed exactly once. */

const struct kw_config_topic kw_settings_topics[] = {
    {"Network", "bind protected-mode port unixsocket unixsocketperm tcp-keepalive timeout"},
    {"PROXY protocol", "proxy-protocol-from proxy-protocol metrics-proxy-protocol"},
    {"Redis nodes", "cluster-nodes cluster-username cluster-password cluster-client-username connect-timeout "
                    "request-timeout resend-writes on-outage topology-refresh"},
    {"Metadata service", "meta-nodes meta-secret"},
    {"Reads and durability", "consistency read-from coalesce-reads command-routing durable"},
    {"Databases and key families", "databases databases-spread family"},
    {"Cross-slot operations", "cross-slot-max-bytes family-learning family-learning-deny"},
    {"Pub/sub", "channels-spread"},
    {"Cluster-aware clients", "cluster-port tls-cluster-port cluster-announce-proxies"},
    {"Sentinel-aware clients", "sentinel-port tls-sentinel-port sentinel-master-names sentinel-peers "
                               "sentinel-announce-host sentinel-username sentinel-password sentinel-spread "
                               "sentinel-down-after"},
    {"Authentication and ACLs", "requirepass requirepass-also user aclfile acl-pubsub-default acllog-max-len"},
    {"TLS", "tls-port tls-cluster tls-replication tls-cert-file tls-key-file tls-key-file-pass tls-client-cert-file "
            "tls-client-key-file tls-ca-cert-file tls-ca-cert-dir tls-auth-clients "
            "tls-auth-clients-user tls-verify-host"},
    {"TLS protocols", "tls-protocols tls-ciphers tls-ciphersuites"},
    {"Client limits", "maxclients maxmemory-clients client-output-buffer-limit client-query-buffer-limit "
                      "proto-max-bulk-len"},
    {"Slow commands and scripts", "slowlog-log-slower-than slowlog-max-len script-kill-after busy-reply-threshold"},
    {"Metrics and status page", "metrics-port metrics-bind metrics-tls metrics-tls-auth-clients status-password"},
    {"Logging", "loglevel log-format logfile"},
    {"Drain and shutdown", "drain-delay drain-timeout drain-redirect virtual-ip shutdown-timeout hot-restart-timeout"},
    {"Process", "workers pidfile"},
    {NULL, NULL},
};
