/* A worker's thread and event loop: startup, shutdown, and messages from the main thread. */
#pragma once

struct kw_origin;
struct kw_server;
struct kw_topology;
struct kw_worker;

/* Starts the thread. Returns 0 or a negative error code. */
int kw_worker_loop_start(struct kw_worker *worker, struct kw_server *server, unsigned index);
/* Waits for the worker's thread to exit. Later messages to it are rejected. */
void kw_worker_loop_join(struct kw_worker *worker);
/* Frees the remaining state. Call it once no thread can post to the worker. */
void kw_worker_loop_deinit(struct kw_worker *worker);

/* Send the worker a new client or topology. `origin` is copied and may be NULL. Thread-safe. */
void kw_worker_loop_post_client(struct kw_worker *worker, int fd, unsigned port_kind, const struct kw_origin *origin);
void kw_worker_loop_post_topology(struct kw_worker *worker, struct kw_topology *topology);

/* Checks the final drain (drain/drain.h) now instead of on the next tick. A kw_thread_fn that ignores `ctx`. */
void kw_worker_loop_exit_if_drained(struct kw_worker *worker, void *ctx);
