/*
 * The message queue of a thread. Any thread can post a message. The owner's event loop wakes up and runs the messages
 * in the order in which they were posted.
 */
#pragma once

#include <uv.h>

struct kw_worker;

/* A function that runs on another thread. `worker` is NULL on the main thread. */
typedef void kw_thread_fn(struct kw_worker *worker, void *ctx);

struct kw_mailbox {
    uv_async_t wakeup; /* the owner initializes and closes it, and calls kw_mailbox_run() from its callback */
    uv_mutex_t lock;
    struct kw_message *newest; /* owned list */
    bool closed;
};

/* Queues a call of `fn`. Returns false, and never calls it, if the mailbox is closed. Thread-safe. */
bool kw_mailbox_call(struct kw_mailbox *mailbox, kw_thread_fn *fn, void *ctx);

/* Runs the queued messages, passing `worker` to each. Owner's thread. */
void kw_mailbox_run(struct kw_mailbox *mailbox, struct kw_worker *worker);

/* Closes the mailbox if it is empty, and returns whether it did. Owner's thread. */
bool kw_mailbox_close_if_empty(struct kw_mailbox *mailbox);
