/*
 * A server runs all commands that it has read before it replies to any. From outside, two commands of 8 seconds
 * therefore look like one hang of 16, and the node would be replaced after 'busy-timeout'. This file's thread watches
 * the main thread. Whenever that is blocked but has started another command, the thread sends one byte to each failure
 * detector (cluster/nodes/failure_detector.c). A frozen process or an endless command causes no reports.
 *
 * A detector logs in on an ordinary connection, and then dedicates it to the reports, so they need no other port. The
 * thread writes straight to the socket, because only the main thread may use the server's buffers and TLS state. The
 * bytes have no content, and can only delay a failover. They never renew the lease.
 */
#include "module/health/progress.h"

#include <fcntl.h>
#include <pthread.h>
#include <sys/socket.h>
#include <unistd.h>

#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/thread.h"

enum {
    SAMPLE_US = 100 * 1000,
    /* A node with shorter iterations can reply by itself. If it does not, reports must not delay its failover. */
    BLOCKED_MS = 500,
    LISTENERS_MAX = 16, /* each takes one of the 32 file descriptors that the server keeps from its clients */
};

struct listener {
    uint64_t client_id;
    int fd;             /* owned; a duplicate, so that it never refers to another client's socket */
    uint64_t iteration; /* the server sends the reply to the subscription at the end of this one */
};

/* How far the main thread has come. */
struct position {
    uint64_t iteration;
    long long command; /* changes when a command starts */
};

atomic_bool kw_progress_is_blocked;
static _Atomic uint64_t iterations;
static _Atomic long long filtered_commands;

/* Only the main thread changes the listeners, so it reads them without the lock. */
static pthread_mutex_t listeners_lock = PTHREAD_MUTEX_INITIALIZER;
static struct listener listeners[LISTENERS_MAX];
static unsigned listener_count;

/* ---- The reporting thread */

/*
 * Since Redis 7.2, the commands that a pause has postponed run without passing the filter again. Those servers expose
 * their cached time instead, which they update before each command. Reading it takes one load of an aligned word.
 */
static struct position read_position(void) {
    long long command = rm.CachedMicroseconds ? rm.CachedMicroseconds() : filtered_commands;
    return (struct position){iterations, command};
}

/* A failed write needs no handling, because the server closes a broken connection. */
static void report(uint64_t iteration) {
    pthread_mutex_lock(&listeners_lock);
    for (unsigned i = 0; i < listener_count; i++) {
        bool has_reply = listeners[i].iteration < iteration;
        if (has_reply) (void)send(listeners[i].fd, ".", 1, MSG_DONTWAIT | MSG_NOSIGNAL);
    }
    pthread_mutex_unlock(&listeners_lock);
}

static void *watch(void *unused KW_UNUSED) {
    struct position before = read_position();
    uint64_t iteration_began_ms = kw_server_clock_with_suspend_ms();
    while (true) {
        usleep(SAMPLE_US);
        struct position now = read_position();
        uint64_t now_ms = kw_server_clock_with_suspend_ms();

        bool is_same_iteration = now.iteration == before.iteration;
        bool has_advanced = !is_same_iteration || now.command != before.command;
        bool was_blocked = now_ms - iteration_began_ms >= BLOCKED_MS;
        if (was_blocked && has_advanced) report(before.iteration);

        kw_progress_is_blocked = is_same_iteration;
        if (!is_same_iteration) iteration_began_ms = now_ms;
        before = now;
    }
    return NULL;
}

/* ---- The main thread */

/* A script is one command, however many calls it makes. */
void kw_progress_on_command(void) {
    if (!kw_context_is_in_script()) filtered_commands++;
}

void kw_progress_on_loop(void) {
    iterations++;
}

static void remove_listener(unsigned index) {
    pthread_mutex_lock(&listeners_lock);
    close(listeners[index].fd);
    listeners[index] = listeners[--listener_count];
    pthread_mutex_unlock(&listeners_lock);
}

void kw_progress_forget_client(uint64_t client_id) {
    for (unsigned i = listener_count; i-- > 0;) {
        if (listeners[i].client_id == client_id) remove_listener(i);
    }
}

static bool start_thread(void) {
    static bool is_running;
    if (!is_running) is_running = kw_server_thread_start(watch) == 0;
    return is_running;
}

int kw_progress_subscribe(rm_context *context) {
    if (kw_context_is_busy()) return rm.ReplyWithError(context, "TRYAGAIN the node is busy");
    if (listener_count == LISTENERS_MAX) return rm.ReplyWithError(context, "TRYAGAIN too many clients get reports");

    uint64_t client_id = rm.GetClientId(context);
    int original = kw_server_client_socket(client_id);
    if (original < 0) return rm.ReplyWithError(context, "ERR CLIENT LIST does not show this connection");
    if (!start_thread()) return rm.ReplyWithError(context, "TRYAGAIN cannot start a thread");

    int fd = fcntl(original, F_DUPFD_CLOEXEC, 0);
    if (fd < 0) return rm.ReplyWithError(context, "TRYAGAIN too many open files");

    pthread_mutex_lock(&listeners_lock);
    listeners[listener_count++] = (struct listener){client_id, fd, iterations};
    pthread_mutex_unlock(&listeners_lock);
    return rm.ReplyWithSimpleString(context, "OK");
}
