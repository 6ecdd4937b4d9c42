/* See steps.h. The next step starts by a message to the same worker. */
#include "proxy/request/steps.h"

#include "base/base.h"
#include "proxy/core/request.h"

static void go_on(struct kw_worker *worker, struct kw_message *message) {
    struct kw_steps *steps = KW_CONTAINER_OF(message, struct kw_steps, message);
    struct kw_request *parent = steps->parent;
    parent->flags &= ~(uint32_t)KW_REQF_ASYNC;
    worker->async_requests--;
    if (parent->pipeline) {
        steps->next(worker, parent);
    } else {
        kw_request_free(worker, parent);
    }
}

bool kw_steps_leave(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_steps *steps = parent->group->context;
    steps->parent = parent;
    steps->message.run = go_on;
    parent->flags |= KW_REQF_ASYNC;
    worker->async_requests++;
    return false;
}

void kw_steps_return(struct kw_worker *home, struct kw_steps *steps) {
    bool posted = kw_worker_post(home, &steps->message);
    KW_ASSERT(posted); /* a worker does not end while it has an asynchronous request */
}

bool kw_steps_go_on(struct kw_worker *worker, struct kw_request *parent) {
    kw_steps_leave(worker, parent);
    kw_steps_return(worker, parent->group->context);
    return false;
}
