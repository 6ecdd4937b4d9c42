/*
 * The disk watchdog thread checks the oldest in-flight append four times per timeout, and exits the process if it is
 * overdue. A leader with a stalled disk could otherwise keep sending heartbeats and prevent an election.
 *
 * A process that was paused (SIGSTOP) must not be mistaken for a stalled disk. The thread detects that it overslept and
 * restarts the timers of all appends.
 */
#include <stdatomic.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/disk_internal.h"

enum { CHECKS_PER_TIMEOUT = 4, EXIT_CODE = 70, LOG_WAIT_MS = 200 };

void kw_disk_watchdog_init(struct kw_disk_watchdog *watch) {
    kw_clock_cond_init(&watch->wake);
    pthread_mutex_init(&watch->lock, NULL);
}

void kw_disk_watchdog_deinit(struct kw_disk_watchdog *watch) {
    if (watch->running) {
        pthread_mutex_lock(&watch->lock);
        watch->stop = true;
        pthread_cond_signal(&watch->wake);
        pthread_mutex_unlock(&watch->lock);
        pthread_join(watch->thread, NULL);
    }
    pthread_cond_destroy(&watch->wake);
    pthread_mutex_destroy(&watch->lock);
    kw_free(watch->started_ms);
}

void kw_disk_watchdog_append(struct kw_disk_watchdog *watch, bool started) {
    pthread_mutex_lock(&watch->lock);
    if (started) {
        if (watch->count == watch->cap) {
            watch->cap = watch->cap ? watch->cap * 2 : 16;
            watch->started_ms = kw_realloc(watch->started_ms, watch->cap * sizeof(*watch->started_ms));
        }
        watch->started_ms[watch->count++] = kw_clock_ms();
    } else {
        KW_ASSERT(watch->count > 0);
        watch->count--;
        memmove(watch->started_ms, watch->started_ms + 1, watch->count * sizeof(*watch->started_ms));
    }
    pthread_mutex_unlock(&watch->lock);
}

static void restart_timers(struct kw_disk_watchdog *watch, uint64_t now_ms) {
    for (size_t i = 0; i < watch->count; i++) watch->started_ms[i] = now_ms;
}

struct stall_report {
    uint64_t age_ms;
    unsigned limit_ms;
    atomic_bool logged;
};

static void *log_stall(void *arg) {
    struct stall_report *report = arg;
    kw_log(KW_LOG_WARNING,
           "The disk is stalled: a log write has taken %llums ('disk-timeout' is %ums). Exiting so that another node "
           "can lead. Check the disk and what else is using it.",
           (unsigned long long)report->age_ms, report->limit_ms);
    atomic_store(&report->logged, true);
    return NULL;
}

/* The log file may be on the stalled disk, so a helper thread writes the message, with a timeout. */
[[noreturn]] static void exit_stalled(uint64_t age_ms, unsigned limit_ms) {
    static struct stall_report report;
    const struct timespec step = {.tv_nsec = 1000000L};
    pthread_t logger;
    report.age_ms = age_ms;
    report.limit_ms = limit_ms;
    if (pthread_create(&logger, NULL, log_stall, &report) == 0) {
        pthread_detach(logger);
        for (int i = 0; i < LOG_WAIT_MS && !atomic_load(&report.logged); i++) nanosleep(&step, NULL);
    }
    _exit(EXIT_CODE);
}

static void sleep_until(struct kw_disk_watchdog *watch, uint64_t until_ms) {
    while (!watch->stop && kw_clock_cond_wait(&watch->wake, &watch->lock, until_ms)) {
    }
}

static void *run(void *arg) {
    struct kw_disk_watchdog *watch = arg;
    pthread_mutex_lock(&watch->lock);
    const uint64_t interval_ms = watch->limit_ms / CHECKS_PER_TIMEOUT;
    while (!watch->stop) {
        sleep_until(watch, watch->checked_ms + interval_ms);
        uint64_t now_ms = kw_clock_ms();
        if (now_ms - watch->checked_ms > 2 * interval_ms) restart_timers(watch, now_ms);
        watch->checked_ms = now_ms; /* same clock reading, so the next check detects any pause after it */
        uint64_t age_ms = watch->count > 0 ? now_ms - watch->started_ms[0] : 0;
        if (!watch->stop && age_ms > watch->limit_ms) exit_stalled(age_ms, watch->limit_ms);
    }
    pthread_mutex_unlock(&watch->lock);
    return NULL;
}

int kw_disk_watchdog_start(struct kw_disk *disk, unsigned limit_ms) {
    struct kw_disk_watchdog *watch = &disk->watch;
    if (watch->running || limit_ms < CHECKS_PER_TIMEOUT) return KW_EINVALID;
    watch->limit_ms = limit_ms;
    watch->checked_ms = kw_clock_ms();
    restart_timers(watch, watch->checked_ms);
    if (pthread_create(&watch->thread, NULL, run, watch) != 0) return KW_ENOMEM;
    watch->running = true;
    return 0;
}
