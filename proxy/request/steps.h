/*
 * Commands that take several steps: each is a command to one node, and its reply decides about the next one. The merge
 * function of such a broadcast has the reply in group->parts[0]. It ends the command, or calls kw_steps_go_on().
 * Worker's thread.
 */
#ifndef KW_PROXY_REQUEST_STEPS_H
#define KW_PROXY_REQUEST_STEPS_H

#include <stdbool.h>

#include "proxy/core/worker.h"

struct kw_request;

/* The first field of the context of such a broadcast. */
struct kw_steps {
    struct kw_request *parent; /* borrowed */
    /* Starts the next step with kw_broadcast_more(), or completes the parent. The client is still there. */
    void (*next)(struct kw_worker *worker, struct kw_request *parent);
};

/*
 * Has steps->next called soon: the caller may be iterating over requests. Returns false, which is what the merge
 * function has to return then.
 */
bool kw_steps_go_on(struct kw_worker *worker, struct kw_request *parent);

/*
 * The same in two parts, for a step that other threads do: steps->next is called when one of them says that it is done.
 * The request stays until then, even if its client leaves; what belongs to a client that has left is freed in place of
 * the call.
 */
bool kw_steps_leave(struct kw_worker *worker, struct kw_request *parent);
void kw_steps_return(struct kw_worker *home, struct kw_steps *steps);

#endif
