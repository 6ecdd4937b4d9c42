/*
 * Takes the proxy out of service, for KEYWAY DRAIN or before the process exits. A drain has two phases:
 *
 *   waiting  /readyz fails and the registry lists the proxy as draining, but clients are served as usual
 *   closing  the workers redirect or close their clients (clients.h)
 *
 * The clients of a virtual IP have no other proxy until the last of them is closed (virtual_ip.h), and those of a
 * lone proxy have none until it has restarted. Lock holders therefore get their drain-timeout at the end of the final
 * waiting phase, while the others are still served.
 *
 * The current phase is in server->drain_phase. Main thread only.
 */
#pragma once

#include <uv.h>

#include "proxy/core/server.h"
#include "proxy/session/handler.h"

enum kw_drain_exit {
    KW_DRAIN_GRACEFUL,  /* waits for drain-delay, and gives clients drain-timeout to move or finish a transaction */
    KW_DRAIN_IMMEDIATE, /* only completes the requests in flight */
    /*
     * Another process serves this proxy's address now. There is no waiting phase and no redirect, and the registry does
     * not list the address as draining. Transactions get drain-timeout.
     */
    KW_DRAIN_REPLACED,
};

/* Each function runs once, at the start of the closing phase of kw_drain_and_exit(). */
struct kw_drain_callbacks {
    /* Runs before any client is closed, because a client that reconnects at once must not reach this process again. */
    void (*stop_accepting)(void *ctx, enum kw_drain_exit how);
    /* Runs after the workers have been told to close their clients. Must call kw_worker_loop_exit_if_drained(). */
    void (*stop_serving)(void *ctx, enum kw_drain_exit how);
    void *ctx;
};

/* `server` and `settings` are borrowed. */
struct kw_drain *kw_drain_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                              struct kw_drain_callbacks callbacks);

/* Starts the final drain, which cannot be canceled. Call it at most once. `reason` starts a sentence in the log. */
void kw_drain_and_exit(struct kw_drain *drain, enum kw_drain_exit how, const char *reason);

/* Returns when the closing phase begins or began, in monotonic milliseconds, or 0 if the proxy is not draining. */
uint64_t kw_drain_closing_ms(const struct kw_drain *drain);

/* Returns true after kw_drain_and_exit(). */
bool kw_drain_is_final(const struct kw_drain *drain);

/* Frees the drain from the loop. Call it after the workers have exited. */
void kw_drain_close(struct kw_drain *drain);

/* KEYWAY DRAIN. These run on a worker. */
kw_command_handler kw_drain_cmd_start, kw_drain_cmd_status, kw_drain_cmd_cancel;
