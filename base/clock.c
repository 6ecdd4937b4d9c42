/* Reads the clocks with clock_gettime(). See clock.h. */
#include "base/clock.h"

#include <errno.h>
#include <time.h>
#include <uv.h>

static uint64_t read_us(clockid_t id) {
    struct timespec now;
    clock_gettime(id, &now);
    return (uint64_t)now.tv_sec * 1000000U + (uint64_t)now.tv_nsec / 1000U;
}

uint64_t kw_clock_thread_us(void) {
    return read_us(CLOCK_THREAD_CPUTIME_ID);
}

uint64_t kw_clock_us(void) {
    return KW_CLOCK_START_US + read_us(CLOCK_MONOTONIC);
}

uint64_t kw_clock_running_us(struct kw_running_clock *clock) {
    enum { STEP_MAX_US = 250 * 1000 };
    uint64_t now_us = kw_clock_us(), step_us = now_us - clock->read_us;
    if (clock->read_us && step_us > STEP_MAX_US) clock->paused_us += step_us - STEP_MAX_US;
    clock->read_us = now_us;
    return now_us - clock->paused_us;
}

uint64_t kw_clock_ms(void) {
    return kw_clock_us() / 1000U;
}

uint64_t kw_clock_wall_us(void) {
    return read_us(CLOCK_REALTIME);
}

uint64_t kw_clock_loop_ms(const uv_loop_t *loop) {
    return KW_CLOCK_START_MS + uv_now(loop);
}

uint64_t kw_clock_with_suspend_ms(void) {
    return KW_CLOCK_START_MS + read_us(CLOCK_BOOTTIME) / 1000U;
}

void kw_clock_cond_init(pthread_cond_t *cond) {
    pthread_condattr_t attr;
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(cond, &attr);
    pthread_condattr_destroy(&attr);
}

bool kw_clock_cond_wait(pthread_cond_t *cond, pthread_mutex_t *mutex, uint64_t deadline_ms) {
    uint64_t uptime_ms = deadline_ms > KW_CLOCK_START_MS ? deadline_ms - KW_CLOCK_START_MS : 0;
    const struct timespec deadline = {.tv_sec = (time_t)(uptime_ms / 1000U),
                                      .tv_nsec = (long)(uptime_ms % 1000U) * 1000000L};
    return pthread_cond_timedwait(cond, mutex, &deadline) != ETIMEDOUT;
}
