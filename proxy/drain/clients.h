/* The closing phase of a drain, in which a worker redirects or closes its clients. See drain.h. */
#pragma once

#include "cluster/topology/seeds.h"

struct kw_worker;

struct kw_drain_plan {
    bool exits;              /* the worker exits afterward; otherwise it serves the clients that connect later */
    unsigned grace_s;        /* for clients to follow MOVING or finish a transaction */
    uint64_t locks_until_ms; /* ends the grace period of lock holders, if that has begun earlier; otherwise 0 */
    unsigned timeout_s;      /* for requests in flight, after the last client's grace period */
    unsigned sequence;       /* counts the plans of this process */
    struct kw_seed redirect; /* for MOVING; an empty host: none; port 0: the port that the client connected to */
};

/* Sends the worker a copy of the plan, which applies to the clients that it has by then. Thread-safe. */
void kw_drain_clients_post_plan(struct kw_worker *worker, const struct kw_drain_plan *plan);

/* Advances the plan. Call it on every tick while worker->drain is set. Returns true when the worker may exit. */
bool kw_drain_clients_step(struct kw_worker *worker);
