/*
 * Multi-step commands. Each step is a broadcast to one node, whose merge function reads the reply in group->parts[0]
 * and then completes the command or calls kw_steps_continue(). Worker thread only.
 */
#ifndef KW_PROXY_REQUEST_STEPS_H
#define KW_PROXY_REQUEST_STEPS_H

#include <stdbool.h>

#include "proxy/core/worker.h"

struct kw_request;

/* Must be the first field of the broadcast's context. */
struct kw_steps {
    struct kw_request *parent; /* borrowed */
    /* Starts the next step with kw_broadcast_more(), or completes the parent. The client is still connected. */
    void (*next)(struct kw_worker *worker, struct kw_request *parent);
};

/* Schedules steps->next, because the caller may be iterating over requests. Returns false, for the merge to return. */
bool kw_steps_continue(struct kw_worker *worker, struct kw_request *parent);

/*
 * The two halves of kw_steps_continue(), for a step that runs on other threads. The request stays allocated until it is
 * resumed. If its client has disconnected by then, it is freed instead of calling steps->next.
 */
bool kw_steps_suspend(struct kw_worker *worker, struct kw_request *parent);
void kw_steps_resume(struct kw_worker *home, struct kw_steps *steps);

#endif
