/*
 * Delays replies and the replication stream after a primary's stall, until the requests that have waited have run.
 *
 * A slow command outlasts the lease, so the fence pauses the clients while the replicas renew it. Two things go wrong
 * if the output of that command leaves at once:
 *
 * - Its client sends the next slow command during the pause. The server runs all postponed commands before it replies
 *   to any of them, so the other clients wait a second time. Without a lease, a quick client can cause the same.
 * - The replicas start to run a slow write, and cannot renew the lease until they have finished it.
 *
 * The module API cannot delay output, so this sets TCP_CORK. The kernel then holds the last partial segment for about
 * 200 ms at most, even if the server blocks again. The cluster bus is not affected. Safety does not depend on any of
 * this, so a socket that does not support the option is left as it is.
 */
#include "module/health/output_delay.h"

#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

#include "module/lease/fence.h"
#include "module/lease/stall.h"
#include "module/server/client.h"

enum delay_state {
    DELAY_OFF,
    DELAY_WAKING,  /* the stall has just ended, or the clients are paused */
    DELAY_RESUMED, /* the pause has ended, but newer servers run the postponed commands only after the next sleep */
    DELAY_ENDING,  /* that sleep is over */
};

static enum delay_state state;
static struct kw_arena arena;
static struct kw_builder is_corked = {.arena = &arena}; /* a byte for each file descriptor */

static bool set_cork(int fd, int enabled) {
    return setsockopt(fd, IPPROTO_TCP, TCP_CORK, &enabled, sizeof(enabled)) == 0;
}

static void cork(int fd) {
    if (!set_cork(fd, true)) return;
    while (is_corked.len <= (size_t)fd) kw_builder_append(&is_corked, "", 1);
    is_corked.data[fd] = true;
}

/* A descriptor may have been closed or reused since. That is harmless, because this restores the default. */
static void uncork_all(void) {
    for (size_t fd = 0; fd < is_corked.len; fd++) {
        if (is_corked.data[fd]) (void)set_cork((int)fd, false);
    }
    kw_arena_deinit(&arena);
    is_corked = (struct kw_builder){.arena = &arena};
}

void kw_output_delay_on_loop(bool after_sleep) {
    if (kw_stall_has_just_ended() || kw_fence_is_pausing()) {
        if (state != DELAY_WAKING) kw_server_client_list_sockets(cork);
        state = DELAY_WAKING;
    } else if (state == DELAY_ENDING) {
        uncork_all();
        state = DELAY_OFF;
    } else if (state != DELAY_OFF) {
        state = after_sleep ? DELAY_ENDING : DELAY_RESUMED;
    }
}
