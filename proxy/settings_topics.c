/* Groups the directives for `keyway-proxy --reference`. A test checks that each one is listed exactly once. */
#include "proxy/settings.h"

const struct kw_config_topic kw_settings_topics[] = {
    {"Network", "bind port unixsocket unixsocketperm tcp-backlog tcp-keepalive timeout"},
    {"PROXY protocol", "proxy-protocol-from proxy-protocol metrics-proxy-protocol"},
    {"Redis nodes", "cluster-nodes cluster-username cluster-password cluster-client-username connect-timeout "
                    "request-timeout topology-refresh node-links"},
    {"Metadata service and locks", "meta-nodes meta-secret lock-prefix"},
    {"Reads and durability", "read-from coalesce-reads durable"},
    {"Databases and key families", "databases databases-spread family"},
    {"Cross-slot operations",
     "cross-slot cross-slot-max-bytes cross-slot-max-hops mset-atomic family-learning family-learning-deny"},
    {"Pub/sub", "channels-spread"},
    {"Cluster-aware clients", "cluster-port tls-cluster-port cluster-announce-proxies cluster-emulation"},
    {"Sentinel-aware clients", "sentinel-port tls-sentinel-port sentinel-master-names sentinel-peers "
                               "sentinel-announce-host sentinel-username sentinel-password sentinel-spread "
                               "sentinel-down-after"},
    {"Authentication and ACLs", "requirepass requirepass-also user aclfile acl-pubsub-default acllog-max-len"},
    {"TLS", "tls-port tls-cluster tls-replication tls-cert-file tls-key-file tls-key-file-pass tls-client-cert-file "
            "tls-client-key-file tls-client-key-file-pass tls-ca-cert-file tls-ca-cert-dir tls-auth-clients "
            "tls-auth-clients-user tls-verify-host"},
    {"TLS protocols and sessions",
     "tls-protocols tls-ciphers tls-ciphersuites tls-prefer-server-ciphers tls-dh-params-file tls-session-caching "
     "tls-session-cache-size tls-session-cache-timeout tls-handshake-timeout"},
    {"Client limits", "maxclients maxmemory-clients client-output-buffer-limit client-query-buffer-limit "
                      "proto-max-bulk-len client-max-inflight tracking-max-memory"},
    {"Slow commands and scripts",
     "slowlog-log-slower-than slowlog-max-len script-slow-ms script-kill-after busy-reply-threshold"},
    {"Metrics and status page", "metrics-port metrics-bind metrics-tls"},
    {"Logging", "loglevel log-format log-rate-limit logfile"},
    {"Drain and shutdown", "drain-delay drain-timeout drain-redirect shutdown-timeout hot-restart-timeout"},
    {"Process", "workers pidfile"},
    {NULL, NULL},
};
