/* A mutex-protected stack of messages. The owner detaches and reverses it, then runs the messages without the lock. */
#include "proxy/core/mailbox.h"

#include "base/alloc.h"
#include "proxy/core/worker.h"

struct kw_message {
    struct kw_message *next;
    kw_thread_fn *fn;
    void *ctx;
};

bool kw_mailbox_call(struct kw_mailbox *mailbox, kw_thread_fn *fn, void *ctx) {
    KW_ASSERT(fn);
    struct kw_message *message = kw_malloc(sizeof(*message));
    uv_mutex_lock(&mailbox->lock);
    bool open = !mailbox->closed;
    if (open) {
        *message = (struct kw_message){mailbox->newest, fn, ctx};
        mailbox->newest = message;
        uv_async_send(&mailbox->wakeup); /* under the lock, so that the handle cannot be closed during the call */
    }
    uv_mutex_unlock(&mailbox->lock);
    if (!open) kw_free(message);
    return open;
}

void kw_mailbox_run(struct kw_mailbox *mailbox, struct kw_worker *worker) {
    KW_ASSERT(!worker || mailbox == &worker->mailbox);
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
        oldest->fn(worker, oldest->ctx);
        kw_free(oldest);
    }
}

bool kw_mailbox_close_if_empty(struct kw_mailbox *mailbox) {
    uv_mutex_lock(&mailbox->lock);
    KW_ASSERT(!mailbox->closed);
    bool empty = mailbox->closed = mailbox->newest == NULL;
    uv_mutex_unlock(&mailbox->lock);
    return empty;
}
