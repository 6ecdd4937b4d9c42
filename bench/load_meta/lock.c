/*
 * The lock workload. Each client acquires and releases a private lock in a closed loop. A request's tag is the start
 * time of its LOCK/UNLOCK pair. The initial LEASE request has tag 0.
 */
#include <stdio.h>
#include <unistd.h>

#include "base/alloc.h"
#include "bench/load/load.h"
#include "bench/load_meta/work.h"

enum { TIMEOUT_S = 60 };

struct lock_load {
    const struct meta_options *options;
    struct load_histogram latency;
    struct kw_str key, held;
    bool *holds; /* one per connection */
    struct meta_link *links;
    uint64_t begin_ns, end_ns; /* the measurement window */
    uint64_t begun, pairs;
};

static void key_of(struct kw_str *key, const struct meta_link *link) {
    kw_str_clear(key);
    kw_str_printf(key, "lock:%08d:%07llu", (int)getpid(), (unsigned long long)link->number);
}

static bool may_send(const struct lock_load *load, uint64_t now) {
    return load->options->requests > 0 ? load->begun < load->options->requests : now < load->end_ns;
}

static void on_reply(struct meta_link *link, const struct meta_link_reply *reply) {
    struct lock_load *load = link->ctx;
    bool *holds = &load->holds[link->number - 1];
    uint64_t now = load_clock_ns();
    if (reply->failed || reply->missing) load_die("a lock request failed: %.*s", (int)reply->len, reply->text);
    key_of(&load->key, link);
    if (*holds) {
        *holds = false;
        if (now >= load->begin_ns && now <= load->end_ns) {
            load->pairs++;
            load_histogram_add(&load->latency, now - reply->tag);
        }
    } else if (reply->tag > 0) {
        *holds = true;
        kw_str_clear(&load->held);
        kw_str_append(&load->held, reply->text, reply->len);
        meta_link_request(link, META_UNLOCK, &load->key, &load->held, reply->tag);
        return;
    }
    if (!may_send(load, now)) return;
    load->begun++;
    meta_link_request(link, META_LOCK, &load->key, NULL, now);
}

static const struct meta_callbacks callbacks = {.on_reply = on_reply};

static void print(const struct lock_load *load, double seconds) {
    struct kw_str line = {0};
    kw_str_printf(&line,
                  "{\"workload\":\"lock\",\"protocol\":\"%s\",\"requests\":%llu,\"seconds\":%.6f,\"per_second\":%.1f",
                  load->options->protocol->name, (unsigned long long)load->pairs, seconds,
                  seconds > 0 ? (double)load->pairs / seconds : 0.0);
    meta_latency_append(&line, "", &load->latency);
    (void)printf("%.*s}\n", (int)line.len, line.data);
    kw_str_deinit(&line);
}

static bool any_pending(const struct lock_load *load) {
    for (uint64_t i = 0; i < load->options->clients; i++) {
        if (load->links[i].pending > 0) return true;
    }
    return false;
}

void meta_work_lock(const struct meta_options *options, int epoll) {
    struct lock_load *load = kw_calloc(1, sizeof(*load));
    load->options = options;
    load->holds = kw_calloc(options->clients, sizeof(*load->holds));
    load->links =
        meta_links_open(options, &callbacks, load, options->targets, options->target_count, options->clients, epoll);
    load->begin_ns = load_clock_ns() + (uint64_t)(options->warmup * (double)LOAD_NS_PER_SECOND);
    load->end_ns =
        options->requests > 0 ? UINT64_MAX : load->begin_ns + (uint64_t)(options->seconds * (double)LOAD_NS_PER_SECOND);
    for (uint64_t i = 0; i < options->clients; i++) {
        meta_link_request(&load->links[i], META_LEASE, NULL, NULL, 0);
        meta_link_flush(&load->links[i]);
    }
    while (any_pending(load)) {
        if (!meta_poll(epoll, TIMEOUT_S * LOAD_NS_PER_SECOND)) load_die("no reply for %d s", TIMEOUT_S);
    }
    uint64_t end_ns = options->requests > 0 ? load_clock_ns() : load->end_ns;
    print(load, (double)(end_ns - load->begin_ns) / (double)LOAD_NS_PER_SECOND);
    meta_links_close(load->links, options->clients);
    kw_str_deinit(&load->key);
    kw_str_deinit(&load->held);
    kw_free(load->holds);
    kw_free(load);
}
