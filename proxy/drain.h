/*
 * The end of a worker: what has been started is finished, and what only waits
 * is ended without loss. What could not be settled in time is logged.
 */
#ifndef KW_PROXY_DRAIN_H
#define KW_PROXY_DRAIN_H

#include <stdbool.h>

struct kw_worker;

/* Called about ten times a second from SIGTERM on. True: the worker may end. */
bool kw_drain_step(struct kw_worker *worker);

#endif
