/*
 * Measures the time from killing a node with SIGKILL to the first write that the surviving nodes commit. Each survivor
 * gets a new write RETRY_NS after a failure, and every RESEND_NS otherwise. A node that holds a write until an internal
 * timeout, as etcd does, is therefore not penalized. Both protocols use the same procedure.
 */
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include "base/alloc.h"
#include "bench/load/load.h"
#include "bench/load_meta/work.h"

#define RETRY_NS  1000000ULL
#define RESEND_NS 5000000ULL
enum { TIMEOUT_S = 60 };

struct attempt {
    struct failover *failover;
    uint64_t due_ns; /* when to send the next write */
};

struct failover {
    enum meta_request request;
    uint64_t killed_ns, done_ns;
    uint64_t tries;
    struct attempt *attempts; /* one per connection */
    struct meta_link *links;
};

static void on_reply(struct meta_link *link, const struct meta_link_reply *reply) {
    struct failover *failover = link->ctx;
    uint64_t now = load_clock_ns();
    struct attempt *attempt = &failover->attempts[link - failover->links];
    if (!reply->failed) {
        /* Tag 0 marks the warm-up requests that precede the kill. */
        if (reply->tag > 0 && failover->done_ns == 0) failover->done_ns = now;
        return;
    }
    if (attempt->due_ns > now + RETRY_NS) attempt->due_ns = now + RETRY_NS;
}

static void on_close(struct meta_link *link) {
    load_die("%s:%u, which was not killed, disconnected", link->address->host, (unsigned)link->address->port);
}

static const struct meta_callbacks callbacks = {.on_reply = on_reply, .on_close = on_close};

/*
 * Sends a write, or reacquires a lock. The key is unique per process and connection, because locks from earlier runs
 * may still be held.
 */
static void send_write(struct failover *failover, struct meta_link *link, uint64_t tag) {
    struct kw_str key = {0};
    kw_str_printf(&key, "failover-%d-%llu", (int)getpid(), (unsigned long long)link->number);
    failover->tries++;
    meta_link_request(link, failover->request, &key, &key, tag);
    meta_link_flush(link);
    kw_str_deinit(&key);
    failover->attempts[link - failover->links].due_ns = load_clock_ns() + RESEND_NS;
}

static void wait_replies(struct failover *failover, uint64_t count, int epoll) {
    for (uint64_t i = 0; i < count; i++) {
        while (failover->links[i].pending > 0) (void)meta_poll(epoll, LOAD_NS_PER_SECOND);
    }
}

static void wait_commit(struct failover *failover, uint64_t count, int epoll) {
    while (failover->done_ns == 0) {
        uint64_t next = UINT64_MAX, now = load_clock_ns();
        if (now - failover->killed_ns > TIMEOUT_S * LOAD_NS_PER_SECOND) load_die("no write in %d s", TIMEOUT_S);
        for (uint64_t i = 0; i < count; i++) {
            struct attempt *attempt = &failover->attempts[i];
            if (attempt->due_ns <= now) send_write(failover, &failover->links[i], now);
            if (attempt->due_ns < next) next = attempt->due_ns;
        }
        now = load_clock_ns();
        (void)meta_poll(epoll, next > now ? next - now : 0);
    }
}

void meta_work_failover(const struct meta_options *options, int epoll) {
    uint64_t count = (uint64_t)options->target_count;
    struct failover failover = {.request = options->request, .attempts = kw_calloc(count, sizeof(struct attempt))};
    failover.links =
        meta_links_open(options, &callbacks, &failover, options->targets, options->target_count, count, epoll);
    for (uint64_t i = 0; failover.request == META_LOCK && i < count; i++) {
        meta_link_request(&failover.links[i], META_LEASE, NULL, NULL, 0);
        meta_link_flush(&failover.links[i]);
    }
    wait_replies(&failover, count, epoll);
    for (uint64_t i = 0; i < count; i++) send_write(&failover, &failover.links[i], 0);
    wait_replies(&failover, count, epoll);
    failover.tries = 0;
    for (uint64_t i = 0; i < count; i++) failover.attempts[i].due_ns = 0;
    failover.killed_ns = load_clock_ns();
    if (kill((pid_t)options->kill, SIGKILL) != 0) load_die("kill %llu: %m", (unsigned long long)options->kill);
    wait_commit(&failover, count, epoll);
    (void)printf("{\"workload\":\"%s\",\"protocol\":\"%s\",\"gap_us\":%.1f,\"tries\":%llu}\n", options->workload,
                 options->protocol->name, load_us(failover.done_ns - failover.killed_ns),
                 (unsigned long long)failover.tries);
    meta_links_close(failover.links, count);
    kw_free(failover.attempts);
}
