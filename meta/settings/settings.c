/* The table of settings, and the validation that involves more than one setting. */
#include "meta/settings/settings.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/error.h"
#include "base/log.h"
#include "base/net/address.h"
#include "base/net/bind.h"
#include "base/safety_times.h"
#include "base/secret.h"
#include "cluster/discovery/discovery.h"

enum { SECRET_MIN = 8, PORT_MAX = 65535 };

static const char *const loglevel_names[] = {"debug", "verbose", "notice", "warning", NULL};

static int valid_name(const char *value, char *why, size_t why_size) {
    struct kw_arg name = kw_arg_of(value);
    if (name.len >= 1 && name.len <= 64 && kw_arg_is_visible(&name)) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "must be 1 to 64 printable characters without spaces");
}

static int valid_max_loss(const char *value, char *why, size_t why_size) {
    if (strcmp(value, "0") != 0 && strcmp(value, "1") != 0) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size,
                            "must be at least 2, or -1. The default of 2 loses no durable write");
}

static int valid_secret(const char *value, char *why, size_t why_size) {
    if (!value[0] || strlen(value) >= SECRET_MIN) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "must be at least %d characters long", SECRET_MIN);
}

static int valid_zones(const char *value, char *why, size_t why_size) {
    if (kw_placement_zones_valid(value)) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "must be a list of ZONE=PATTERN, such as a=10.0.1.*");
}

#define S struct kw_meta_settings
#define INT(name, field, flags, value, min, max, unit, help)                                                           \
    { name, KW_CONFIG_INT, flags, KW_CONFIG_NUMBER_AT(S, field), value, min, max, NULL, NULL, unit, help, NULL, NULL }
#define TEXT(name, type, field, flags, value, help, validate, apply)                                                   \
    { name, type, flags, KW_CONFIG_TEXT_AT(S, field), value, 0, 0, NULL, NULL, NULL, help, validate, apply }

