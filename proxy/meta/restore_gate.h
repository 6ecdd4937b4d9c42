/*
 * Makes this proxy reply LOADING while a full restore has not finished, like a server that is loading its data.
 *
 * The restore's record in the metadata service decides. While the service is silent, the marker on the shards does
 * (cluster/restore.h). A starting proxy sends nothing to the shards until it has read one of them. Call on the main
 * thread, unless noted.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

struct kw_restore_gate;
struct kw_server;
struct kw_settings;
struct kw_topology;
struct kw_worker;

/* `server` and `settings` are borrowed. `on_known` runs once, when kw_restore_gate_is_known() becomes true. */
struct kw_restore_gate *kw_restore_gate_new(uv_loop_t *loop, struct kw_server *server,
                                            const struct kw_settings *settings, void (*on_known)(void *ctx), void *ctx);
/* Call it after the workers have stopped. The loop frees the memory. */
void kw_restore_gate_close(struct kw_restore_gate *gate);

void kw_restore_gate_set_topology(struct kw_restore_gate *gate, struct kw_topology *topology);
/* Applies the version of the restore's record in the service, which is 0 if there is none. */
void kw_restore_gate_set_record(struct kw_restore_gate *gate, uint64_t version);

/*
 * Reports that this process has not run for so long. A restore does not wait for a frozen proxy forever, so after a
 * long stall the workers must wait (acl/enforcement.h) while kw_restore_gate_is_rechecking() returns true. `gate` may
 * be NULL.
 */
void kw_restore_gate_on_stall(struct kw_restore_gate *gate, uint64_t stalled_ms);
bool kw_restore_gate_is_rechecking(const struct kw_restore_gate *gate);
/* Applies server->is_restoring to a worker's sessions. Call it on that worker's thread. */
void kw_restore_gate_update_worker(struct kw_worker *worker, void *ctx);

/* Returns true once the service or a shard has replied. */
bool kw_restore_gate_is_known(const struct kw_restore_gate *gate);
/* Returns true if only the marker has closed the gate. The service must then be asked, because it may know better. */
bool kw_restore_gate_lacks_record(const struct kw_restore_gate *gate);
/* Returns the version of the record once no client can reach the data anymore, and otherwise 0. */
uint64_t kw_restore_gate_closed_version(const struct kw_restore_gate *gate);
