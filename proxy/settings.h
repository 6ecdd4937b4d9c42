/*
 * The settings of keyway-proxy: one row each in settings.c, from which the
 * command line, the file, CONFIG GET/SET and the reference page follow. The
 * main thread owns them; workers read a copy of the numbers (struct kw_limits)
 * that is replaced as a whole.
 */
#ifndef KW_PROXY_SETTINGS_H
#define KW_PROXY_SETTINGS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/config/config.h"
#include "base/daemon.h"
#include "base/resp/request.h"
#include "base/status/settings.h"
#include "base/tls/settings.h"
#include "cluster/topology/proxies.h"

/* Whether the ordinary port speaks cluster. KW_EMULATION_AUTO is a word of older configurations, taken as no. */
enum { KW_EMULATION_NO, KW_EMULATION_YES, KW_EMULATION_AUTO };
enum { KW_READ_PRIMARY, KW_READ_PREFER_REPLICA, KW_READ_REPLICA, KW_READ_NEAREST };

/* The ports for clients. The number of each is made of these bits; 0 is `port`. */
enum { KW_PORT_CLUSTER = 1, KW_PORT_TLS = 2, KW_PORT_KINDS = 4 };

struct kw_settings {
    char *bind;
    long long port;
    long long cluster_port;     /* 0: none */
    long long tls_cluster_port; /* 0: none */
    struct kw_tls_settings tls;
    int tls_auth_clients_user;
    long long workers;
    long long maxclients;
    long long timeout_s;
    long long tcp_keepalive_s;
    long long tcp_backlog;
    char *meta_nodes;
    char *meta_secret;
    char *lock_prefix;
    char *cluster_nodes;
    char *cluster_username;
    char *cluster_password;
    char *client_username;
    int cluster_emulation;
    char *cluster_announce_proxies;
    long long request_timeout_ms;
    long long connect_timeout_ms;
    long long topology_refresh_ms;
    long long node_links;
    int read_from;
    long long durable;
    int cross_slot;
    long long cross_slot_max_bytes;
    long long cross_slot_max_hops;
    int mset_atomic;
    long long databases;
    char *databases_spread;
    char *families;
    char *requirepass, *requirepass_also;
    char *users, *aclfile;
    int acl_all_channels;
    long long acllog_max_len;
    char *output_limits;
    char *clients_memory;
    long long query_buffer_limit;
    long long max_bulk_len;
    long long max_inflight;
    long long slowlog_slower_us;
    long long slowlog_max_len;
    long long script_slow_ms;
    long long script_kill_ms;
    long long shutdown_timeout_s;
    struct kw_site_settings metrics;
    struct kw_daemon_settings daemon;
};

/* client-output-buffer-limit: how much a client may leave unread, by its class. */
enum kw_output_class { KW_OUTPUT_NORMAL, KW_OUTPUT_REPLICA, KW_OUTPUT_PUBSUB, KW_OUTPUT_CLASSES };
struct kw_output_limit {
    size_t hard; /* bytes; 0: none */
    size_t soft;
    uint32_t soft_s;
};

enum { KW_BIG_MIN = 64 * 1024 }; /* bytes; larger arguments of a request stay where they were read */

/* What workers read, immutable once published. */
struct kw_limits {
    uint64_t request_timeout_us;
    uint64_t connect_timeout_us;
    size_t max_inflight;
    struct kw_request_limits request[2]; /* the first before authentication, the second after it */
    size_t query_buffer_max;
    struct kw_output_limit output[KW_OUTPUT_CLASSES];
    size_t clients_memory_max; /* of all clients together, bytes; 0: none */
    uint32_t idle_timeout_s;   /* 0: none */
    unsigned tcp_keepalive_s;
    unsigned node_links;
    int read_from;
    unsigned durable; /* replicas that must have a write before its client hears of it; 0: none */
    unsigned databases;
    bool cross_slot; /* commands over several slots are served in one step */
    bool mset_atomic;
    bool certificate_names_user;
    long long cross_slot_max_bytes;
    size_t cross_slot_max_hops;
    size_t acllog_max_len;
    bool cluster_emulation;    /* the ordinary port speaks cluster, as the cluster port does */
    struct kw_proxies proxies; /* own; empty: this proxy alone */
    /* Which of `proxies` do not answer, one bit each. The main thread changes this; all else here is immutable. */
    _Atomic uint64_t absent_proxies[KW_PROXIES_WORDS];
    int64_t slowlog_slower_us; /* negative: off */
    size_t slowlog_max_len;
    uint64_t script_slow_us;        /* UINT64_MAX: off */
    uint64_t script_kill_us;        /* 0: off */
    char *password, *password_also; /* own */
    char *cluster_username;         /* own */
    char *cluster_password;         /* own */
    char *client_username;          /* own; "": none */
    unsigned credentials;           /* grows when one of these three changes */
    struct kw_limits *older;        /* own; earlier ones, which readers may still hold */
};

extern const struct kw_config_row kw_settings_rows[];
extern const size_t kw_settings_row_count;
extern const struct kw_config_topic kw_settings_topics[];

/* What a changed setting brings about, in process.c; `process` is its struct kw_process. 0, or a code and why not. */
int kw_apply_limits(void *process, char *why, size_t why_size);
int kw_apply_cluster_username(void *process, char *why, size_t why_size);
int kw_apply_requirepass(void *process, char *why, size_t why_size);
int kw_apply_maxclients(void *process, char *why, size_t why_size);
int kw_apply_log(void *process, char *why, size_t why_size);

/* Checks that creating the restricted user cannot reset an administrator. Returns 0, or KW_EINVALID with the reason. */
int kw_settings_check_usernames(const struct kw_settings *settings, char *why, size_t why_size);

/*
 * Whether kw_config_set_many would take these pairs of name and value. They are tried in a configuration of their
 * own, without effect. 0, or its code with the reason in `err`. Any thread.
 */
int kw_settings_judge(const struct kw_arg *pairs, size_t count, struct kw_config_error *err);

/* Returns a new copy of the current settings, which takes ownership of `older` (may be NULL). */
struct kw_limits *kw_limits_new(const struct kw_settings *settings, struct kw_limits *older);
void kw_limits_free(struct kw_limits *limits); /* with all older ones */

#endif
