/*
 * A library for LD_PRELOAD that emulates a dedicated core for every event loop, by time dilation (Gupta et al., "To
 * Infinity and Beyond: Time-Warped Network Emulation"). capacity_emulation.py controls it through a shared file.
 *
 * With a slowdown of K, the clocks advance at 1/K of their speed, and a loop gets at most 1/K of a real core. Measured
 * by those clocks, the loop has a whole core, and its timers keep their proportion to its work. A loop is held back
 * before it writes or polls, so that other processes do not see its results early.
 *
 * A thread becomes an event loop when it first calls epoll. Other threads are neither held back nor counted. The
 * process aborts if it cannot use the shared file, because it would otherwise falsify the measurement.
 */
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { PERIODS_MAX = 16384, LOOPS_MAX = 16384, CALIBRATION_READS = 100 };
enum { NS_PER_US = 1000, NS_PER_MS = 1000000, NS_PER_SECOND = 1000000000 };
enum {
    /* In emulated time. Sleeping cools the caches, so a loop may run slightly ahead, and further in a burst of writes.
     */
    LEAD_NS = 25 * NS_PER_US,
    BURST_LEAD_NS = 200 * NS_PER_US,
    /* In emulated time. A loop that had to wait for a real core may catch up by this much. */
    CATCH_UP_NS = 2 * NS_PER_MS,
    /* Reading the CPU clock is a system call, which is too expensive for every write. */
    WRITES_PER_CHECK = 8,
    /* In real time. An idle loop notices a new slowdown after this long. */
    IDLE_SLICE_MS = 100,
};

/* A stretch of time with one slowdown. It lasts until the next one begins. */
struct period {
    int64_t real_start_ns, emulated_start_ns, slowdown;
};

struct loop_usage {
    _Atomic int64_t pid, thread, cpu_ns;
};

/* The shared file. Both arrays only grow. */
static struct {
    _Atomic int64_t period_count, loop_count;
    int64_t wall_offset_ns;
    struct period periods[PERIODS_MAX];
    struct loop_usage loops[LOOPS_MAX];
} * shared;

static thread_local struct {
    struct loop_usage *usage; /* NULL unless the thread is an event loop */
    int64_t charged_cpu_ns;   /* the thread's CPU clock when it was last charged */
    int64_t done_at_ns;       /* the real time at which the emulated core finishes the charged work */
    int64_t latest_ns;        /* the latest emulated time that the thread has seen */
    unsigned writes;          /* since the last poll */
} self __attribute__((tls_model("initial-exec")));

static int (*libc_clock_gettime)(clockid_t, struct timespec *);
static int64_t cpu_clock_cost_ns = NS_PER_SECOND;

/* ---- Time. */

static int64_t to_ns(const struct timespec *value) {
    return value->tv_sec * NS_PER_SECOND + value->tv_nsec;
}

static struct timespec from_ns(int64_t ns) {
    return (struct timespec){.tv_sec = ns / NS_PER_SECOND, .tv_nsec = ns % NS_PER_SECOND};
}

static int64_t later(int64_t a, int64_t b) {
    return a > b ? a : b;
}

static int64_t real_ns(clockid_t id) {
    struct timespec now;
    libc_clock_gettime(id, &now);
    return to_ns(&now);
}

/* A period is announced before it begins, so that all processes switch at the same moment. */
static const struct period *period_at(int64_t now_ns) {
    const struct period *newest = &shared->periods[shared->period_count - 1];
    while (newest->real_start_ns > now_ns) newest--;
    return newest;
}

/* Never goes backward, even if a period was announced too late. */
static int64_t emulated_ns(void) {
    int64_t now_ns = real_ns(CLOCK_MONOTONIC);
    const struct period *period = period_at(now_ns);
    int64_t elapsed_ns = (now_ns - period->real_start_ns) / period->slowdown;
    self.latest_ns = later(self.latest_ns, period->emulated_start_ns + elapsed_ns);
    return self.latest_ns;
}

int clock_gettime(clockid_t id, struct timespec *now) {
    bool is_cpu_clock = id < 0 || id == CLOCK_PROCESS_CPUTIME_ID || id == CLOCK_THREAD_CPUTIME_ID;
    /* An allocator can read the clock before this library's constructor has run. */
    if (is_cpu_clock || !shared) return (int)syscall(SYS_clock_gettime, id, now);
    bool is_wall_clock = id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE;
    *now = from_ns(emulated_ns() + (is_wall_clock ? shared->wall_offset_ns : 0));
    return 0;
}

int gettimeofday(struct timeval *result, void *zone) {
    struct timespec now;
    if (zone) syscall(SYS_gettimeofday, NULL, zone);
    clock_gettime(CLOCK_REALTIME, &now);
    *result = (struct timeval){.tv_sec = now.tv_sec, .tv_usec = now.tv_nsec / NS_PER_US};
    return 0;
}

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (result) *result = now.tv_sec;
    return now.tv_sec;
}

/* For the kernel, an emulated deadline has long passed. Without this shift, background threads would spin. */
int pthread_cond_timedwait(pthread_cond_t *cond, pthread_mutex_t *mutex, const struct timespec *deadline) {
    static _Atomic(typeof(pthread_cond_timedwait) *) libc_wait;
    if (!libc_wait) libc_wait = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
    if (!shared) return libc_wait(cond, mutex, deadline);
    struct timespec shifted = from_ns(to_ns(deadline) + real_ns(CLOCK_MONOTONIC) - emulated_ns());
    return libc_wait(cond, mutex, &shifted);
}

