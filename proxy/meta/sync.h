/*
 * The proxy's connection to the metadata service. It passes each slot map to discovery as a hint, applies cluster-wide
 * settings, registers this proxy, and sends commands. If no metadata node responds, the last map stays a hint, because
 * it is the only record of a primary whose address another node has taken. Any later epoch overrides it.
 */
#pragma once

#include <uv.h>

#include "base/str.h"
#include "meta/client/meta_watch.h"
#include "proxy/meta/family_sync.h"

struct kw_meta_sync;
struct kw_discovery;
struct kw_user_store;
struct kw_server;
struct kw_topology;

struct kw_meta_sync_hooks {
    struct kw_family_hooks families; /* callbacks that apply a key family change */
    void (*on_report)(void *ctx);    /* the service wants a report for its status page */
    void *report_ctx;
    void (*on_settings)(void *ctx); /* called each time the cluster-wide settings have been applied */
    void *settings_ctx;
    void (*on_users)(struct kw_user_store *store); /* called when the users may have changed */
    /* Called with a question from another proxy, borrowed for the call. See kw_peer_task_answer(). */
    void (*on_question)(struct kw_server *server, uint64_t id, struct kw_arg question);
};

struct kw_meta_sync_options {
    unsigned workers;               /* number of worker threads */
    const char *user;               /* the ACL user that runs client commands on the nodes; copied */
    unsigned sentinel_port;         /* at which other proxies check this one; 0: none */
    bool has_seeds;                 /* discovery can find the Redis nodes without the service */
    struct kw_discovery *discovery; /* borrowed; must outlive this */
    struct kw_server *server;       /* borrowed; cluster-wide settings are applied to its configuration */
    struct kw_meta_sync_hooks hooks;
};

/* Connects to the service. Returns 0 or KW_EINVALID. Main thread. */
int kw_meta_sync_start(struct kw_meta_sync **out, uv_loop_t *loop, const struct kw_meta_sync_options *opts);

/*
 * Registers this proxy's values of "durable" with the service, unless they are already registered. Durable writes
 * wait until that has succeeded. Repeated on each heartbeat. Main thread.
 */
void kw_meta_sync_record_durable(struct kw_meta_sync *sync);

/* Return the client, for sending commands, and its watch. Borrowed. Main thread. */
struct kw_meta_client *kw_meta_sync_client(const struct kw_meta_sync *sync);
struct kw_meta_watch *kw_meta_sync_watch(const struct kw_meta_sync *sync);

/* The size, with the NUL, of a random ID for KEYWAY ID, which makes a write safe to retry. */
enum { KW_REQUEST_ID_TEXT = 33 };

/* Returns true if connected to a metadata node that knows a leader. Main thread. */
bool kw_meta_sync_has_leader(const struct kw_meta_sync *sync);

/* Decides from a new topology whether an empty service is acceptable, and reads the nodes' promises. Main thread. */
void kw_meta_sync_on_topology(struct kw_meta_sync *sync, const struct kw_topology *topology);

/* Returns true while the service is rejected because it is empty. Main thread. */
bool kw_meta_sync_rejects_service(const struct kw_meta_sync *sync);

/* Returns true once the service's key families and cluster-wide settings have been applied. Main thread. */
bool kw_meta_sync_is_loaded(const struct kw_meta_sync *sync);

/* Admits clients, through the hook `families.on_ready`, although the service has not responded. Main thread. */
void kw_meta_sync_stop_waiting(struct kw_meta_sync *sync);

/*
 * Returns each node's shard ID, as kw_shard_ids_of_topology() does, from the last registry that the service has sent.
 * `sync` is NULL when no service is configured. Any thread.
 */
unsigned *kw_meta_sync_shard_ids(struct kw_meta_sync *sync, const struct kw_topology *topology);

/* Returns true while cluster-wide settings are being applied, for a directive's apply hook. Main thread. */
bool kw_meta_sync_is_applying(const struct kw_meta_sync *sync);

/* Returns true if a cluster-wide setting overrides this directive. Main thread. */
bool kw_meta_sync_overrides(const struct kw_meta_sync *sync, const char *name);

/* Appends the fields for INFO. `sync` is NULL when no service is configured. Any thread. */
void kw_meta_sync_print(struct kw_meta_sync *sync, struct kw_str *out);

/* Closes the connection. `closed` runs from the loop, which then frees `sync`. Main thread. */
void kw_meta_sync_close(struct kw_meta_sync *sync, void (*closed)(void *ctx), void *ctx);
