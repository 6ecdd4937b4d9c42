/*
 * Sends the same commands to every primary that owns slots, over control links that last only as long as the round. A
 * primary that is unreachable is not waited for. Runs on the event loop's thread.
 */
#pragma once

#include "cluster/nodes/control_link.h"

struct kw_primaries;
struct kw_topology;

enum { KW_PRIMARIES_COMMANDS_MAX = 2, KW_PRIMARIES_ARGC_MAX = 6 };

struct kw_primaries_command {
    kw_control_link_reply_fn *on_reply;          /* runs once per primary, and must not free the round */
    const char *argv[KW_PRIMARIES_ARGC_MAX + 1]; /* ends with NULL; the strings are borrowed until `done` runs */
};

/*
 * `done` runs when all replies to kw_primaries_send() have arrived, and may send again or free the round. Copies
 * `auth`. `timeout_ms` applies to connecting and to each reply. 0 selects the defaults of a control link.
 */
struct kw_primaries *kw_primaries_new(uv_loop_t *loop, const struct kw_topology *topology,
                                      const struct kw_control_link_auth *auth, unsigned timeout_ms,
                                      void (*done)(void *ctx), void *ctx);

/* Sends the commands, which are copied. Callbacks can run inline, except during the first call. */
void kw_primaries_send(struct kw_primaries *round, const struct kw_primaries_command *commands, size_t count);

/* Closes the links. No more callbacks run. Accepts NULL. */
void kw_primaries_free(struct kw_primaries *round);
