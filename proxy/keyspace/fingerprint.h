/*
 * Detects mismatched keyspace settings when there is no metadata service. Two proxies with different families or
 * databases would store one key under two names. A proxy with nondefault settings therefore records them on every
 * shard, and a proxy that finds different ones exits with status 1 before it serves clients. So does a proxy that
 * finds the cluster attached, because the settings are then in the metadata service.
 *
 * The settings are stored in a function library, keyway_names. A library is replicated and backed up, but unlike a key
 * it is never counted, evicted or removed by FLUSHALL. Call on the main thread.
 */
#pragma once

#include <uv.h>

struct kw_fingerprint;
struct kw_settings;
struct kw_topology;

/* `is_agreed` is false if no primary has replied. The callback may free the check. */
typedef void kw_fingerprint_fn(void *ctx, bool is_agreed);

/*
 * Starts the check on all primaries, and skips those that are down or stay unresponsive for several seconds. Calls
 * `done` once, later, unless the process exits. `settings` is borrowed for the call.
 */
struct kw_fingerprint *kw_fingerprint_check(uv_loop_t *loop, const struct kw_topology *topology,
                                            const struct kw_settings *settings, kw_fingerprint_fn *done, void *ctx);

/* Cancels the check if it is still running, and frees it. Accepts NULL. */
void kw_fingerprint_free(struct kw_fingerprint *check);
