/* Holds idle connections open. Exits the process if a server sends data or closes a connection. */
#include "bench/load/idle.h"

#include <errno.h>
#include <stdio.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "bench/load/load.h"

/* Reads standard input. Returns true on EOF or error. */
static bool stdin_at_eof(void) {
    char bytes[256];
    ssize_t got = read(STDIN_FILENO, bytes, sizeof(bytes));
    return got == 0 || (got < 0 && errno != EINTR && errno != EAGAIN);
}

static void hold(struct load_run *run) {
    for (;;) {
        struct epoll_event event;
        int count = epoll_wait(run->epoll, &event, 1, -1);
        if (count < 0 && errno != EINTR) load_die("epoll_wait: %m");
        if (count <= 0) continue;
        struct load_conn *conn = event.data.ptr;
        if (!conn) {
            if (stdin_at_eof()) return;
            continue;
        }
        char byte;
        if (load_conn_read(conn, &byte, 1) > 0) {
            load_die("%s:%u sent data on an idle connection", conn->node->host, conn->node->port);
        }
    }
}

void load_idle(struct load_run *run) {
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = NULL};
    load_run_phase(run, run->options.clients, 0);
    (void)puts("ready");
    (void)fflush(stdout);
    /* epoll rejects regular files with EPERM. Those are simply read to EOF. */
    if (epoll_ctl(run->epoll, EPOLL_CTL_ADD, STDIN_FILENO, &event) == 0) {
        hold(run);
    } else if (errno != EPERM) {
        load_die("epoll_ctl: %m");
    } else {
        while (!stdin_at_eof()) continue;
    }
}
