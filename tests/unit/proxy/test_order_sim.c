/*
 * Runs the order simulator (order_sim/sim.h).
 *
 *   test_order_sim             the default seeds, as a test
 *   test_order_sim FIRST-LAST  lists the seeds that fail
 *   test_order_sim SEED        traces one seed
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "proxy/core/consistency.h"
#include "proxy/request/durable/durable.h"
#include "proxy/settings/settings.h"
#include "tests/unit/proxy/order_sim/sim.h"

enum { DEFAULT_SEEDS = 3000, START_US = 1000 * 1000, MAX_RUN_US = 60 * 1000 * 1000 };
enum { PASS_TIMER_US = 1000, DEADLINE_TIMER_US = 20 * 1000 };

struct sim sim;
struct coverage coverage;

/* SplitMix64. */
unsigned sim_random(unsigned below) {
    uint64_t x = sim.random += 0x9e3779b97f4a7c15;
    x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9;
    x = (x ^ x >> 27) * 0x94d049bb133111eb;
    return (unsigned)((x ^ x >> 31) % below);
}

uint64_t sim_now_us(void) {
    return sim.worker->clock.now_us;
}

void sim_trace(const struct op *op, const char *format, ...) {
    if (!sim.traces) return;
    printf("%9llu us: ", (unsigned long long)(sim_now_us() - START_US));
    if (op) printf("client %d, request %d (slot %d) ", op->client, (int)(op - sim.ops[op->client]), op->slot);
    va_list args;
    va_start(args, format);
    vprintf(format, args);
    va_end(args);
    putchar('\n');
}

void sim_check(bool condition, const struct op *op, const char *violation) {
    if (condition || sim.violation) return;
    sim_trace(op, "VIOLATION: %s", violation);
    sim.violation = violation;
}

/* ---- One seed */

/* Moves each link's packets a random distance: to the node, through it, and back. */
static void move_packets(void) {
    for (unsigned i = 0; i < sim.link_count; i++) {
        struct link *link = sim.links[i];
        if (!link->is_lost && sim_random(4) == 0) driver_confirm(link);
        if (link->is_lost ? link->executed == link->written : link->read == link->queued) continue;
        for (unsigned left = sim_random(4); left > 0 && !link->is_lost; left--)
            link->written += link->written < link->queued;
        for (unsigned left = sim_random(3); left > 0; left--) nodes_run_packet(link);
        for (unsigned left = sim_random(3); left > 0; left--) driver_read_reply(link);
    }
}

/* The faults end with the clients' last commands, so that every request can finish. */
static void run_iteration(unsigned fault_period) {
    int client = (int)sim_random(CLIENTS);
    if (sim.issued[client] < OPS_PER_CLIENT) {
        if (sim_random(sim.pipelines[client].order.head ? 16 : 2) == 0) clients_issue(client);
        if (sim_random(fault_period) == 0) nodes_inject_fault();
    }
    move_packets();
    batches_advance();
    if (sim_random(4) == 0) driver_finish_delegated(client);
    if (sim_random(8) == 0) nodes_advance_migration((int)sim_random(SLOTS));
    if (sim_random(64) == 0) driver_refresh_topology();
    driver_run_passes(false);
}

static void run_until_idle(void) {
    unsigned fault_period = 2 + sim_random(12);
    while (sim.replies < CLIENTS * OPS_PER_CLIENT && !sim.violation) {
        uint64_t before_us = sim_now_us(), now_us = before_us + sim_random(400);
        sim.worker->clock.now_us = now_us;
        run_iteration(fault_period);
        if (now_us / PASS_TIMER_US != before_us / PASS_TIMER_US) driver_run_passes(true);
        if (now_us / DEADLINE_TIMER_US != before_us / DEADLINE_TIMER_US) driver_check_deadlines();
        sim_check(now_us < START_US + MAX_RUN_US, NULL, "a request never gets its reply");
    }
    /* A command can still run after its client has got an error. */
    sim.worker->clock.now_us += MAX_RUN_US;
    for (unsigned i = 0; i < sim.link_count; i++) {
        struct link *link = sim.links[i];
        if (!link->is_lost) link->written = link->queued;
        while (link->executed < link->written) nodes_run_packet(link);
    }
}

