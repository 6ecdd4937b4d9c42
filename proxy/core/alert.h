/*
 * Process-wide flags for CLIENT PAUSE (clients/pause.h), MONITOR (commands/monitor.h) and overdue scripts
 * (upstream/long_scripts.h). Every command checks them.
 * They share one word that is almost always zero, so the fast path costs one load and one branch.
 */
#pragma once

#include <stdatomic.h>
#include <uv.h>

#include "base/base.h"

/* The low bits are flags, and both pause bits may be set. The remaining bits count the clients in MONITOR. */
enum {
    KW_ALERT_PAUSE_WRITE = 1 << 0,
    KW_ALERT_PAUSE_ALL = 1 << 1,
    KW_ALERT_PAUSE = KW_ALERT_PAUSE_WRITE | KW_ALERT_PAUSE_ALL,
    KW_ALERT_BUSY = 1 << 2,
    KW_ALERT_LAST_LOCKS = 1 << 3, /* a stopping proxy waits for its lock holders; see drain/drain.h */
    KW_ALERT_MONITOR = 1 << 4,
};

struct kw_alert {
    _Atomic uint32_t flags;
    uv_mutex_t lock;               /* serializes changes to the pause and to KW_ALERT_BUSY */
    _Atomic uint64_t pause_end_us; /* monotonic */
};

/* Thread-safe. */
static inline uint32_t kw_alert_flags(const struct kw_alert *alert) {
    return atomic_load_explicit(&alert->flags, memory_order_relaxed);
}