/* clang-format off */
const struct kw_config_row kw_meta_settings_rows[] = {
    INT("id", id, 0, "1", 1, LLONG_MAX, NULL, "Unique ID of this metadata node. A node with a new or wiped data directory needs a new ID"),
    TEXT("bind", KW_CONFIG_LIST, bind, 0, "127.0.0.1", "Addresses to listen on. Use * for all IPv4 addresses and ::* for all IPv6 addresses. Prefix an address with - to skip it if it is unavailable", NULL, NULL),
    INT("port", port, 0, "7380", 0, PORT_MAX, NULL, "TCP port for proxies and other clients. 0 disables it, which requires tls-port"),
    INT("raft-port", raft_port, 0, "0", 0, PORT_MAX, NULL, "TCP port for traffic between metadata nodes. 0 uses the client port plus 10000"),
    TEXT("announce", KW_CONFIG_STRING, announce, 0, "", "Hostname or IP address that others use to reach this node. If unset, the node uses its entry in peers, or else the first bind address", NULL, NULL),
    TEXT("peers", KW_CONFIG_LIST, peers, 0, "", "Initial members of the service, including this node, each as id=host:port[:raftport]. Used only when the data directory is empty", NULL, NULL),
    {"join", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, join), "no", 0, 0, NULL, NULL, NULL, "Join an existing service instead of creating one. The node waits until you add it with keyway-cli meta add", NULL, NULL},
    TEXT("dir", KW_CONFIG_STRING, dir, 0, ".", "Data directory for the Raft log, the snapshots and the node's identity", NULL, NULL),
    TEXT("cluster-name", KW_CONFIG_STRING, cluster_name, 0, "keyway", "Name of the metadata service. Metadata nodes with a different name are rejected", valid_name, NULL),
    TEXT("meta-secret", KW_CONFIG_SECRET, secret, 0, "", "Shared secret that authenticates clients and other metadata nodes, at least 8 characters long. Required unless all bind addresses are loopback addresses", valid_secret, NULL),
    TEXT("meta-secret-also", KW_CONFIG_SECRET, alternate_secret, 0, "", "Additional secret to accept while you rotate the secret one node at a time", valid_secret, NULL),
    INT("election-timeout", election_timeout_ms, 0, "300", KW_RAFT_ELECTION_MIN_MS, 60000, "milliseconds", "Time without a heartbeat from the leader before a new election starts. The leader sends one every 50 ms"),
    INT("disk-timeout", disk_timeout_ms, 0, "5000", 100, 600000, "milliseconds", "Exit if a write to the Raft log takes longer than this. A leader with a stalled disk stops sending heartbeats earlier, after election-timeout, so that another node takes over"),
    INT("snapshot-entries", snapshot_entries, 0, "8192", 16, 10000000, "entries", "Maximum number of Raft log entries between snapshots. A snapshot is also taken once the new entries exceed both 32 MB and the size of the last snapshot"),
    {"maxclients", KW_CONFIG_INT, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, maxclients), "10000", 1, 1000000, NULL, NULL, "connections", "Maximum number of client connections. Additional connections are rejected with an error. Lowered at startup if the file descriptor limit is too low", NULL, kw_meta_server_apply_maxclients},
    TEXT("cluster-nodes", KW_CONFIG_LIST, cluster_nodes, 0, "", "DNS names of the Redis nodes, as host:port, for nodes that can return at a new IP address. A name can have many addresses, like a headless service in Kubernetes. While a node is missing, the leader looks for it at these addresses, and then tells the other nodes where it is", kw_discovery_seeds_check, NULL),
    TEXT("cluster-username", KW_CONFIG_STRING, cluster_username, KW_CONFIG_MUTABLE, "", "ACL user for connections to the Redis nodes. If unset, the default user is used", NULL, kw_meta_server_apply_auth),
    TEXT("cluster-password", KW_CONFIG_SECRET, cluster_password, KW_CONFIG_MUTABLE, "", "Password for connections to the Redis nodes", NULL, kw_meta_server_apply_auth),
    {"down-after", KW_CONFIG_INT, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, down_after_ms), "1000", 200, 600000, NULL, NULL, "milliseconds", "Time without a response from a Redis node or its host before the node is considered down. A crashed process is detected immediately", NULL, NULL},
    INT("busy-timeout", busy_timeout_ms, KW_CONFIG_MUTABLE, "15000", 0, 3600000, "milliseconds", "Time without a response before a Redis node is considered down although its host still acknowledges TCP segments, as during a slow command. Set 'request-timeout' on the proxies at least 3 seconds higher. 0 uses 'down-after'"),
    INT("failback-interval", failback.interval_s, KW_CONFIG_MUTABLE, "60", 0, 604800, "seconds", "Time for which the cluster must be healthy and idle before each planned failover that spreads the primaries over hosts and zones. After a failover that an operator requested, or one that was aborted, failback waits for 60 intervals, or at most an hour. 0 disables automatic failback"),
    TEXT("zones", KW_CONFIG_LIST, failback.zones, KW_CONFIG_MUTABLE, "", "Zones of the Redis nodes for automatic failback, each as zone=pattern. A pattern is a glob that matches the IP addresses of nodes, as in a=10.0.1.* b=10.0.2.*. If unset, primaries are spread only over hosts", valid_zones, NULL),
    {"move-max-block-ms", KW_CONFIG_INT, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, migration.max_block_ms), "20", 1, 60000, NULL, NULL, "milliseconds", "Maximum time that a slot migration may block a Redis node. A key that would take longer is copied in parts", NULL, NULL},
    {"move-share", KW_CONFIG_INT, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, migration.share_percent), "80", 1, 100, NULL, NULL, "percent", "Maximum share of a Redis node's time that a slot migration may use. Capped at 40% while clients are short of connections", NULL, NULL},
    {"move-max-p99-ms", KW_CONFIG_INT, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, migration.max_p99_ms), "3", 0, 60000, NULL, NULL, "milliseconds", "Throttle a slot migration, to no less than a quarter of its speed, while a proxy's p99 latency exceeds both this value and twice its earlier level. 0 disables all throttling based on client traffic", NULL, NULL},
    {"failover-max-loss", KW_CONFIG_INT, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, failover_max_loss_s), "2", -1, 31536000, NULL, NULL, "seconds", "Maximum seconds of writes that an automatic failover may lose, at least 2. At 2, it loses only writes with 'durable off'. A higher value lets Keyway promote a replica that has left the in-sync set, which can lose any write and tear cross-slot transactions. -1 removes the limit, which suits a cache. Once a proxy has used 'durable in-sync', the limit is 2 whatever this is. Use the same value on all metadata nodes", valid_max_loss, NULL},
    {"keep-lost", KW_CONFIG_BOOL, KW_CONFIG_MUTABLE, KW_CONFIG_BOOL_AT(S, keep_lost), "no", 0, 0, NULL, NULL, NULL, "Preserve a former primary's old data on its disk if it rejoins with writes that the new primary never received. Also set 'repl-diskless-sync-delay' to 5 on the Redis nodes, so that a resynchronization does not come first", NULL, NULL},
