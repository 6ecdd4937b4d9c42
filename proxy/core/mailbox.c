/* See mailbox.h. */
#include "proxy/core/mailbox.h"

#include "base/alloc.h"
#include "base/base.h"

struct call {
    struct kw_message message;
    kw_thread_fn *fn;
    void *ctx;
};

bool kw_mailbox_post(struct kw_mailbox *mailbox, struct kw_message *message) {
    uv_mutex_lock(&mailbox->lock);
    bool open = !mailbox->closed;
    if (open) {
        message->next = mailbox->newest;
        mailbox->newest = message;
        uv_async_send(&mailbox->wakeup); /* under the lock, so that the handle cannot be closed during the call */
    }
    uv_mutex_unlock(&mailbox->lock);
    return open;
}

static void run_call(struct kw_worker *worker, struct kw_message *message) {
    struct call *call = KW_CONTAINER_OF(message, struct call, message);
    call->fn(worker, call->ctx);
    kw_free(call);
}

bool kw_mailbox_call(struct kw_mailbox *mailbox, kw_thread_fn *fn, void *ctx) {
    struct call *call = kw_malloc(sizeof(*call));
    *call = (struct call){{.run = run_call}, fn, ctx};
    if (kw_mailbox_post(mailbox, &call->message)) return true;
    kw_free(call);
    return false;
}

void kw_mailbox_run(struct kw_mailbox *mailbox, struct kw_worker *worker) {
    uv_mutex_lock(&mailbox->lock);
    struct kw_message *newest = mailbox->newest, *oldest = NULL, *next;
    mailbox->newest = NULL;
    uv_mutex_unlock(&mailbox->lock);
    for (; newest; newest = next) {
        next = newest->next;
        newest->next = oldest;
        oldest = newest;
    }
    for (; oldest; oldest = next) {
        next = oldest->next;
        oldest->run(worker, oldest);
    }
}

bool kw_mailbox_close_if_empty(struct kw_mailbox *mailbox) {
    uv_mutex_lock(&mailbox->lock);
    bool empty = mailbox->closed = mailbox->newest == NULL;
    uv_mutex_unlock(&mailbox->lock);
    return empty;
}
