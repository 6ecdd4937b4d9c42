/* Checks that the nodes of a cluster all run Redis, or all run Valkey, before it is attached. Loop thread only. */
#pragma once

#include <uv.h>

#include "cluster/nodes/control_link.h"
#include "meta/state/map.h"

/* `conflict` names two nodes that differ, and is borrowed for the call. It is NULL if no nodes are known to differ. */
typedef void kw_product_check_fn(void *ctx, const char *conflict);

/*
 * Queries every node of `map`, which must have at least one and is borrowed for the call. `auth` is borrowed until
 * `done` runs, which it does exactly once, later. A node that does not respond within about a second is skipped. The
 * health checks report it if it turns out to differ.
 */
void kw_product_check_start(uv_loop_t *loop, const struct kw_control_link_auth *auth, const struct kw_map *map,
                            kw_product_check_fn *done, void *ctx);
