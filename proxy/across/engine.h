/*
 * Drives the plans of a worker (lua/across/plan.h): sends their steps to the nodes, by links of its own that carry the
 * configured user, since steps open and shut slots. Where a shard has replicas, a step counts when one of them has what
 * it wrote: one WAIT stands behind all steps that leave together. Worker's thread.
 */
#ifndef KW_PROXY_ACROSS_ENGINE_H
#define KW_PROXY_ACROSS_ENGINE_H

#include <stdbool.h>

#include "lua/across/plan.h"

struct kw_request;
struct kw_pipeline;
struct kw_worker;

/* Changes the reply before the client gets it. `client` may have lost its pipeline. */
typedef void kw_across_change(struct kw_request *client, struct kw_str *reply);

/*
 * Begins the job. `client` (KW_REQF_ASYNC, see request/visit.h) is completed with the reply, and may lose its client
 * before: the work is finished all the same. `job` is emptied. `change` may be NULL.
 */
void kw_across_start(struct kw_worker *worker, struct kw_request *client, struct kw_across_job *job,
                     kw_across_change *change);

/*
 * Whether work is still being finished of which the client has its reply. If so, its next command waits for the end:
 * one that counts or lists keys would see Keyway's own, and miss those that are locked.
 */
bool kw_across_holds_back(struct kw_pipeline *pipeline);

/* Whether nothing may be locked here: the nodes are Valkey's, or there is no metadata service. */
bool kw_across_is_lockless(const struct kw_worker *worker);

/* Takes the answers of this loop turn, and sends what is next. Call it when worker->across is set, before links are
 * flushed. */
void kw_across_turn(struct kw_worker *worker);
/* Whether kw_across_turn() has work. */
bool kw_across_is_due(const struct kw_worker *worker);

/* About ten times a second: clients whose time is over, and sweeps. */
void kw_across_tick_all(struct kw_worker *worker);

/* The worker ends: closes the timer; and frees all, when the loop has ended. */
void kw_across_stop(struct kw_worker *worker);
void kw_across_deinit(struct kw_worker *worker);

#endif
