/*
 * The API of a metadata node, in RESP2 and RESP3 (docs/reference/meta-commands.md). Clients read and write the
 * replicated state and watch the cluster map; ordinary Redis clients find the commands that they send to any server. On
 * the loop's thread.
 */
#ifndef KW_RAFT_API_API_H
#define KW_RAFT_API_API_H

#include <stddef.h>
#include <uv.h>

#include "base/config/config.h"
#include "raft/failover/failover.h"
#include "raft/leader/leases.h"
#include "raft/leader/observer.h"
#include "raft/migration/migration.h"
#include "raft/settings.h"
#include "raft/store/node.h"

struct kw_api;
struct kw_api_feature;

struct kw_api_options {
    struct kw_config *cfg;                        /* borrowed */
    const struct kw_meta_settings *settings;      /* borrowed; read when needed, so that changes hold at once */
    const struct kw_api_feature *const *features; /* borrowed; NULL-terminated (see call.h) */
    void (*on_shutdown)(void *ctx);               /* a client sent SHUTDOWN */
    void *ctx;
};

/* Binds every address of `bind`, but accepts no clients yet. 0, or KW_EINVALID, KW_EIO with the reason in `why`. */
int kw_api_open(struct kw_api **out, uv_loop_t *loop, const struct kw_api_options *options, char *why, size_t why_size);
/* Begins to accept clients. All are borrowed until kw_api_stop_serving. */
void kw_api_start(struct kw_api *api, struct kw_raft_node *raft_node, struct kw_observer *observer,
                  struct kw_failover *failover, struct kw_leases *leases, struct kw_moves *moves);

/* The replica's events: entries were applied; role, term or leader changed. */
void kw_api_applied(struct kw_api *api);
void kw_api_role(struct kw_api *api);

/* Accepts no new connections; those that are open are still served. */
void kw_api_stop_accepting(struct kw_api *api);
/* Reads no more requests and uses neither replica nor observer any more; replies that are ready still leave. */
void kw_api_stop_serving(struct kw_api *api);
/* Writes what the sockets take at once, then closes all connections. `closed` runs from the loop, `api` is gone then.
 * */
void kw_api_close(struct kw_api *api, void (*closed)(void *ctx), void *ctx);

#endif
