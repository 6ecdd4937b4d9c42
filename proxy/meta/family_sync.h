/*
 * Follows the key families (cluster/keyspace/families.h) of the metadata service. A proxy with outdated families is
 * safe, because the nodes reject its commands (module/families/families.c).
 *
 * A starting proxy exits if its configured families differ from the cluster's. If it has none, it adopts the cluster's.
 * Call on the main thread.
 */
#pragma once

#include <uv.h>

#include "base/arg.h"

struct kw_meta_client;
struct kw_server;

/* Key families as the metadata service or a node stores them. */
struct kw_stored_families {
    uint64_t version;
    struct kw_arg lines; /* borrowed */
    bool is_on_nodes;    /* the nodes have them too */
};

/* Callbacks that apply the families to this process. See proxy/families/switch.h. */
struct kw_family_hooks {
    /* Calls `done` once all workers use the families, or later ones. Never calls it inline. */
    void (*apply)(struct kw_server *server, const struct kw_stored_families *stored, void (*done)(void *ctx, bool),
                  void *ctx);
    /* Called once, when the families are loaded or the service is unreachable, so that clients can be admitted. */
    void (*on_ready)(void *ctx);
    void *ctx;
};

struct kw_family_sync;

/* `client` and `server` are borrowed and must outlive the result. */
struct kw_family_sync *kw_family_sync_new(uv_loop_t *loop, struct kw_meta_client *client, struct kw_server *server,
                                          const struct kw_family_hooks *hooks);
/* Rereads the families. Call when the service pushes an update or becomes reachable. */
void kw_family_sync_refresh(struct kw_family_sync *sync);
/* Returns true once all workers have received the families from the service. */
bool kw_family_sync_is_loaded(const struct kw_family_sync *sync);
/* Call when no metadata node is reachable. A starting proxy then uses its configured families. */
void kw_family_sync_on_unreachable(struct kw_family_sync *sync);
/* Stops sending requests. Call before closing the client. */
void kw_family_sync_stop(struct kw_family_sync *sync);
/* Call it after the client has closed. The loop frees the memory. */
void kw_family_sync_close(struct kw_family_sync *sync);

/* Returns true if the service has replied in the last few seconds. Thread-safe. */
bool kw_family_sync_is_confirmed(const struct kw_server *server);
