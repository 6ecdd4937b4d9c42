/*
 * Whether CLIENT PAUSE (clients/pause.h), MONITOR (commands/monitor.h) or a
 * change of families (keyspace/family_barrier.h) is in force anywhere in the process. Every
 * command has to be checked for them. They share one word that is zero nearly
 * always, so that the data path pays one load and one branch.
 */
#ifndef KW_PROXY_CORE_ALERT_H
#define KW_PROXY_CORE_ALERT_H

#include <stdatomic.h>
#include <stdint.h>
#include <uv.h>

/* The two lowest bits say which commands are paused; both may be set. The rest counts the clients in MONITOR.
 */
enum {
    KW_ALERT_PAUSE_WRITE = 1 << 0,
    KW_ALERT_PAUSE_ALL = 1 << 1,
    KW_ALERT_PAUSE = KW_ALERT_PAUSE_WRITE | KW_ALERT_PAUSE_ALL,
    KW_ALERT_FAMILIES = 1 << 2,
    KW_ALERT_MONITOR = 1 << 3,
};

struct kw_alert {
    _Atomic uint32_t word;
    uv_mutex_t lock;               /* held while a pause is changed */
    _Atomic uint64_t pause_end_us; /* monotonic */
};

/* Any thread. */
static inline uint32_t kw_alert_word(const struct kw_alert *alert) {
    return atomic_load_explicit(&alert->word, memory_order_relaxed);
}

#endif