/* Consecutive seeds take the combinations of `consistency` and `durable` in turn. */
static void configure(unsigned seed, struct kw_limits *limits) {
    sim.strict = seed % STRICTNESSES;
    sim.durable = seed / STRICTNESSES % DURABILITIES;
    sim.lacks_leases = sim.durable != DURABLE_AUTO && sim_random(2);
    coverage.seeds[sim.strict][sim.durable]++;
    limits->consistency = sim.strict == STRICT_PROXY ? KW_CONSISTENCY_STRICT : KW_CONSISTENCY_PER_SLOT;
    if (sim.strict == STRICT_DEFAULT) limits->consistency = KW_CONSISTENCY_DEFAULT;
    limits->read_from = sim.strict == STRICT_DEFAULT && sim_random(2) ? KW_READ_REPLICA : KW_READ_PRIMARY;
    limits->durable = (struct kw_durability){.is_auto = sim.durable == DURABLE_AUTO,
                                             .replicas = sim.durable == DURABLE_REPLICAS,
                                             .in_sync = sim.durable == DURABLE_IN_SYNC};
    for (unsigned client = 0; client < CLIENTS; client++) {
        struct kw_pipeline *pipeline = &sim.pipelines[client];
        if (sim.strict == STRICT_USER && sim_random(2)) pipeline->consistency = KW_CONSISTENCY_STRICT;
        pipeline->tracking = pipeline->caches = sim_random(16) == 0;
        kw_durable_set_user(pipeline, (struct kw_durability){.in_sync = sim.durable == DURABLE_USER && sim_random(2)});
    }
}

static void set_up(unsigned seed, bool traces) {
    static struct kw_limits limits;
    static struct kw_server server = {.limits = &limits};
    static struct batch batches[MAX_BATCHES];
    for (size_t i = 0; i < MAX_BATCHES; i++) batches[i].state = batches[i].count = 0;
    sim =
        (struct sim){.random = seed, .traces = traces, .worker = kw_calloc(1, sizeof(*sim.worker)), .queued = batches};
    sim.module = sim_random(2) ? MODULE : sim_random(2) ? MODULE_WITHOUT_CHAINS : NO_MODULE;
    sim.has_only_locks = sim.module != NO_MODULE && sim_random(3) == 0;
    sim.crashes_often = sim.module != NO_MODULE && !sim.has_only_locks && sim_random(2);
    sim.has_database = sim_random(3) == 0;
    limits.resend_writes = true;
    limits.request_timeout_us = sim.has_only_locks ? 5000 * 1000 : 100 * 1000;
    server.may_lock = sim.module != NO_MODULE && sim_random(4) > 0;
    server.is_per_slot_by_default = !server.may_lock;
    sim.worker->server = &server;
    sim.worker->links.module = sim.module == NO_MODULE ? KW_MODULE_ABSENT : KW_MODULE_LOADED;
    sim.worker->pool = kw_pool_new();
    sim.worker->clock = (struct kw_worker_clock){.now_us = START_US, .now_valid = true};
    for (unsigned client = 0; client < CLIENTS; client++)
        sim.pipelines[client] = (struct kw_pipeline){.worker = sim.worker, .id = client};
    configure(seed, &limits);
    for (int slot = 0; slot < SLOTS; slot++) sim.slots[slot] = (struct slot){(int)sim_random(NODES), NO_NODE, 0};
    driver_refresh_topology();
    sim_trace(NULL, "module %d, only locks %d, database %d, strict %d, durable %d", sim.module, sim.has_only_locks,
              sim.has_database, sim.strict, sim.durable);
}

/* Returns the seed's violation, or NULL. The requests of a seed that fails are leaked. */
static const char *run_seed(unsigned seed, bool traces) {
    set_up(seed, traces);
    run_until_idle();
    if (!sim.violation) history_check();
    for (unsigned i = 0; i < sim.link_count; i++) kw_free(sim.links[i]);
    if (sim.violation) return sim.violation;
    kw_free((void *)sim.worker->order.waiting);
    kw_request_pool_deinit(sim.worker);
    kw_pool_free(sim.worker->pool);
    kw_free(sim.worker);
    return NULL;
}

