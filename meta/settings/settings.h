/*
 * The settings of keyway-meta. One table in settings.c drives the command line, the configuration file, CONFIG GET and
 * SET, and the reference page. The process has one thread, so it reads the settings without locking.
 */
#pragma once

#include "base/config/config.h"
#include "base/daemon/daemon.h"
#include "base/status/settings.h"
#include "base/tls/settings.h"
#include "cluster/failover/placement.h"
#include "cluster/migration/pace.h"
#include "raft/address.h"

/* The storage quota of locks and sessions, in bytes. A backup must still fit (meta/commands/backup.c). */
enum { KW_LOCK_QUOTA = 200 * 1024 * 1024 };

struct kw_meta_settings {
    long long id;
    char *bind;
    long long port;
    long long raft_port;
    struct kw_tls_settings tls;
    char *announce;
    char *peers;
    bool join;
    char *dir;
    char *cluster_name;
    char *secret;
    char *alternate_secret;
    long long election_timeout_ms;
    long long disk_timeout_ms;
    long long snapshot_entries;
    long long maxclients;
    bool keep_lost;
    long long down_after_ms, busy_timeout_ms, failover_max_loss_s;
    struct kw_failback_settings failback;
    struct kw_pace_limits migration;
    char *cluster_nodes;
    char *cluster_username;
    char *cluster_password;
    struct kw_site_settings metrics;
    char *metrics_password;
    struct kw_daemon_settings daemon;
};

/* Applies a changed setting to `server`, a struct kw_meta_server. Returns 0, or an error code and sets `why`. */
typedef int kw_meta_settings_hook(void *server, char *why, size_t why_size);
/* The program provides the hooks that the rows refer to. */
kw_meta_settings_hook kw_meta_server_apply_log, kw_meta_server_apply_auth, kw_meta_server_apply_maxclients;

extern const struct kw_config_row kw_meta_settings_rows[];
extern const size_t kw_meta_settings_row_count;
extern const struct kw_config_topic kw_meta_settings_topics[];

/* The node's address and peers, derived from several settings. */
struct kw_meta_identity {
    struct kw_raft_address address; /* advertised to other nodes */
    struct kw_raft_peer peers[KW_RAFT_PEERS_MAX];
    unsigned peer_count;
};

/* Validates the settings and derives the identity. Returns 0, or KW_EINVALID with the cause and fix in `why`. */
int kw_meta_settings_check(const struct kw_meta_settings *settings, struct kw_meta_identity *out, char *why,
                           size_t why_size);
