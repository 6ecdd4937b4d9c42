/*
 * Adds a watch to a metadata client with KW_META_ANY_NODE. It receives slot maps and other pushes from the current
 * node, even without a leader. It also registers this process periodically, and learns the members. Loop thread only.
 */
#pragma once

#include "meta/client/meta_client.h"
#include "meta/state/map.h"

struct kw_meta_watch;

/* How this process registers (PROXY REGISTER). */
struct kw_meta_registration {
    const char *id;      /* at most 64 bytes, the same for the life of the process */
    const char *address; /* "host:port", or ":port" to use the connection's local address */
    const char *version;
    unsigned workers;
    unsigned sentinel_port;  /* at which other proxies check this one; 0: none */
    const char *user;        /* the ACL user that runs its clients' commands on the Redis nodes; may be NULL */
    uint64_t client_id_base; /* the first of its client IDs; 0: unknown */
};

struct kw_meta_watch_options {
    /* on_link and on_status are required. A node counts as up once it is watched, and on_push gets no maps. */
    struct kw_meta_client_options client;
    const struct kw_meta_registration *identity; /* NULL: does not register */
    unsigned register_ms;                        /* between registrations; 0: 5000 */
    /* Receives a borrowed map; call kw_map_ref() to keep it. A map without nodes means that no cluster is attached. */
    void (*on_map)(void *ctx, struct kw_map *map);
};

/* Copies the options and creates the client. Returns 0, or KW_EINVALID if the address list is invalid. */
int kw_meta_watch_new(struct kw_meta_watch **out, uv_loop_t *loop, const struct kw_meta_watch_options *opts);
struct kw_meta_client *kw_meta_watch_client(const struct kw_meta_watch *watch);

/* Sets the report on cluster-wide settings (meta/commands/config.c) or NULL. A change is registered at once. */
void kw_meta_watch_report(struct kw_meta_watch *watch, const char *settings);
/* Sets the `draining` field of this proxy in KEYWAY PROXIES. A change is registered at once. */
void kw_meta_watch_set_draining(struct kw_meta_watch *watch, bool draining);
/* Sets the `virtual_ip` field in KEYWAY PROXIES. Copies `ip`, which is "" unless this host has that address. */
void kw_meta_watch_set_virtual_ip(struct kw_meta_watch *watch, const char *ip);
/* Reports that some writes of this proxy need this many replicas, and whether any wait for none. */
void kw_meta_watch_set_durable(struct kw_meta_watch *watch, unsigned replicas, bool has_opted_out);

/* Deregisters this process (best effort), and closes the watch and its client. See kw_meta_client_close(). */
void kw_meta_watch_close(struct kw_meta_watch *watch, void (*closed)(void *ctx), void *ctx);