/* ---- The program */

/* Returns the number of seeds that fail. Stops after a few. */
static unsigned run_seeds(unsigned first, unsigned last) {
    enum { MAX_FAILURES = 3 };
    unsigned failures = 0;
    for (unsigned seed = first; seed <= last && failures < MAX_FAILURES; seed++) {
        const char *violation = run_seed(seed, false);
        if (violation) printf("Seed %u has a violation: %s\n", seed, violation);
        failures += violation != NULL;
    }
    return failures;
}

static void test_invariants(void **state KW_UNUSED) {
    assert_int_equal(run_seeds(1, DEFAULT_SEEDS), 0);
}

static void test_every_rule_has_applied(void **state KW_UNUSED) {
    for (int hold = KW_HOLD_NONE + 1; hold < KW_HOLD_COUNT; hold++) {
        if (coverage.holds[hold] == 0) fail_msg("No request was held for reason %d", hold);
    }
    assert_true(coverage.chains > 0 && coverage.multis > 0);
    assert_true(coverage.restarts > 0 && coverage.strict_bundles > 0);
    assert_true(coverage.overtaken > 0 && coverage.in_doubt > 0 && coverage.expired > 0);
    for (size_t decision = 0; decision < KW_ARRAY_LEN(coverage.decisions); decision++)
        assert_true(coverage.decisions[decision] > 0);
    assert_true(coverage.undone_writes > 0 && coverage.kept_reads > 0);
    assert_true(coverage.gate_waits > 0 && coverage.returned > 0 && coverage.renewals > 0);
    assert_true(coverage.hopeless > 0 && coverage.shared_timeouts > 0);
    assert_true(coverage.timed_reads > 0 && coverage.timed_parts > 0 && coverage.repeated_reads > 0);
    assert_true(coverage.batches_aborted > 0 && coverage.batches_overlapped > 0 && coverage.retried_txns > 0);
}

static void test_every_setting_has_applied(void **state KW_UNUSED) {
    for (int strict = 0; strict < STRICTNESSES; strict++) {
        for (int durable = 0; durable < DURABILITIES; durable++) {
            assert_true(coverage.seeds[strict][durable] > 0);
            assert_int_equal(coverage.confirmed[strict][durable] > 0, durable != DURABLE_NONE);
        }
    }
}

/* tests/tools/check_structure.py keeps this list complete. No client's request is KW_REQF_INTERNAL. */
static void test_every_flag_that_order_reads_was_set(void **state KW_UNUSED) {
    const uint32_t flags = KW_REQF_ADMIN | KW_REQF_ANY_SLOT | KW_REQF_BATCHABLE | KW_REQF_CACHED | KW_REQF_DURABLE |
                           KW_REQF_EXCLUSIVE | KW_REQF_LOCAL | KW_REQF_MULTIKEY | KW_REQF_PUBLISH | KW_REQF_PUSHES |
                           KW_REQF_READONLY | KW_REQF_READS_TIME | KW_REQF_RUN | KW_REQF_RUNS_SCRIPTS | KW_REQF_SCRIPT |
                           KW_REQF_SHARD | KW_REQF_STEPS | KW_REQF_STORES | KW_REQF_STRICT | KW_REQF_UNBOUNDED |
                           KW_REQF_WATCH | KW_REQF_WRAPPED_SCRIPT;
    assert_int_equal(flags & ~coverage.flags, 0);
}

int main(int argc, char **argv) {
    /* After a violation, LeakSanitizer ends the process without flushing its output. */
    (void)setvbuf(stdout, NULL, _IOLBF, 0);
    if (argc > 1) {
        char *end;
        unsigned first = (unsigned)strtoul(argv[1], &end, 10);
        if (*end != '-') return run_seed(first, true) != NULL;
        return run_seeds(first, (unsigned)strtoul(end + 1, NULL, 10)) > 0;
    }
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_invariants), cmocka_unit_test(test_every_rule_has_applied),
                                       cmocka_unit_test(test_every_setting_has_applied),
                                       cmocka_unit_test(test_every_flag_that_order_reads_was_set)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
