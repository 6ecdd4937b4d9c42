/* State that the files of the Sentinel port share. Main thread only. */
#pragma once

#include <netinet/in.h>
#include <sys/queue.h>

#include "base/arg.h"
#include "base/args.h"
#include "base/config/config.h"
#include "base/net/stream.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "base/table.h"
#include "cluster/proxies/proxies.h"
#include "cluster/proxies/proxy_check.h"
#include "cluster/proxies/proxy_watch.h"
#include "proxy/sentinel/sentinel.h"

enum { KW_SENTINEL_READ_SIZE = 4096, KW_SENTINEL_TURN_COUNTERS = 4096 };
enum kw_sentinel_topic { KW_SENTINEL_CHANNEL, KW_SENTINEL_PATTERN, KW_SENTINEL_TOPIC_KINDS };

struct kw_sentinel_proxy {
    char id[KW_PROXY_ID_LEN + 1];    /* `stable_id` in core/server.h */
    char host[KW_SEED_HOST_MAX + 1]; /* for this proxy, "" stands for the address that the client connected to */
    unsigned ports[2];               /* for commands: plaintext, then TLS; 0: none */
    unsigned sentinel_ports[2];      /* likewise */
    uint64_t closing_ms;             /* kw_drain_closing_ms(), on this process's clock */
    bool self;
    bool reachable;
    bool ready;     /* reachable, and passes /readyz */
    bool finishing; /* it is draining, and may still be running its clients' commands */
    bool closing;   /* it is finishing, and is closing their connections or is about to */
};

struct kw_sentinel_client {
    struct kw_stream stream;
    struct kw_sentinel *sentinel;
    struct kw_sentinel_placement *placement; /* shared with the other connections from its IP address */
    LIST_ENTRY(kw_sentinel_client) entry, placement_entry;
    uint64_t id;
    char local_host[INET6_ADDRSTRLEN]; /* the address that it connected to */
    char *name;                        /* owned; may be NULL */
    int resp;
    bool tls, authenticated, quitting;
    uint64_t throttled_until_ms; /* monotonic; after a failed login, the next one waits until then */
    struct kw_str in, out;
    struct kw_request_parser parse;
    struct kw_args topics[KW_SENTINEL_TOPIC_KINDS]; /* its subscriptions */

    /* Its assignment; see placement.c. */
    struct kw_sentinel_proxy *own; /* owned; NULL if it uses the placement's proxy, or has not queried */
    unsigned turn;                 /* which of the ready proxies `own` is chosen from */
    bool queried;                  /* it has been told a proxy */
    bool shares;                   /* it compares answers, so it must use the placement's proxy */
    bool listed_peers;             /* it has sent SENTINEL SENTINELS */
    unsigned conflicts;            /* times that it has contradicted another connection since `conflicts_ms` */
    uint64_t conflicts_ms;         /* monotonic */
};

/* The proxy that the clients at one IP address share. It exists while that address has a connection. */
struct kw_sentinel_placement {
    struct kw_table_node node;
    char ip[INET6_ADDRSTRLEN];
    LIST_HEAD(, kw_sentinel_client) clients;
    struct kw_sentinel_proxy proxy; /* `id` is "" until the first assignment; not `ready` if no proxy is */
    unsigned pool_port;             /* with `pool_host`, the last answer to SENTINEL MASTERS; 0: none */
    uint32_t pool_host;             /* a hash */
    bool pooled;                    /* a connection pool at this address has been alternating between answers */
    bool moves_late;                /* for the go-redis clients at this address, which have their own placement */
};

struct kw_sentinel {
    struct kw_server *server;             /* borrowed */
    const struct kw_settings *settings;   /* borrowed */
    const struct kw_admin_status *status; /* borrowed */
    struct kw_sentinel_proxy *proxies;    /* owned; this proxy comes first */
    size_t proxy_count;
    struct kw_table placements; /* owned; by IP address */
    LIST_HEAD(, kw_sentinel_client) clients;
    size_t client_count;
    uint64_t last_client_id;
    uint16_t turns[KW_SENTINEL_TURN_COUNTERS]; /* by hash of the IP address, so that they outlive the connections */
    uint64_t started_ms;                       /* monotonic; 0 until kw_sentinel_start() */
    bool settled;                              /* the peers are known, or the wait for them has timed out */
    bool has_waiters;                          /* a request waits for news about the peers, or is throttled */
    bool closed, timer_closed;
    uv_timer_t timer;
    char read_buffer[KW_SENTINEL_READ_SIZE];

    /* peers.c */
    struct kw_proxy_check check;
    struct kw_sentinel_proxy self; /* `host` is how the list names this proxy, or "" */
    char *configured;              /* owned; the value of sentinel-peers that was applied last */
    uint64_t registry_due_ms;
    bool reading_registry, has_list;
};

