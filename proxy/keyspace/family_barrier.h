/*
 * The workers' side of a key family change (proxy/keyspace/family_switch.h): client writes are first monitored, then
 * paused. KW_ALERT_FAMILIES is set only during a change, so that commands pay nothing at other times. The same
 * commands are paused, and later rejected, while the proxy has no family lease (proxy/meta/family_lease.c).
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

enum { KW_BARRIER_OPEN, KW_BARRIER_WATCHING, KW_BARRIER_PAUSED };

struct kw_family_barrier {
    _Atomic int phase;
    _Atomic(const struct kw_families *) from, next; /* borrowed; the families before and after */
    _Atomic uint64_t since_us;                      /* monotonic; earlier writes must drain */
    _Atomic bool lease_rejects;                     /* without a lease, commands fail instead of waiting */
    uv_mutex_t lock;
    char written[128]; /* guarded by `lock`; a newly written key that would become inaccessible, or "" */
};

enum kw_barrier_verdict {
    KW_BARRIER_PASS,
    KW_BARRIER_WAIT,   /* the session resumes when kw_pause_recheck() is called */
    KW_BARRIER_REJECT, /* the lease has ended */
};

/* Decides whether the command may run. `spans_databases` is true in a transaction that has selected another database.
 */
enum kw_barrier_verdict kw_family_barrier_check(struct kw_session *session, const struct kw_command *cmd,
                                                const struct kw_arg *argv, size_t argc, bool spans_databases);

/* Returns true if a command in `frames` (contiguous RESP, stored names) may use a key whose stored name would change.
 */
bool kw_family_barrier_affects(const struct kw_family_barrier *barrier, const char *frames, size_t len);

#endif