/* ---- The core. */

/* Leaves the CPU time since the last charge uncounted, because the emulation has caused it. */
static void skip_overhead(void) {
    self.charged_cpu_ns = real_ns(CLOCK_THREAD_CPUTIME_ID);
}

/* Charges the thread's recent work to its core. Returns how far the thread is ahead of that core, in emulated time. */
static int64_t charge(void) {
    int64_t cpu_ns = real_ns(CLOCK_THREAD_CPUTIME_ID);
    int64_t work_ns = later(0, cpu_ns - self.charged_cpu_ns - cpu_clock_cost_ns);
    self.charged_cpu_ns = cpu_ns;
    self.usage->cpu_ns += work_ns;

    int64_t now_ns = real_ns(CLOCK_MONOTONIC);
    int64_t slowdown = period_at(now_ns)->slowdown;
    self.done_at_ns = later(self.done_at_ns + work_ns * slowdown, now_ns - CATCH_UP_NS * slowdown);
    return (self.done_at_ns - now_ns) / slowdown;
}

static void wait_for_core(int64_t allowed_lead_ns) {
    if (charge() <= allowed_lead_ns) return;
    struct timespec done_at = from_ns(self.done_at_ns);
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &done_at, NULL);
    skip_overhead();
}

static void register_loop(void) {
    int64_t index = shared->loop_count++;
    if (index >= LOOPS_MAX) abort();
    self.usage = &shared->loops[index];
    self.usage->pid = getpid();
    self.usage->thread = gettid();
    skip_overhead();
}

/* ---- Polling. */

static int kernel_poll(int fd, struct epoll_event *events, int max, int64_t timeout_ms, const sigset_t *mask) {
    return (int)syscall(SYS_epoll_pwait, fd, events, max, timeout_ms, mask, (size_t)(NSIG / 8));
}

static int poll_until(int fd, struct epoll_event *events, int max, int64_t deadline_ns, const sigset_t *mask) {
    for (;;) {
        int64_t left_us = (deadline_ns - emulated_ns()) / NS_PER_US;
        if (left_us < 0) return 0;
        double left_ms = (double)left_us / 1000 * (double)period_at(real_ns(CLOCK_MONOTONIC))->slowdown;
        int ready =
            kernel_poll(fd, events, max, left_ms < (double)IDLE_SLICE_MS ? (int64_t)left_ms + 1 : IDLE_SLICE_MS, mask);
        if (ready != 0) return ready;
    }
}

int epoll_pwait(int fd, struct epoll_event *events, int max, int timeout_ms, const sigset_t *mask) {
    if (!self.usage) register_loop();
    int64_t deadline_ns = timeout_ms < 0 ? INT64_MAX : emulated_ns() + (int64_t)timeout_ms * NS_PER_MS;
    self.writes = 0;
    wait_for_core(LEAD_NS);
    int ready = kernel_poll(fd, events, max, 0, mask);
    if (ready != 0 || timeout_ms == 0) return ready;

    charge();
    ready = poll_until(fd, events, max, deadline_ns, mask);
    /* A core cannot save its idle time for later. */
    self.done_at_ns = later(self.done_at_ns, real_ns(CLOCK_MONOTONIC));
    skip_overhead();
    return ready;
}

int epoll_wait(int fd, struct epoll_event *events, int max, int timeout_ms) {
    return epoll_pwait(fd, events, max, timeout_ms, NULL);
}

/* ---- Writing. */

static void pace_write(void) {
    if (!self.usage) return;
    unsigned earlier = self.writes++;
    if (earlier % WRITES_PER_CHECK == 0) wait_for_core(earlier == 0 ? LEAD_NS : BURST_LEAD_NS);
}

ssize_t write(int fd, const void *data, size_t len) {
    /* A thread may signal an eventfd while it holds a mutex. Sleeping then would stall the other cores too. */
    bool may_be_eventfd = len == sizeof(uint64_t);
    if (!may_be_eventfd) pace_write();
    return syscall(SYS_write, fd, data, len);
}

ssize_t writev(int fd, const struct iovec *iov, int count) {
    pace_write();
    return syscall(SYS_writev, fd, iov, count);
}

ssize_t send(int fd, const void *data, size_t len, int flags) {
    pace_write();
    return sendto(fd, data, len, flags, NULL, 0);
}

ssize_t sendmsg(int fd, const struct msghdr *message, int flags) {
    pace_write();
    return syscall(SYS_sendmsg, fd, message, flags);
}

/* ---- Startup. */

static void leave_loop_in_child(void) {
    self.usage = NULL;
}

static void calibrate(void) {
    for (int i = 0; i < CALIBRATION_READS; i++) {
        int64_t first_ns = real_ns(CLOCK_THREAD_CPUTIME_ID);
        int64_t cost_ns = real_ns(CLOCK_THREAD_CPUTIME_ID) - first_ns;
        if (cost_ns < cpu_clock_cost_ns) cpu_clock_cost_ns = cost_ns;
    }
}

__attribute__((constructor)) static void attach(void) {
    libc_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    const char *path = getenv("BENCH_EMULATION_FILE");
    int fd = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    if (fd < 0) abort();
    void *mapping = mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapping == MAP_FAILED) abort();
    close(fd);
    calibrate();
    pthread_atfork(NULL, NULL, leave_loop_in_child);
    shared = mapping;
}
