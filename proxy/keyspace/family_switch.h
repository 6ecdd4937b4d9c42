/*
 * Applies a key family change to the workers, as directed by proxy/meta/families.h. Commands pause briefly. Clients
 * that block on a renamed key, or get notifications by an old name, are disconnected. Affected transactions abort as if
 * another client had written the key. Call on the main thread.
 */
#ifndef KW_PROXY_KEYSPACE_FAMILY_SWITCH_H
#define KW_PROXY_KEYSPACE_FAMILY_SWITCH_H

#include <uv.h>

#include "proxy/meta/families.h"

struct kw_family_switch;
struct kw_server;

/* Activates the valid family definitions in `lines` and installs the server's barrier. Call before workers start. */
struct kw_family_switch *kw_family_switch_new(uv_loop_t *loop, struct kw_server *server, const char *lines);
/* Implements the callback in struct kw_family_hooks. `sw` is a struct kw_family_switch. */
void kw_family_switch_enter(void *sw, enum kw_family_phase phase, const char *lines, kw_family_done_fn *done,
                            void *ctx);
/* Implements the callback in struct kw_family_hooks, and resumes commands that wait for the lease. */
void kw_family_switch_set_lease(void *sw, uint64_t end_ms, bool rejects);
/* Stops processing phases. The loop must run once more to close the timer. */
void kw_family_switch_close(struct kw_family_switch *sw);
/* Call after the workers and the loop have stopped. */
void kw_family_switch_free(struct kw_family_switch *sw);

#endif
