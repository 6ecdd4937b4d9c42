/*
 * What draining a host takes right now, and why it would be unsafe. A plan is derived from the leader's view each time,
 * so a drain can be interrupted and repeated at any point. Loop thread only.
 */
#pragma once

#include "meta/api/api.h"
#include "meta/api/list.h"

/* All members are owned. */
struct kw_host_plan {
    struct kw_api_list failovers; /* the addresses of a primary on the host and of its successor, as an array each */
    struct kw_api_list waits;     /* a noun phrase for each condition that is expected to be met without an operator */
    struct kw_api_list risks;     /* a message for each outage that stopping the host would cause */
};

/* Plans the drain of `host`, whether or not it is recorded yet. `shuts_down` means that the host stops regardless. */
void kw_host_plan_init(struct kw_host_plan *plan, const struct kw_api *api, const char *host, bool shuts_down);
void kw_host_plan_deinit(struct kw_host_plan *plan);