#include "base/tls/settings_table.inc"
    INT("metrics-port", metrics.port, 0, "9380", 0, PORT_MAX, NULL, "HTTP port for the status page, /metrics, /healthz and /readyz. 0 disables it. If the default port is in use, the node starts without it"),
    TEXT("metrics-bind", KW_CONFIG_LIST, metrics.bind, 0, "", "Addresses that metrics-port listens on. If unset, the bind addresses are used", NULL, NULL),
    {"metrics-tls", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, metrics.tls), "no", 0, 0, NULL, NULL, NULL, "Serve metrics-port over HTTPS, using tls-cert-file", NULL, NULL},
    {"metrics-tls-auth-clients", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, metrics.tls_auth_clients), "no", 0, 0, NULL, NULL, NULL, "With 'metrics-tls', require a client certificate from a trusted CA on 'metrics-port', including from browsers and health checks. 'tls-auth-clients' does not apply to that port", NULL, NULL},
    TEXT("status-password", KW_CONFIG_SECRET, metrics.status_password, KW_CONFIG_MUTABLE, "", "Password of the read-only login, which opens the status page and /metrics with any username, and cannot run commands. If it is set, the page always requires a password", NULL, NULL),
    TEXT("metrics-password", KW_CONFIG_SECRET, metrics_password, KW_CONFIG_MUTABLE, "", "Password that grants access to /metrics only, so that Prometheus does not need the secret", NULL, NULL),
    {"loglevel", KW_CONFIG_ENUM, KW_CONFIG_MUTABLE, KW_CONFIG_ENUM_AT(S, daemon.loglevel), "notice", 0, 0, loglevel_names, NULL, NULL, "Minimum severity of the messages to log", NULL, kw_meta_server_apply_log},
    {"log-format", KW_CONFIG_ENUM, KW_CONFIG_MUTABLE, KW_CONFIG_ENUM_AT(S, daemon.log_format), "auto", 0, 0, kw_log_format_names, NULL, NULL, "Log format: text, json (one object per line) or journald (structured fields). auto selects journald if systemd captures the log, and text otherwise", NULL, kw_meta_server_apply_log},
    TEXT("logfile", KW_CONFIG_STRING, daemon.logfile, 0, "", "Path of the log file, which is reopened on SIGHUP. If unset, the node logs to standard output", NULL, NULL),
    TEXT("pidfile", KW_CONFIG_STRING, daemon.pidfile, 0, "", "Path of a file to write the process ID to", NULL, NULL),
};
/* clang-format on */
const size_t kw_meta_settings_row_count = KW_ARRAY_LEN(kw_meta_settings_rows);

static bool is_loopback(const char *host, size_t len) {
    char text[64];
    snprintf(text, sizeof(text), "%.*s", (int)len, host);
    return kw_address_is_loopback_host(text) || strcmp(text, "localhost") == 0;
}

/* Without a secret, any client can write, so only loopback addresses are allowed. */
static int check_secret(const struct kw_meta_settings *settings, char *why, size_t why_size) {
    const char *cursor = settings->bind;
    struct kw_bind_host at;
    while (!settings->secret[0] && kw_bind_next(&cursor, &at)) {
        if (is_loopback(at.host, at.len)) continue;
        return kw_error_explain(
            KW_EINVALID, why, why_size,
            "'meta-secret' is not set, but 'bind' includes the non-loopback address %.*s. Set the same secret of at "
            "least %d characters on all metadata nodes and proxies, or bind only to loopback addresses.",
            (int)at.len, at.host, SECRET_MIN);
    }
    return 0;
}

static const struct kw_raft_peer *find_self(const struct kw_meta_identity *out, uint64_t id) {
    for (unsigned i = 0; i < out->peer_count; i++) {
        if (out->peers[i].id == id) return &out->peers[i];
    }
    return NULL;
}

static int check_peers(const struct kw_meta_settings *settings, struct kw_meta_identity *out, char *why,
                       size_t why_size) {
    char reason[256] = "";
    if (!settings->peers[0]) {
        if (settings->join) return 0;
        return kw_error_explain(
            KW_EINVALID, why, why_size,
            "'peers' is not set. List all initial members, including this node (peers %lld=HOST:%lld ...), or set "
            "'join yes' to add this node to a running service.",
            settings->id, settings->port);
    }
    int count = kw_raft_address_parse_peers(out->peers, settings->peers, reason, sizeof(reason));
    if (count < 0) {
        snprintf(why, why_size, "Invalid 'peers' value '%.200s': %s.", settings->peers, reason);
        kw_secret_mask_urls(why);
        return KW_EINVALID;
    }
    out->peer_count = (unsigned)count;
    if (find_self(out, (uint64_t)settings->id) || settings->join) return 0;
    return kw_error_explain(
        KW_EINVALID, why, why_size,
        "'peers' does not include this node (ID %lld). Use the same complete list on all initial members.",
        settings->id);
}

