/*
 * The RESP2 and RESP3 API of a metadata node (docs/reference/meta-commands.md). Clients read and write the replicated
 * state and watch the slot map. The connection commands that Redis clients expect also work. Loop thread only.
 */
#pragma once

#include <uv.h>

#include "base/config/config.h"
#include "meta/settings/settings.h"
#include "meta/state/state.h"
#include "raft/node.h"

struct kw_api;
struct kw_api_feature;

/* The features' leader tasks. The API only keeps these pointers for the commands that use them. */
struct kw_failover;
struct kw_leases;
struct kw_migrator;
struct kw_observer;

struct kw_api_options {
    struct kw_config *cfg;                        /* borrowed */
    const struct kw_meta_settings *settings;      /* borrowed; read on each use, so changes apply at once */
    const struct kw_api_feature *const *features; /* borrowed; NULL-terminated (see call.h) */
    void (*on_shutdown)(void *ctx);               /* a client sent SHUTDOWN */
    void *ctx;
};

/* Binds every address in `bind` without accepting yet. Returns 0, or KW_EINVALID or KW_EIO and sets `why`. */
int kw_api_open(struct kw_api **out, uv_loop_t *loop, const struct kw_api_options *options, char *why, size_t why_size);
/* Starts accepting clients. The arguments are borrowed until kw_api_stop_serving(). */
void kw_api_start(struct kw_api *api, struct kw_raft_node *raft_node, struct kw_observer *observer,
                  struct kw_failover *failover, struct kw_leases *leases, struct kw_migrator *migration);

/* Raft node events: entries were applied, or the role, term or leader changed. */
void kw_api_on_applied(struct kw_api *api);
void kw_api_on_role_change(struct kw_api *api);

/* Stops accepting connections. Open connections are still served. */
void kw_api_stop_accepting(struct kw_api *api);
/* Stops reading requests and releases the Raft node and the observer. Completed replies are still sent. */
void kw_api_stop_serving(struct kw_api *api);
/* Flushes without blocking, then closes all connections. `closed` runs from the loop after `api` is freed. */
void kw_api_close(struct kw_api *api, void (*closed)(void *ctx), void *ctx);
