/*
 * Hot restart, in the old process. SIGUSR2 or KEYWAY UPGRADE starts the installed binary and hands it the listening
 * sockets and the clients. See docs/internals/clients.md. Main thread only.
 *
 *   IDLE -> STARTING -> MOVING -> COMMITTING -> COMMITTED -> RETIRED
 *     ^        |          |           |
 *     +--------+---- ABORTING <-------+
 *
 * Until COMMITTED, any failure of the new process leaves this one serving. Afterward, this one only serves the clients
 * that have not moved yet.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

struct kw_channel;
struct kw_restart;
struct kw_server;
struct kw_settings;

struct kw_restart_hooks {
    /* Returns the number of slots that this process can reach. The new one must reach as many. */
    unsigned (*served_slots)(void *ctx);
    /* Stops or resumes accepting clients. */
    void (*set_accepting)(void *ctx, bool on);
    /* Sends the connections that the main thread serves. The channel is borrowed. */
    void (*send_connections)(void *ctx, struct kw_channel *control);
    /* The new process has taken over. Close all listening sockets. */
    void (*commit)(void *ctx);
    /* No more clients will move. Drain the others and exit. It is called again until it returns true. */
    bool (*retire)(void *ctx);
    void *ctx;
};

/* Copies the arguments and the environment. Call it before the configuration is loaded, which erases their secrets. */
void kw_restart_remember_launch(int argc, char **argv);
/* Frees the copies. */
void kw_restart_forget_launch(void);

/* Handles SIGUSR2 and sets server->jobs.upgrade. `server` and `settings` are borrowed. */
struct kw_restart *kw_restart_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                                  const struct kw_restart_hooks *hooks);

/* Cancels a restart in progress, because the process is shutting down. An uncommitted new process is stopped too. */
void kw_restart_cancel(struct kw_restart *restart);

/* Close it after the workers have stopped, and free it after the event loop has exited. */
void kw_restart_close(struct kw_restart *restart);
void kw_restart_free(struct kw_restart *restart);
