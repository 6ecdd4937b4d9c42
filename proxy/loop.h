/*
 * The loop of a worker: its thread from start to end, what is done in each turn and each tenth of a second, and what
 * the main thread sends it.
 */
#ifndef KW_PROXY_LOOP_H
#define KW_PROXY_LOOP_H

#include <stdbool.h>

struct kw_server;
struct kw_topology;
struct kw_worker;

/* Starts the thread. 0 or a negative code. */
int kw_worker_start(struct kw_worker *worker, struct kw_server *server, unsigned index);
/* Waits for the end of the worker's thread. Other threads may still post to it, in vain. */
void kw_worker_join(struct kw_worker *worker);
/* To be called when every thread that might post to the worker has ended. */
void kw_worker_deinit(struct kw_worker *worker);

/* These send the worker a new client or a new topology. Any thread. */
void kw_worker_post_client(struct kw_worker *worker, int fd, unsigned port_kind);
void kw_worker_post_topology(struct kw_worker *worker, struct kw_topology *topology);

/* Starts the worker's shutdown; see drain.c. A kw_thread_fn that ignores `ctx`. */
void kw_worker_drain(struct kw_worker *worker, void *ctx);
/* Advances the shutdown, on every tick. Returns true when the worker may exit. */
bool kw_drain_step(struct kw_worker *worker);

#endif
