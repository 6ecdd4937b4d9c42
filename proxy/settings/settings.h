/*
 * The settings of keyway-proxy. Each is one row in settings.c, which drives the command line, the file, CONFIG GET/SET
 * and the reference page. The main thread owns them. Workers read a snapshot (struct kw_limits) that is replaced
 * atomically.
 */
#pragma once

#include "base/config/config.h"
#include "base/daemon/daemon.h"
#include "base/resp/request_parser.h"
#include "base/status/settings.h"
#include "base/tls/settings.h"
#include "cluster/durability.h"
#include "cluster/proxies/proxies.h"

enum { KW_READ_PRIMARY, KW_READ_PREFER_REPLICA, KW_READ_REPLICA, KW_READ_NEAREST };

enum kw_channels_spread {
    KW_CHANNELS_SPREAD_NO,
    KW_CHANNELS_SPREAD_ONE,
    KW_CHANNELS_SPREAD_YES,
    KW_CHANNELS_SPREAD_ALL
};
extern const char *const kw_settings_spread_names[]; /* by enum kw_channels_spread; ends with NULL */

/* Bits that identify a client port. 0 is `port`. KW_PORT_CLUSTER and KW_PORT_SENTINEL are never combined. */
enum { KW_PORT_CLUSTER = 1, KW_PORT_TLS = 2, KW_PORT_SENTINEL = 4, KW_PORT_KINDS = 8 };
enum { KW_PORT_UNIX = 64 }; /* `unixsocket`; not combined with the other bits */

enum { KW_DRAIN_MAX_S = 3600 };

/* Client libraries split the endpoint of MOVING at the first colon, so it cannot be an IPv6 address. */
#define KW_REDIRECT_SYNTAX "a host name or an IPv4 address, optionally followed by :port"

/* See proxy/sentinel/sentinel.h. */
enum kw_sentinel_spread { KW_SPREAD_CONNECTION, KW_SPREAD_ADDRESS };

struct kw_sentinel_settings {
    long long port, tls_port; /* 0: none */
    char *master_names;
    char *peers;         /* "": use the registry of the metadata service */
    char *announce_host; /* "": none */
    char *username, *password;
    long long down_after_ms;
    int spread; /* enum kw_sentinel_spread */
};

