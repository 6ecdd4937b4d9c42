/*
 * Keeps the key families (cluster/keyspace/family.h) identical on all proxies, which would otherwise store keys under
 * different names. An online change goes through phases that every proxy must acknowledge (raft/commands/families.c).
 * All proxies pause commands before any of them switches, so the old and new families are never in use together.
 * A proxy that has expired is stopped by its lease instead (family_lease.c).
 *
 * A starting proxy exits if its configured families differ from the cluster's. If it has none, it adopts the cluster's.
 * Call on the main thread.
 */
#ifndef KW_PROXY_META_FAMILIES_H
#define KW_PROXY_META_FAMILIES_H

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

struct kw_meta_client;
struct kw_server;
struct kw_topology;

enum kw_family_phase {
    KW_FAMILIES_SETTLED, /* no change is in progress */
    KW_FAMILIES_WATCHED, /* writes to keys whose stored name would change are recorded */
    KW_FAMILIES_HELD,    /* commands are paused and drained; fails after such a write */
    KW_FAMILIES_FORCED,  /* like HELD, but ignores such writes */
    KW_FAMILIES_CHANGED, /* the new families are active */
};

/* Completion callback. `error` is borrowed, and NULL on success. */
typedef void kw_family_done_fn(void *ctx, const char *error);

/* Callbacks that apply a change to this process. See proxy/keyspace/family_switch.h. */
struct kw_family_hooks {
    /* Enters a phase of the change to the families in `lines`. Never calls `done` inline. */
    void (*enter)(void *ctx, enum kw_family_phase phase, const char *lines, kw_family_done_fn *done, void *done_ctx);
    /* Sets the monotonic time from which commands must wait for a new lease or, with `rejects`, fail. */
    void (*set_lease)(void *ctx, uint64_t end_ms, bool rejects);
    /* Called once, when the families are loaded or the service is unreachable, so that clients can be admitted. */
    void (*on_ready)(void *known_ctx);
    void *ctx, *ready_ctx;
};

struct kw_family_sync;

/* `client`, `server` and `id` (this process's ID) are borrowed and must outlive the result. */
struct kw_family_sync *kw_family_sync_new(uv_loop_t *loop, struct kw_meta_client *client, struct kw_server *server,
                                          const char *id, const struct kw_family_hooks *hooks);
/* Takes a reference to the topology, whose primaries renew the lease while the service is unreachable. */
void kw_families_set_topology(struct kw_family_sync *sync, struct kw_topology *topology);
/* Rereads the state. Call when the service pushes an update or becomes reachable. */
void kw_families_refresh(struct kw_family_sync *sync);
/* Returns true once all workers have received the families from the service. */
bool kw_families_are_loaded(const struct kw_family_sync *sync);
/* Call when no metadata node is reachable. A starting proxy then uses its configured families. */
void kw_families_unreachable(struct kw_family_sync *sync);
/* Stops sending requests. Call before closing the client. */
void kw_family_sync_stop(struct kw_family_sync *sync);
/* Call it after the client has closed. The loop frees the memory. */
void kw_family_sync_close(struct kw_family_sync *sync);

/* ---- family_change.c: changes that this proxy coordinates, one at a time */

/* The error for a concurrent change. Compare it by address, and retry. */
extern const char kw_family_change_conflict[];

/*
 * Starts a change. Every proxy watches its clients' writes until kw_family_change_commit() or kw_family_change_abort().
 * `from` is the definition that `lines` was derived from, and must still be current.
 */
void kw_family_change_watch(struct kw_family_sync *sync, const char *from, const char *lines, kw_family_done_fn *done,
                            void *ctx);
/* Switches all proxies to the new families. With `force`, proceeds even if new keys would become inaccessible. */
void kw_family_change_commit(struct kw_family_sync *sync, bool force, kw_family_done_fn *done, void *ctx);
/* Rolls back the change. */
void kw_family_change_abort(struct kw_family_sync *sync);

#endif
