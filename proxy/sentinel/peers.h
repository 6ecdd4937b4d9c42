/*
 * Finds the other proxies and checks their health. Their Sentinel ports come from `sentinel-peers`, or else from the
 * registry of the metadata service. Each is polled with SENTINEL PROXY, whose reply has its ports and readiness. Main
 * thread only.
 */
#pragma once

#include <uv.h>

#include "base/str.h"
#include "cluster/proxies/proxies.h"

struct kw_sentinel_peers;
struct kw_server;
struct kw_settings;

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

/* `server` and `settings` are borrowed. `on_change` runs from the loop when kw_sentinel_peers_list() may differ. */
struct kw_sentinel_peers *kw_sentinel_peers_new(uv_loop_t *loop, struct kw_server *server,
                                                const struct kw_settings *settings, void (*on_change)(void *ctx),
                                                void *ctx);

/* Updates the list of peers and polls each of them. Call it several times per second. */
void kw_sentinel_peers_poll(struct kw_sentinel_peers *peers);

/* Returns true once the list is known and every peer has replied or failed. */
bool kw_sentinel_peers_are_known(const struct kw_sentinel_peers *peers);

/* Returns true between the loss of a peer's connection and the outcome of reconnecting, which `on_change` reports. */
bool kw_sentinel_peers_are_in_doubt(const struct kw_sentinel_peers *peers);

/*
 * Returns this proxy, with the given readiness, followed by each peer that has ever replied. The caller frees the array
 * with kw_free().
 */
struct kw_sentinel_proxy *kw_sentinel_peers_list(const struct kw_sentinel_peers *peers, bool ready, size_t *count);

/* Appends this proxy's reply to SENTINEL PROXY. */
void kw_sentinel_peers_describe_self(const struct kw_sentinel_peers *peers, bool ready, int resp, struct kw_str *out);

/* Closes the connections. `on_change` does not run again. The memory is freed now, or after a pending registry read. */
void kw_sentinel_peers_close(struct kw_sentinel_peers *peers);
