/*
 * A marker on the shards that shows that the default user has rules in the metadata service. A proxy that starts while
 * the service is down cannot read those rules. If the marker exists, it rejects all clients. Otherwise, it serves the
 * default user from its own configuration, so that deployments without ACL users do not depend on the service.
 *
 * The marker is a function library, keyway_users, for the reasons in proxy/keyspace/fingerprint.h. A shard can
 * lose it, so it is rewritten every few seconds. Call on the main thread.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

struct kw_settings;
struct kw_topology;
struct kw_acl_marker;

/* `settings` is borrowed. `fn` gets the result of each read. */
struct kw_acl_marker *kw_acl_marker_new(uv_loop_t *loop, const struct kw_settings *settings,
                                        void (*fn)(void *ctx, bool marked), void *ctx);
/* Cancels all callbacks. The event loop frees the memory later. */
void kw_acl_marker_free(struct kw_acl_marker *mark);

/* Updates the topology. Reads and writes of the marker are deferred until the first call. */
void kw_acl_marker_set_topology(struct kw_acl_marker *mark, struct kw_topology *topology);

/* Writes or removes the marker, best effort. Cancels a read in progress without calling its callback. */
void kw_acl_marker_set(struct kw_acl_marker *mark, bool marked);

/* Polls the shards until at least one replies, then calls `fn`. Further calls do not restart a read in progress. */
void kw_acl_marker_read(struct kw_acl_marker *mark);
