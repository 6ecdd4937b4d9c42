/*
 * Without a metadata service the shards say which names keys have. Two proxies with different families or databases
 * would store one key under two names. So a proxy whose settings are not the default ones leaves them at every shard,
 * and one that finds others there ends with exit code 1 before it serves.
 *
 * They stand in a library of functions, keyway_names: replicas and backups have that, and it is neither counted among
 * the keys, nor evicted, nor flushed with them. Main thread.
 */
#ifndef KW_PROXY_KEYSPACE_FINGERPRINT_H
#define KW_PROXY_KEYSPACE_FINGERPRINT_H

#include <uv.h>

struct kw_fingerprint;
struct kw_settings;
struct kw_topology;

/*
 * Asks the primaries. `agreed` runs once, later, unless the process ends; shards that do not answer are left out.
 * `settings` is borrowed for the call.
 */
struct kw_fingerprint *kw_fingerprint_check(uv_loop_t *loop, const struct kw_topology *topology,
                                            const struct kw_settings *settings, void (*agreed)(void *ctx), void *ctx);

/* Ends the check where it has not ended. NULL is allowed. */
void kw_fingerprint_free(struct kw_fingerprint *check);

#endif
