/* Keeps the parent alive as an asynchronous request, and starts the next step through the worker's own mailbox. */
#include "proxy/request/steps.h"

#include "base/base.h"
#include "proxy/core/request.h"
#include "proxy/request/visit.h"

static void run_next_step(struct kw_worker *worker, void *ctx) {
    struct kw_steps *steps = ctx;
    struct kw_request *parent = steps->parent;
    kw_request_end_async(worker, parent);
    if (parent->pipeline) {
        steps->next(worker, parent);
    } else {
        kw_request_free(worker, parent);
    }
}

bool kw_steps_suspend(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_steps *steps = parent->group->context;
    steps->parent = parent;
    kw_request_begin_async(worker, parent);
    return false;
}

void kw_steps_resume(struct kw_worker *home, struct kw_steps *steps) {
    bool posted = kw_mailbox_call(&home->mailbox, run_next_step, steps);
    KW_ASSERT(posted); /* a worker never exits with asynchronous requests pending */
}

bool kw_steps_continue(struct kw_worker *worker, struct kw_request *parent) {
    kw_steps_suspend(worker, parent);
    kw_steps_resume(worker, parent->group->context);
    return false;
}
