/*
 * Makes this proxy reply LOADING while a full restore has not finished, like a server that is loading its data.
 *
 * The restore's record in the metadata service decides. While the service is silent, the marker on the shards does
 * (cluster/restore.h). A starting proxy sends nothing to the shards until it has read one of them. Call on the main
 * thread.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

struct kw_restore_gate;
struct kw_server;
struct kw_settings;
struct kw_topology;

/* `server` and `settings` are borrowed. `on_known` runs once, when kw_restore_gate_is_known() becomes true. */
struct kw_restore_gate *kw_restore_gate_new(uv_loop_t *loop, struct kw_server *server,
                                            const struct kw_settings *settings, void (*on_known)(void *ctx), void *ctx);
/* Call it after the workers have stopped. The loop frees the memory. */
void kw_restore_gate_close(struct kw_restore_gate *gate);

void kw_restore_gate_set_topology(struct kw_restore_gate *gate, struct kw_topology *topology);
/* Applies the version of the restore's record in the service, which is 0 if there is none. */
void kw_restore_gate_set_record(struct kw_restore_gate *gate, uint64_t version);

/* Returns true once the service or a shard has replied. */
bool kw_restore_gate_is_known(const struct kw_restore_gate *gate);
/* Returns the version of the record once no client can reach the data anymore, and otherwise 0. */
uint64_t kw_restore_gate_closed_version(const struct kw_restore_gate *gate);
