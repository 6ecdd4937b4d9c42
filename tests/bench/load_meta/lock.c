/*
 * lock: each client takes a lock of its own and gives it back, in a closed loop. The answer to LOCK begins the UNLOCK,
 * that to UNLOCK the next pair. A request's tag is the time when its pair began; the first answer, to LEASE, has none.
 */
#include <stdio.h>
#include <unistd.h>

#include "base/alloc.h"
#include "tests/bench/load/load.h"
#include "tests/bench/load_meta/work.h"

enum { PATIENCE_S = 60 };

struct lock_load {
    const struct meta_options *options;
    struct load_histogram latency;
    struct kw_str key, held;
    bool *holds; /* one a link */
    struct meta_link *links;
    uint64_t begin_ns, end_ns; /* pairs that end in between count */
    uint64_t begun, pairs;
};

static void key_of(struct kw_str *key, const struct meta_link *link) {
    kw_str_clear(key);
    kw_str_printf(key, "lock:%08d:%07llu", (int)getpid(), (unsigned long long)link->number);
}

static bool goes_on(const struct lock_load *load, uint64_t now) {
    return load->options->requests > 0 ? load->begun < load->options->requests : now < load->end_ns;
}

static void on_answer(struct meta_link *link, const struct meta_answer *answer) {
    struct lock_load *load = link->ctx;
    bool *holds = &load->holds[link->number - 1];
    uint64_t now = load_clock_ns();
    if (answer->failed || answer->missing) load_die("a lock was refused: %.*s", (int)answer->len, answer->text);
    key_of(&load->key, link);
    if (*holds) {
        *holds = false;
        if (now >= load->begin_ns && now <= load->end_ns) {
            load->pairs++;
            load_histogram_add(&load->latency, now - answer->tag);
        }
    } else if (answer->tag > 0) {
        *holds = true;
        kw_str_clear(&load->held);
        kw_str_append(&load->held, answer->text, answer->len);
        meta_link_request(link, META_UNLOCK, &load->key, &load->held, answer->tag);
        return;
    }
    if (!goes_on(load, now)) return;
    load->begun++;
    meta_link_request(link, META_LOCK, &load->key, NULL, now);
}

static const struct meta_owner owner = {.answered = on_answer};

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

static bool any_due(const struct lock_load *load) {
    for (uint64_t i = 0; i < load->options->clients; i++) {
        if (load->links[i].due > 0) return true;
    }
    return false;
}

void meta_work_lock(const struct meta_options *options, int epoll) {
    struct lock_load *load = kw_calloc(1, sizeof(*load));
    load->options = options;
    load->holds = kw_calloc(options->clients, sizeof(*load->holds));
    load->links =
        meta_links_open(options, &owner, load, options->targets, options->target_count, options->clients, epoll);
    load->begin_ns = load_clock_ns() + (uint64_t)(options->warmup * (double)LOAD_NS_PER_SECOND);
    load->end_ns =
        options->requests > 0 ? UINT64_MAX : load->begin_ns + (uint64_t)(options->seconds * (double)LOAD_NS_PER_SECOND);
    for (uint64_t i = 0; i < options->clients; i++) {
        meta_link_request(&load->links[i], META_LEASE, NULL, NULL, 0);
        meta_link_flush(&load->links[i]);
    }
    while (any_due(load)) {
        if (!meta_turn(epoll, PATIENCE_S * LOAD_NS_PER_SECOND)) load_die("no answer for %d s", PATIENCE_S);
    }
    uint64_t end_ns = options->requests > 0 ? load_clock_ns() : load->end_ns;
    print(load, (double)(end_ns - load->begin_ns) / (double)LOAD_NS_PER_SECOND);
    meta_links_close(load->links, options->clients);
    kw_str_deinit(&load->key);
    kw_str_deinit(&load->held);
    kw_free(load->holds);
    kw_free(load);
}
