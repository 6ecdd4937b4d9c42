/*
 * Moves clients between the workers of two processes. A transfer channel leads from a worker of the old process
 * (transfer_sender.c) to a worker of the new one (transfer_receiver.c). A process can do both at once if it is
 * restarted again soon.
 */
#pragma once

#include <stdatomic.h>

#include "base/base.h"

struct kw_worker;

/* Shared by the old process's main thread and its workers. */
struct kw_client_transfer {
    /* Clients that have not moved after this long stay. After half of it, a WATCH or a lock no longer delays them. */
    uint64_t timeout_us;
    uint64_t stall_us;     /* the longest wait for an acknowledgment */
    _Atomic bool canceled; /* set by the main thread: move no more clients */
    /* Set by the workers. */
    _Atomic unsigned settled;  /* workers that have moved every client that could move at once */
    _Atomic unsigned finished; /* workers that no longer use this struct */
    _Atomic size_t moved;      /* clients that the new process has acknowledged */
    _Atomic bool broken;       /* a transfer channel has closed early, or has stalled */
};

/* Makes a worker send its clients over these sockets, and takes ownership of them. Main thread. */
void kw_transfer_sender_start(struct kw_worker *worker, struct kw_client_transfer *handover, const int *fds,
                              size_t count);
/* Makes a worker serve the clients that arrive over this socket, and takes ownership of it. Main thread. */
void kw_transfer_receiver_start(struct kw_worker *worker, int fd);

/* Close the transfer channels of a worker that is about to exit. Worker thread. */
void kw_transfer_sender_stop(struct kw_worker *worker);
void kw_transfer_receiver_stop(struct kw_worker *worker);
