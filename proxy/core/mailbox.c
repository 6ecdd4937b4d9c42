/* See mailbox.h. */
#include "proxy/core/mailbox.h"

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
