/* See steps.h. The next step starts by a message to the same worker. */
#include "proxy/request/steps.h"

#include "base/base.h"
#include "proxy/core/request.h"
#include "proxy/request/visit.h"

static void go_on(struct kw_worker *worker, void *ctx) {
    struct kw_steps *steps = ctx;
    struct kw_request *parent = steps->parent;
    kw_request_end_async(worker, parent);
    if (parent->pipeline) {
        steps->next(worker, parent);
    } else {
        kw_request_free(worker, parent);
    }
}

bool kw_steps_leave(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_steps *steps = parent->group->context;
    steps->parent = parent;
    kw_request_begin_async(worker, parent);
    return false;
}

void kw_steps_return(struct kw_worker *home, struct kw_steps *steps) {
    bool posted = kw_mailbox_call(&home->mailbox, go_on, steps);
    KW_ASSERT(posted); /* a worker does not end while it has an asynchronous request */
}

bool kw_steps_go_on(struct kw_worker *worker, struct kw_request *parent) {
    kw_steps_leave(worker, parent);
    kw_steps_return(worker, parent->group->context);
    return false;
}