/* An address as one client must be told it. `host` is borrowed from the client or the proxy. */
struct kw_sentinel_address {
    const char *host;
    unsigned port;
};

/* Reads the next master name from `cursor`, which starts as the setting. Returns false at the end. */
static inline bool kw_sentinel_next_name(const char **cursor, struct kw_arg *name) {
    name->data = kw_config_syntax_next_item(cursor, &name->len);
    return name->data != NULL;
}

/* Frees a closed Sentinel port, unless a callback is still pending. */
void kw_sentinel_free_if_closed(struct kw_sentinel *sentinel);

/* ---- peers.c, which calls kw_sentinel_refresh() whenever the list may have changed */

void kw_sentinel_peers_init(struct kw_sentinel *sentinel, uv_loop_t *loop);

/* Updates the list of peers and polls each of them. Call it several times per second. */
void kw_sentinel_peers_poll(struct kw_sentinel *sentinel);

/* Returns true once the list is known and every peer has replied or failed. */
bool kw_sentinel_peers_are_known(const struct kw_sentinel *sentinel);

/* Returns true between the loss of a peer's connection and the outcome of reconnecting. */
bool kw_sentinel_peers_are_in_doubt(const struct kw_sentinel *sentinel);

/*
 * Returns this proxy, with the given readiness, followed by each peer that has ever replied. The caller frees the array
 * with kw_free().
 */
struct kw_sentinel_proxy *kw_sentinel_peers_list(const struct kw_sentinel *sentinel, bool ready, size_t *count);

/* Appends this proxy's reply to SENTINEL PROXY. */
void kw_sentinel_peers_describe_self(const struct kw_sentinel *sentinel, int resp, struct kw_str *out);

/* ---- placement.c */

/* Attaches a new connection to the placement of its IP address, or detaches a closed one. */
void kw_sentinel_placement_join(struct kw_sentinel_client *client, const char *ip, bool moves_late);
void kw_sentinel_placement_leave(struct kw_sentinel_client *client);

/*
 * Gives a connection the assignments that another process made, and moves it if its proxy has just failed. Copies `own`
 * and `shared`, which may be NULL.
 */
void kw_sentinel_placement_restore(struct kw_sentinel_client *client, const struct kw_sentinel_proxy *own,
                                   const struct kw_sentinel_proxy *shared);

/*
 * Replaces the list of proxies, taking ownership, and moves the clients of those that are no longer ready. Returns true
 * if that may have added events to the clients' output.
 */
bool kw_sentinel_placement_set_proxies(struct kw_sentinel *sentinel, struct kw_sentinel_proxy *proxies, size_t count);

/* Returns the proxy to report to the client, borrowed. It is not `ready` if no proxy is. */
const struct kw_sentinel_proxy *kw_sentinel_placement_master(struct kw_sentinel_client *client);

/* Like kw_sentinel_placement_master(), but takes no turn, so that monitoring does not affect how clients are spread. */
const struct kw_sentinel_proxy *kw_sentinel_placement_peek_master(struct kw_sentinel_client *client);

/* Like kw_sentinel_placement_master(), for SENTINEL MASTERS, which redis-py sends through a pool of connections. */
const struct kw_sentinel_proxy *kw_sentinel_placement_pooled_master(struct kw_sentinel_client *client);

/* Returns true if the client must not be told a proxy until a draining one has closed its connections. */
bool kw_sentinel_placement_awaits_drain(const struct kw_sentinel_client *client);

/* These record that the client has listed the other Sentinels or named its library, which show how it behaves. */
void kw_sentinel_placement_note_peer_list(struct kw_sentinel_client *client);
void kw_sentinel_placement_note_library(struct kw_sentinel_client *client, struct kw_arg name);

/* These return a proxy's port for commands or its Sentinel port. A TLS client gets the TLS port if there is one. */
struct kw_sentinel_address kw_sentinel_placement_data_address(const struct kw_sentinel_client *client,
                                                              const struct kw_sentinel_proxy *proxy);
struct kw_sentinel_address kw_sentinel_placement_peer_address(const struct kw_sentinel_client *client,
                                                              const struct kw_sentinel_proxy *proxy);

/* ---- cmd.c */

size_t kw_sentinel_cmd_subscription_count(const struct kw_sentinel_client *client);

/* Appends an event to the client's output, once for each subscription that matches `channel`. */
void kw_sentinel_cmd_publish(struct kw_sentinel_client *client, const char *channel, const char *format, ...)
    KW_PRINTF(3, 4);

/* Runs a command and appends its reply to the client's output. Returns false if it must wait for the peers. */
bool kw_sentinel_cmd_run(struct kw_sentinel_client *client, const struct kw_arg *argv, size_t argc);
