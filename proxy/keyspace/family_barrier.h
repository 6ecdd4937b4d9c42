/*
 * A change of families (proxy/keyspace/family_switch.h), as the workers see it: what clients write is watched, or their
 * commands wait. KW_ALERT_FAMILIES is set meanwhile, so that otherwise no command pays for it.
 */
#ifndef KW_PROXY_KEYSPACE_FAMILY_BARRIER_H
#define KW_PROXY_KEYSPACE_FAMILY_BARRIER_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <uv.h>

#include "base/arg.h"

struct kw_command;
struct kw_families;
struct kw_session;

enum { KW_NAMES_ORDINARY, KW_NAMES_WATCHED, KW_NAMES_HELD };

struct kw_names_change {
    _Atomic int phase;
    _Atomic(const struct kw_families *) from, next; /* borrowed; in force before it, and after it */
    _Atomic uint64_t since_us;                      /* writes that began before have to end; monotonic */
    uv_mutex_t lock;
    char written[128]; /* under the lock; a key that a client has written, and would not find any more; "": none */
};

/*
 * Returns true if the command has to wait. The session then resumes when kw_pause_recheck() is called.
 * `spans_databases` is true inside a transaction that has selected another database.
 */
bool kw_names_change_holds(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                           size_t argc, bool spans_databases);

/* Whether commands, as nodes get them, name a key that would get another name. `frames` is contiguous RESP. */
bool kw_names_change_concerns(const struct kw_names_change *change, const char *frames, size_t len);

#endif
