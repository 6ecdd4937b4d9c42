/* Groups the directives for `keyway-meta --reference`. A test checks that each one is listed exactly once. */
#include "raft/settings.h"

const struct kw_config_topic kw_meta_settings_topics[] = {
    {"Identity and membership", "id cluster-name peers join"},
    {"Network", "bind port raft-port announce maxclients"},
    {"Authentication", "secret secret-also"},
    {"Raft and storage", "dir heartbeat election-timeout disk-timeout snapshot-entries"},
    {"Quotas", "lock-quota lock-prefix-quota lock-prefix-user-quota"},
    {"Redis nodes", "cluster-nodes cluster-username cluster-password"},
    {"Failover", "failover down-after primary-lease unclean-failover keep-lost failback-interval failback-hold zones"},
    {"Slot migration", "move-max-block-ms move-share move-max-p99-ms move-max-sources move-together-for"},
    {"TLS",
     "tls-port tls-cluster tls-replication tls-cert-file tls-key-file tls-key-file-pass tls-client-cert-file "
     "tls-client-key-file tls-client-key-file-pass tls-ca-cert-file tls-ca-cert-dir tls-auth-clients tls-verify-host"},
    {"TLS protocols and sessions",
     "tls-protocols tls-ciphers tls-ciphersuites tls-prefer-server-ciphers tls-dh-params-file tls-session-caching "
     "tls-session-cache-size tls-session-cache-timeout tls-handshake-timeout"},
    {"Metrics and status page", "metrics-port metrics-bind metrics-tls metrics-password"},
    {"Logging", "loglevel log-format log-rate-limit logfile"},
    {"Process", "pidfile"},
    {NULL, NULL},
};
