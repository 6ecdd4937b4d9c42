/*
 * The new process's side of a hot restart; see restart.h. It inherits the listening sockets and the run-time settings,
 * starts as usual, and accepts no clients until the old process tells it to. Main thread only.
 */
#pragma once

#include <uv.h>

#include "base/base.h"

struct kw_channel_message;
struct kw_config;
struct kw_server;
struct kw_takeover;

struct kw_takeover_hooks {
    /* Returns a static reason why the process cannot serve clients yet, or NULL. */
    const char *(*unready)(void *ctx, unsigned old_served_slots);
    /* The process must start accepting clients. */
    void (*accept)(void *ctx);
    /* A message from kw_restart_hooks.send_connections, or one that this version does not know. */
    void (*receive_connection)(void *ctx, struct kw_channel_message *message);
    /* The process has replaced the old one, and now owns the PID file and the systemd service. */
    void (*commit)(void *ctx);
    void *ctx;
};

/*
 * Returns NULL unless a hot restart has started this process. Otherwise it forks, and returns only in the child. Call
 * it before any thread exists.
 */
struct kw_takeover *kw_takeover_new(void);

/* Receives the sockets, and the settings for the loaded `cfg`. Blocks. Returns 0, or prints and returns an error. */
int kw_takeover_inherit(struct kw_takeover *takeover, struct kw_config *cfg);

/* Returns the old process's `stable_id` (core/server.h), borrowed, or NULL. Accepts NULL. */
const char *kw_takeover_stable_id(const struct kw_takeover *takeover);
/* Returns true if the old process is of a release without 'protected-mode'. */
bool kw_takeover_introduces_protected_mode(const struct kw_takeover *takeover);

/* Continues on the event loop. Call it once all ports are open and the workers have started. `server` is borrowed. */
void kw_takeover_start(struct kw_takeover *takeover, uv_loop_t *loop, struct kw_server *server,
                       const struct kw_takeover_hooks *hooks);

/* Gives up a pending takeover, because the process is shutting down. The old process then keeps serving. Accepts NULL.
 */
void kw_takeover_stop(struct kw_takeover *takeover);
/* Call after the event loop has exited, or if it never ran. Accepts NULL. */
void kw_takeover_free(struct kw_takeover *takeover);
