/*
 * Process-wide flags for CLIENT PAUSE (clients/pause.h), MONITOR (commands/monitor.h), overdue scripts
 * (upstream/long_scripts.h) and key family changes and leases (keyspace/family_barrier.h). Every command checks them.
 * They share one word that is almost always zero, so the fast path costs one load and one branch.
 */
#ifndef KW_PROXY_CORE_ALERT_H
#define KW_PROXY_CORE_ALERT_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

/* The low bits are flags, and both pause bits may be set. The remaining bits count the clients in MONITOR. */
enum {
    KW_ALERT_PAUSE_WRITE = 1 << 0,
    KW_ALERT_PAUSE_ALL = 1 << 1,
    KW_ALERT_PAUSE = KW_ALERT_PAUSE_WRITE | KW_ALERT_PAUSE_ALL,
    KW_ALERT_FAMILIES = 1 << 2,
    KW_ALERT_LEASE = 1 << 3, /* a worker has seen `lease_end_us` pass */
    KW_ALERT_BUSY = 1 << 4,
    KW_ALERT_MONITOR = 1 << 5,
};

struct kw_alert {
    _Atomic uint32_t flags;
    uv_mutex_t lock;               /* serializes changes to the pause and to KW_ALERT_BUSY */
    _Atomic uint64_t pause_end_us; /* monotonic */
    _Atomic uint64_t lease_end_us; /* monotonic; end of the family lease, or 0 if none is needed */
};

/* Thread-safe. */
static inline uint32_t kw_alert_flags(const struct kw_alert *alert) {
    return atomic_load_explicit(&alert->flags, memory_order_relaxed);
}

/* Returns true if the family lease has ended by `now_us`, a monotonic time. Thread-safe. */
static inline bool kw_alert_lease_has_ended(const struct kw_alert *alert, uint64_t now_us) {
    uint64_t end_us = atomic_load(&alert->lease_end_us);
    return end_us && now_us >= end_us;
}

#endif