static int check_ports(const struct kw_meta_settings *settings, char *why, size_t why_size) {
    if (settings->port != settings->tls.port) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "'port' and 'tls-port' are both %lld. %s", settings->port,
                            settings->port ? "Use different ports, or set 'port 0'." : "Set at least one of them.");
}

/* Returns the client port to advertise. With two ports, the entry in `peers` decides, or else tls-replication. */
static long long announced_port(const struct kw_meta_settings *settings, const struct kw_raft_peer *self) {
    if (!settings->port) return settings->tls.port;
    bool tls = self ? self->address.port == settings->tls.port : settings->tls.replication;
    return tls && settings->tls.port ? settings->tls.port : settings->port;
}

/* Derives the advertised address from `announce`, the entry in `peers`, or the first `bind` address, in that order. */
static int derive_address(const struct kw_meta_settings *settings, struct kw_meta_identity *out, char *why,
                          size_t why_size) {
    const struct kw_raft_peer *self = find_self(out, (uint64_t)settings->id);
    long long port = announced_port(settings, self);
    long long raft_port = settings->raft_port ? settings->raft_port : port + KW_RAFT_PORT_OFFSET;
    if (raft_port > PORT_MAX) {
        return kw_error_explain(
            KW_EINVALID, why, why_size,
            "The default Raft port (the client port plus %d) would be %lld, which is out of range. Set 'raft-port'.",
            KW_RAFT_PORT_OFFSET, raft_port);
    }
    if (self && !settings->announce[0]) {
        if (self->address.port != (unsigned)port ||
            (settings->raft_port && self->address.raft_port != (unsigned)settings->raft_port))
            return kw_error_explain(
                KW_EINVALID, why, why_size,
                "'peers' lists ports %u and %u for this node, but 'port' and 'raft-port' are %lld and %lld. Make "
                "them match, or set 'announce'.",
                (unsigned)self->address.port, (unsigned)self->address.raft_port, port, raft_port);
        out->address = self->address;
        return 0;
    }
    const char *cursor = settings->bind;
    struct kw_bind_host at = {settings->announce, strlen(settings->announce), false};
    if (!settings->announce[0] && !kw_bind_next(&cursor, &at))
        return kw_error_explain(KW_EINVALID, why, why_size, "'bind' is empty. Set at least one address.");
    if (kw_bind_is_wildcard(at.host, at.len) || at.len > KW_RAFT_HOST_MAX) {
        return kw_error_explain(
            KW_EINVALID, why, why_size,
            "Other nodes cannot connect to %.*s, the first 'bind' address. Set 'announce' to this node's address.",
            (int)(at.len > 80 ? 80 : at.len), at.host);
    }
    memcpy(out->address.host, at.host, at.len);
    out->address.host[at.len] = '\0';
    out->address.port = (unsigned)port;
    out->address.raft_port = (unsigned)raft_port;
    return 0;
}

int kw_meta_settings_check(const struct kw_meta_settings *settings, struct kw_meta_identity *out, char *why,
                           size_t why_size) {
    *out = (struct kw_meta_identity){0};
    int err = check_secret(settings, why, why_size);
    if (!err) err = check_ports(settings, why, why_size);
    if (!err) err = check_peers(settings, out, why, why_size);
    if (!err) err = derive_address(settings, out, why, why_size);
    return err;
}

/* Groups the directives for the reference page. A test checks that each one is listed exactly once. */
const struct kw_config_topic kw_meta_settings_topics[] = {
    {"Identity and membership", "id cluster-name peers join"},
    {"Network", "bind port raft-port announce maxclients"},
    {"Authentication", "meta-secret meta-secret-also"},
    {"Raft and storage", "dir election-timeout disk-timeout snapshot-entries"},
    {"Redis nodes", "cluster-nodes cluster-username cluster-password"},
    {"Failover", "down-after busy-timeout failover-max-loss keep-lost failback-interval zones"},
    {"Slot migration", "move-max-block-ms move-share move-max-p99-ms"},
    {"TLS", "tls-port tls-cluster tls-replication tls-cert-file tls-key-file tls-key-file-pass tls-client-cert-file "
            "tls-client-key-file tls-ca-cert-file tls-ca-cert-dir tls-auth-clients tls-verify-host"},
    {"TLS protocols", "tls-protocols tls-ciphers tls-ciphersuites"},
    {"Metrics and status page",
     "metrics-port metrics-bind metrics-tls metrics-tls-auth-clients metrics-password status-password"},
    {"Logging", "loglevel log-format logfile"},
    {"Process", "pidfile"},
    {NULL, NULL},
};
