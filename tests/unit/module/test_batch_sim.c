/*
 * Runs queued batches in a simulated cluster, with the real coordinator, recovery, node code and ages of keys.
 *
 * Clients send batches that write, read-only batches, single commands, and reads that are validated by their ages.
 * Messages are delayed for longer than a tombstone lasts, or are lost. Primaries crash, restart or are demoted, and
 * lose what their replicas lack. Proxies die, also together with a primary, and all clocks differ.
 *
 * batch_sim/history.c then checks strict serializability, atomicity, that nothing has run twice, and that no aborted
 * batch has had an effect. No lock, key or allocation may remain. A failure prints its seed.
 *
 * Usage: test_batch_sim [FIRST_SEED [LAST_SEED]]
 */
#include <inttypes.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "batch_sim/sim.h"
#include "module/lib/assert.h"

enum { DEFAULT_SEEDS = 8000, MAX_EVENTS = 1024, FAULTY_S = 6, LIMIT_S = 400 };

struct event {
    uint64_t due_us, serial;
    enum event_kind kind;
    int target;
    struct message *message; /* owned, or NULL */
};

struct simulation sim;

static struct event events[MAX_EVENTS];
static size_t event_count;
static uint64_t last_serial, first_seed = 1, last_seed = DEFAULT_SEEDS;

unsigned below(unsigned limit) {
    sim.random = sim.random * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(sim.random >> 33) % limit;
}

bool one_in(unsigned odds) {
    return odds > 0 && below(odds) == 0;
}

void report_violation(const char *what) {
    print_error("Seed %" PRIu64 " has a violation: %s\n", sim.seed, what);
    fail();
    abort(); /* not reached */
}

/* The long delays are those after which a part stalls, is recovered, or has lost its tombstone. */
uint64_t network_delay_us(void) {
    if (!sim.has_faults || !one_in(sim.delay_odds)) return 20 + below(one_in(8) ? 5 * MS : 300);
    static const unsigned longest_ms[] = {20, 300, 1000, 3000, 45000, 80000};
    return (uint64_t)below(longest_ms[below(KW_ARRAY_LEN(longest_ms))]) * MS;
}

/* ---- Events */

void post(enum event_kind kind, uint64_t delay_us, int target, struct message *message) {
    check(event_count < MAX_EVENTS, "too many events are pending");
    events[event_count++] = (struct event){sim.now_us + delay_us, ++last_serial, kind, target, message};
}

static bool is_earlier(const struct event *event, const struct event *other) {
    return event->due_us != other->due_us ? event->due_us < other->due_us : event->serial < other->serial;
}

static void run_until(uint64_t end_us) {
    while (event_count > 0) {
        size_t first = 0;
        for (size_t i = 1; i < event_count; i++)
            if (is_earlier(&events[i], &events[first])) first = i;
        struct event event = events[first];
        if (event.due_us > end_us) break;
        events[first] = events[--event_count];
        sim.now_us = event.due_us;

        if (event.kind == REPLY_ARRIVES || event.kind == ACTOR_WAKES || event.kind == CLIENT_STARTS)
            proxies_on_event(event.kind, event.target, event.message);
        else
            servers_on_event(event.kind, event.target, event.message);
    }
    sim.now_us = end_us;
}

/* ---- One seed */

static unsigned pick_odds(unsigned low, unsigned high) {
    return one_in(4) ? 0 : low + below(high - low);
}

static void inject_fault(void) {
    unsigned kind = below(4);
    if (kind != 0) servers_inject_fault((int)below(SHARDS));
    if (kind <= 1) proxies_kill_some();
}

/* Most of the work is done within milliseconds, unless it meets a fault. So the pauses grow. */
static void run_with_faults(void) {
    unsigned fault_odds = pick_odds(2, 12);
    for (uint64_t start_us = sim.now_us; sim.now_us - start_us < (uint64_t)FAULTY_S * SECOND;) {
        run_until(sim.now_us + 1 + below(2 * MS + (unsigned)(sim.now_us - start_us) / 4));
        if (one_in(fault_odds)) inject_fault();
        servers_tick();
        proxies_sweep();
    }
}

static void run_seed(uint64_t seed) {
    sim = (struct simulation){.seed = seed, .random = seed * 0x9e3779b97f4a7c15ULL, .total = sim.total};
    sim.now_us = (uint64_t)100 * SECOND;
    sim.has_faults = true;
    sim.loss_odds = pick_odds(8, 100);
    sim.delay_odds = pick_odds(8, 100);
    sim.stall_odds = one_in(2) ? 0 : 2 + below(8);
    sim.ambush_odds = one_in(2) ? 0 : 4 + below(40);
    sim.waiter_odds = pick_odds(1, 4);
    servers_start();
    proxies_start();
    run_with_faults();

    sim.has_faults = false;
    for (uint64_t start_us = sim.now_us; event_count > 0 || !proxies_are_idle() || !servers_are_clean();) {
        check(sim.now_us - start_us < (uint64_t)LIMIT_S * SECOND, "a part, a key or a lock remains forever");
        run_until(sim.now_us + 200 * MS + below(2 * SECOND));
        servers_tick();
        proxies_sweep();
    }
    history_check();
    servers_stop();
    check(kw_module_assert_failures == 0, "an assertion of the module has failed");
}

static void test_batches_are_strictly_serializable(void **state KW_UNUSED) {
    for (uint64_t seed = first_seed; seed <= last_seed; seed++) run_seed(seed);

    const struct statistics *total = &sim.total;
    print_message("%zu commits (%zu read-only, %zu by a recovery), %zu aborts, %zu overtaken, %zu validated reads, %zu "
                  "stages, %zu inherited scripts\n",
                  total->commits, total->read_only_commits, total->recovered_commits, total->aborts, total->overtaken,
                  total->aged_reads, total->stages, total->inherited_scripts);
    if (last_seed - first_seed + 1 < DEFAULT_SEEDS) return;
    assert_true(total->aborts && total->read_only_commits && total->recovered_commits);
    assert_true(total->overtaken && total->aged_reads && total->stages && total->inherited_scripts);
}

int main(int argc, char **argv) {
    if (argc > 1) first_seed = last_seed = strtoull(argv[1], NULL, 10);
    if (argc > 2) last_seed = strtoull(argv[2], NULL, 10);
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_batches_are_strictly_serializable)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
