/*
 * Moves clients between the workers of two processes. A lane is a channel from a worker of the old process
 * (send_clients.c) to a worker of the new one (receive_clients.c). A process can do both at once if it is restarted
 * again soon.
 */
#pragma once

#include <stdatomic.h>

#include "base/base.h"

struct kw_worker;

/* Shared by the old process's main thread and its workers. Times are monotonic. */
struct kw_handover {
    uint64_t impatient_us; /* from then on, a WATCH or a wait for a lock no longer delays its client */
    uint64_t deadline_us;  /* clients that have not moved by then stay */
    uint64_t stall_us;     /* a duration: the longest wait for an acknowledgment */
    _Atomic bool canceled; /* set by the main thread: move no more clients */
    /* Set by the workers. */
    _Atomic unsigned settled;  /* workers that have moved every client that could move at once */
    _Atomic unsigned finished; /* workers that no longer use this struct */
    _Atomic size_t moved;      /* clients that the new process has acknowledged */
    _Atomic bool broken;       /* a lane has closed early, or has stalled */
};

/* Makes a worker send its clients over these sockets, and takes ownership of them. Main thread. */
void kw_lanes_send(struct kw_worker *worker, struct kw_handover *handover, const int *fds, size_t count);
/* Makes a worker serve the clients that arrive over this socket, and takes ownership of it. Main thread. */
void kw_lanes_receive(struct kw_worker *worker, int fd);

/* Close the lanes of a worker that is about to exit. Worker thread. */
void kw_lanes_stop_sending(struct kw_worker *worker);
void kw_lanes_stop_receiving(struct kw_worker *worker);
