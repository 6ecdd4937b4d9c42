/*
 * Reads the cluster-wide 'channels-spread' from the primaries, to which the metadata leader reports it. A proxy that
 * starts during an outage of the service would otherwise subscribe in other lanes than the running proxies publish to.
 * Call on the main thread.
 */
#pragma once

#include <uv.h>

#include "proxy/settings/settings.h"

struct kw_mode_query;
struct kw_topology;

/* `spread` is borrowed, and is NULL if no primary has replied. The callback may free the query. */
typedef void kw_mode_query_fn(void *ctx, const enum kw_channels_spread *spread);

/* Calls `done` once, later. Skips the primaries that do not reply. The arguments are borrowed for the call. */
struct kw_mode_query *kw_mode_query_new(uv_loop_t *loop, const struct kw_topology *topology,
                                        const struct kw_settings *settings, kw_mode_query_fn *done, void *ctx);

/* Cancels the query if it is still running, and frees it. Accepts NULL. */
void kw_mode_query_free(struct kw_mode_query *query);