struct kw_settings {
    char *bind;
    long long port;
    long long cluster_port;     /* 0: none */
    long long tls_cluster_port; /* 0: none */
    char *unix_socket;          /* "": none */
    long long unix_socket_mode;
    char *proxy_protocol_from;
    int proxy_protocol, metrics_proxy_protocol; /* enum kw_proxy_protocol_mode */
    struct kw_sentinel_settings sentinel;
    struct kw_tls_settings tls;
    int tls_auth_clients_user;
    long long workers;
    long long maxclients;
    long long timeout_s;
    long long tcp_keepalive_s;
    char *meta_nodes;
    char *meta_secret;
    char *cluster_nodes;
    char *cluster_username;
    char *cluster_password;
    char *client_username;
    char *cluster_announce_proxies;
    long long request_timeout_ms;
    long long connect_timeout_ms;
    long long topology_refresh_ms;
    int read_from;
    int closes_on_outage;
    int coalesce_reads;
    int resend_writes;
    int durable; /* an index into kw_durability_names */
    long long cross_slot_max_bytes;
    int family_learning; /* enum kw_learning */
    char *family_learning_deny;
    char *command_routing;
    int consistency; /* enum kw_consistency */
    long long databases;
    char *databases_spread;
    int channels_spread; /* enum kw_channels_spread */
    char *families;
    char *requirepass, *requirepass_also;
    int protected_mode;
    char *users, *aclfile;
    int acl_all_channels;
    long long acllog_max_len;
    char *output_limits;
    char *clients_memory;
    long long query_buffer_limit;
    long long max_bulk_len;
    long long slowlog_slower_us;
    long long slowlog_max_len;
    long long script_kill_ms;
    long long busy_threshold_ms;
    long long shutdown_timeout_s;
    long long hot_restart_timeout_s;
    long long drain_delay_s;
    long long drain_timeout_s;
    char *drain_redirect;
    char *virtual_ip;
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

enum { KW_BIG_MIN = 64 * 1024 }; /* bytes; larger arguments are kept by reference */

/* The snapshot of settings that workers read. Immutable once published. */
struct kw_limits {
    uint64_t request_timeout_us;
    uint64_t connect_timeout_us;
    struct kw_request_limits request[2]; /* before and after authentication */
    size_t query_buffer_max;
    struct kw_output_limit output[KW_OUTPUT_CLASSES];
    size_t clients_memory_max; /* total for all clients, in bytes; 0: none */
    uint32_t idle_timeout_s;   /* 0: none */
    unsigned tcp_keepalive_s;
    int read_from;
    bool closes_on_outage;
    struct kw_durability durable;
    unsigned databases;
    uint8_t consistency; /* enum kw_consistency */
    bool protected_mode;
    bool coalesce_reads;
    bool resend_writes;
    bool certificate_names_user;
    long long cross_slot_max_bytes;
    int family_learning;        /* enum kw_learning */
    char *family_learning_deny; /* owned */
    char *command_routing;      /* owned */
    size_t acllog_max_len;
    struct kw_proxies proxies; /* owned; empty: only this proxy */
    /* A bitmap of the unreachable `proxies`. This is the only mutable field, and the main thread writes it. */
    _Atomic uint64_t absent_proxies[KW_PROXIES_WORDS];
    int64_t slowlog_slower_us; /* negative: off */
    size_t slowlog_max_len;
    uint64_t script_kill_us;        /* 0: off */
    uint64_t busy_threshold_us;     /* UINT64_MAX: off */
    bool busy_rejects_keyless;      /* the threshold differs from its default */
    char *password, *password_also; /* owned */
    char *cluster_username;         /* owned */
    char *cluster_password;         /* owned */
    char *client_username;          /* owned; "": none */
    unsigned credentials_version;   /* incremented when the node username or password changes */
    struct kw_limits *older;        /* owned; earlier snapshots, which readers may still hold */
};

extern const struct kw_config_row kw_settings_rows[];
extern const size_t kw_settings_row_count;
extern const struct kw_config_topic kw_settings_topics[];

/*
 * Callbacks that apply a changed setting. The table is in proxy/process.c, and `process` is its state. Each returns 0,
 * or an error with the reason.
 */
struct kw_settings_hooks {
    int (*apply_limits)(void *process, char *why, size_t why_size);
    int (*apply_durable)(void *process, char *why, size_t why_size);
    int (*apply_cluster_username)(void *process, char *why, size_t why_size);
    int (*apply_requirepass)(void *process, char *why, size_t why_size);
    int (*apply_channels_spread)(void *process, char *why, size_t why_size);
    int (*apply_maxclients)(void *process, char *why, size_t why_size);
    int (*apply_log)(void *process, char *why, size_t why_size);
};
extern const struct kw_settings_hooks kw_settings_hooks;

/* Parses a value of drain-redirect. The port is 0 if there is none. Returns false if it is empty or invalid. */
bool kw_settings_parse_redirect(struct kw_arg text, struct kw_seed *out);

/* Checks that 'durable' can work with the other settings. Returns 0, or KW_EINVALID with the reason. */
int kw_settings_check_durable(const struct kw_settings *settings, char *why, size_t why_size);

/* Checks that creating the restricted user cannot reset an administrator. Returns 0, or KW_EINVALID with the reason. */
int kw_settings_check_usernames(const struct kw_settings *settings, char *why, size_t why_size);

/*
 * Validates name/value pairs against a scratch configuration, without applying them. Returns 0, or the error of
 * kw_config_runtime_set_many() with the reason in `err`. Thread-safe.
 */
int kw_settings_validate(const struct kw_arg *pairs, size_t count, struct kw_config_error *err);

/* Returns a new copy of the current settings, which takes ownership of `older` (may be NULL). */
struct kw_limits *kw_settings_limits_new(const struct kw_settings *settings, struct kw_limits *older);
void kw_settings_limits_free(struct kw_limits *limits); /* also frees the older snapshots */

enum kw_command_routing { KW_ROUTING_UNSET, KW_ROUTING_ANY_SHARD, KW_ROUTING_ALL_SHARDS };

/* Returns what 'command-routing' specifies for the command with this full name. Thread-safe. */
enum kw_command_routing kw_settings_command_routing(const struct kw_limits *limits, const char *name);
