/* Feeds made-up workloads through a proxy's sampler and the leader's learner, under a fake clock. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "cluster/txn/learner.h"

static struct kw_sampler proxy, leader;
static struct kw_learner *learner;
static struct kw_learner_policy policy;
static struct kw_families *families;
static uint64_t now_ms;
static unsigned seed, next_id, population, skew;
static char proposed[4096]; /* every pattern that was ever proposed, each followed by a space */

static void set_families(const char *lines) {
    char why[200];
    kw_families_free(families);
    policy.families = families = kw_families_new(lines, why, sizeof(why));
    assert_non_null(families);
}

static int start_over(void **state KW_UNUSED) {
    kw_learner_free(learner);
    learner = kw_learner_new();
    policy = (struct kw_learner_policy){.deny = ""};
    set_families("");
    proposed[0] = '\0';
    population = 1;
    skew = 0;
    return 0;
}

/* Samples one operation on the space-separated keys. */
KW_PRINTF(1, 2) static void use(const char *format, ...) {
    char keys[1024];
    va_list args;
    va_start(args, format);
    vsnprintf(keys, sizeof(keys), format, args);
    va_end(args);
    struct kw_sample sample = {.weight = 1, .attempts = 1, .us = 1000};
    for (char *key = keys; *key; key += strspn(key, " ")) {
        struct kw_arg name = {key, strcspn(key, " ")};
        key += name.len;
        kw_sample_add_key(&sample, name);
    }
    kw_sampler_add(&proxy, &sample);
}

/* Returns a member of the population. With a skew of 1, ranks follow Zipf's law. With 2, the first has 50%. */
static unsigned pick(void) {
    for (;;) {
        unsigned rank = (unsigned)rand_r(&seed), octave = (unsigned)rand_r(&seed) % 17;
        if (skew == 0) return rank % population;
        if (skew == 2) octave = (unsigned)__builtin_ctz((unsigned)rand_r(&seed) | 1 << 16);
        rank = (1U << octave) - 1 + rank % (1U << octave);
        if (rank < population) return rank;
    }
}

static void run(void (*workload)(void), unsigned per_second, unsigned seconds) {
    while (seconds--) {
        struct kw_str report = {0};
        const struct kw_prefix_row *row;
        for (unsigned i = 0; i < per_second; i++) workload();
        kw_sampler_drain(&proxy, &report);
        assert_true(report.len <= sizeof(proxy));
        assert_true(kw_sampler_merge(&leader, (struct kw_arg){report.data, report.len}));
        kw_str_deinit(&report);
        kw_learner_update(learner, &leader, &policy, now_ms += 1000);
        for (size_t i = 0; (row = kw_learner_row(learner, i)); i++) {
            size_t len = strlen(proposed);
            if (row->verdict == KW_VERDICT_MOVE && !strstr(proposed, row->pattern))
                snprintf(proposed + len, sizeof(proposed) - len, "%s ", row->pattern);
        }
    }
}

static const struct kw_prefix_row *assert_first_row(const char *pattern, enum kw_verdict verdict) {
    const struct kw_prefix_row *row = kw_learner_row(learner, 0);
    assert_non_null(row);
    assert_string_equal(row->pattern, pattern);
    assert_int_equal(row->verdict, verdict);
    return row;
}

/* ---- Workloads */

static void bullmq(void) {
    char q[32];
    unsigned job = next_id++;
    snprintf(q, sizeof(q), "bull:q%u", pick());
    use("%s:wait %s:meta %s:id %s:events %s:marker %s:paused %s:%u", q, q, q, q, q, q, q, job);
    use("%s:wait %s:active %s:stalled %s:meta %s: %s:%u %s:%u:lock", q, q, q, q, q, q, job, q, job);
    use("%s:active %s:completed %s:delayed %s:paused %s:limiter %s:pc %s:prioritized", q, q, q, q, q, q, q);
    if (job % 8 == 0) use("%s:%u %s:%u:logs", q, job, q, job);
}

/* A worker with a backlog. Each call finishes one job and takes the next. */
static void bullmq_backlog(void) {
    unsigned job = next_id++;
    use("b:m:wait b:m:active b:m:pc b:m:events b:m:stalled b:m:meta b:m:%u b:m:%u:lock b:m:%u", job, job, job + 1);
}

static void bullmq_flows(void) {
    unsigned job = next_id++;
    bullmq();
    use("bull:a:active bull:a:meta bull:a:completed bull:a:events bull:a:%u bull:b:wait bull:b:meta bull:b:%u", job,
        job);
}

static void idle_rq(void) {
    use("rq:queue:high rq:queue:low");
}

static void rq(void) {
    unsigned job = next_id++, worker = pick();
    const char *q = job % 2 ? "high" : "low";
    idle_rq();
    use("rq:worker:f%u rq:job:a%u rq:wip:%s", worker, job, q);
    use("rq:worker:f%u rq:job:a%u rq:results:a%u rq:finished:%s rq:wip:%s", worker, job, job, q, q);
    use("rq:worker:f%u rq:suspended", worker);
}

static void laravel(void) {
    use("queues:default:delayed queues:default queues:default:notify");
    use("queues:default queues:default:reserved queues:default:notify");
}

static void named_laravel_queues(void) {
    char q[32];
    unsigned number = pick();
    snprintf(q, sizeof(q), "queues:%c%c", 'a' + number / 26, 'a' + number % 26);
    if (kw_families_classify(families, q, strlen(q)) == KW_FAMILY_NONE) use("%s %s:reserved %s:notify", q, q, q);
}

static void celery(void) {
    use("unacked_index unacked");
    use("celery celery\x06\x16%d low", 3);
}

static void bank(void) {
    unsigned from = pick(), to = pick();
    if (from != to) use("bank:account:%u bank:account:%u", from, to);
}

static void bank_with_ledger(void) {
    unsigned from = pick(), to = pick();
    if (from != to) use("bank:ledger bank:account:%u bank:account:%u", from, to);
}

static void bank_with_fees(void) {
    unsigned from = pick(), to = pick();
    if (from != to) use("bank:ledger bank:fees bank:account:%u bank:account:%u", from, to);
    if (next_id++ % 4 == 0) use("bank:ledger bank:fees");
}

static void deposits_with_fees(void) {
    unsigned account = pick();
    use("bank:ledger bank:fees bank:%u:balance bank:%u:history", account, account);
}

static void users_with_bare_keys(void) {
    unsigned user = pick();
    use("user:%u user:%u:cart", user, user);
}

/* Each tenant has a data set. */
static void tenants(void) {
    char t[32];
    unsigned row = next_id++;
    snprintf(t, sizeof(t), "tenant:%u", pick());
    use("%s:%u %s:a%u %s:b%u %s:c%u %s:d%u %s:e%u", t, row, t, row, t, row, t, row, t, row, t, row);
}

/* All keys begin with the application's name. Two of them are used together, and it also has a queue. */
static void application(void) {
    char key[32];
    struct kw_sample reads = {.weight = 64};
    snprintf(key, sizeof(key), "shop:customer:%u", next_id++);
    kw_sample_add_key(&reads, kw_arg_of(key));
    kw_sampler_add(&proxy, &reads);
    use("shop:orders shop:revenue");
    use("shop:mail:wait shop:mail:active");
}

static void cache(void) {
    struct kw_str keys = {0};
    for (int i = 0; i < 10; i++) {
        char key[32];
        snprintf(key, sizeof(key), "cache:page:p%u ", pick());
        if (!keys.len || !strstr(keys.data, key)) kw_str_append_text(&keys, key);
    }
    use("%s", keys.data);
    kw_str_deinit(&keys);
}

static void users(void) {
    unsigned user = pick();
    use("user:%u:cart user:%u:profile", user, user);
}

static void queue_beside_a_bank(void) {
    population = 100000;
    for (int i = 0; i < 1000; i++) bank();
    laravel();
}

static void queue_with_many_reads(void) {
    struct kw_sample reads = {.weight = 5000};
    kw_sample_add_key(&reads, kw_arg_of("queues:default:size"));
    kw_sampler_add(&proxy, &reads);
    laravel();
}

/* ---- Tests */

static void test_queues_are_learned_after_three_windows(void **state) {
    static const struct {
        void (*workload)(void);
        unsigned population;
        const char *patterns;
    } cases[] = {{bullmq, 1, "{bull:q0}:* "},
                 {bullmq_flows, 2, "{bull}:* "},
                 {rq, 1, "{rq}:* "},
                 {rq, 64, "{rq}:* "},
                 {idle_rq, 1, "{rq:queue}:* "},
                 {laravel, 1, "{queues:default}* "},
                 {bullmq_backlog, 1, "{b:m}:* "},
                 {bullmq, 40, "bull:{*}:* "},
                 {bullmq, 5000, "bull:{*}:* "}};
    for (size_t i = 0; i < 2 * KW_ARRAY_LEN(cases); i++) {
        start_over(state);
        population = cases[i / 2].population;
        run(cases[i / 2].workload, i % 2 ? 1000 : 5, 6);
        assert_string_equal(proposed, "");
        run(cases[i / 2].workload, i % 2 ? 1000 : 5, i % 2 ? 1 : 15);
        assert_string_equal(proposed, cases[i / 2].patterns);
    }
}

static void test_each_of_twenty_queues_gets_a_family(void **state KW_UNUSED) {
    char pattern[32];
    population = 20;
    run(bullmq, 500, 30);
    for (unsigned i = 0; i < population; i++) {
        snprintf(pattern, sizeof(pattern), "{bull:q%u}:*", i);
        assert_non_null(strstr(proposed, pattern));
    }
    assert_null(strstr(proposed, "{bull}"));
}

static void test_each_of_a_hundred_named_queues_gets_a_family(void **state KW_UNUSED) {
    struct kw_str lines = {0};
    const struct kw_prefix_row *row;
    population = 100;
    for (unsigned second = 0; second < 400 && kw_families_count(families) < population; second++) {
        /* The leader creates one family per second, after which that queue is no longer sampled. */
        run(named_laravel_queues, 200, 1);
        size_t i = 0;
        while ((row = kw_learner_row(learner, i)) && row->verdict != KW_VERDICT_MOVE) i++;
        if (!row) continue;
        kw_str_printf(&lines, "%s %s reason x\n", row->name, row->pattern);
        set_families(lines.data);
    }
    assert_int_equal(kw_families_count(families), population);
    kw_str_deinit(&lines);
}

static void test_parallel_workloads_stay_distributed(void **state) {
    static void (*const workloads[])(void) = {bank,  bank_with_ledger,     bank_with_fees, deposits_with_fees, cache,
                                              users, users_with_bare_keys, tenants};
    static const unsigned populations[] = {100, 1000, 100000}, rates[] = {15, 300};
    for (unsigned i = 0; i < 3 * 3 * 2; i++) {
        for (size_t w = 0; w < KW_ARRAY_LEN(workloads); w++) {
            start_over(state);
            population = populations[i % 3];
            skew = i / 3 % 3;
            run(workloads[w], rates[i / 9], 70);
            if (proposed[0])
                fail_msg("workload %zu, %u keys, skew %u, %u/s: %s", w, population, skew, rates[i / 9], proposed);
        }
    }
}

static void test_an_application_prefix_stays_distributed(void **state KW_UNUSED) {
    run(application, 20, 10);
    assert_first_row("{shop}:*", KW_VERDICT_DATA_SET);
    assert_string_equal(proposed, "{shop:mail}:* ");
}

static void test_rows_explain_distributed_workloads(void **state) {
    population = 1000;
    run(users, 100, 10);
    assert_first_row("user:{*}:*", KW_VERDICT_MANY_GROUPS);
    start_over(state);
    run(celery, 500, 10);
    const struct kw_prefix_row *row = kw_learner_row(learner, 0);
    assert_int_equal(row->verdict, KW_VERDICT_NO_PREFIX);
    assert_int_equal(row->per_second, 1000);
    assert_int_equal(row->us, 10 * 1000 * 1000);
    run(celery, 0, 60);
    assert_null(kw_learner_row(learner, 0));
}

static void test_a_burst_is_not_enough(void **state KW_UNUSED) {
    run(laravel, 5000, 2);
    run(laravel, 0, 30);
    assert_string_equal(proposed, "");
}

static void test_a_busy_application_does_not_hide_a_slow_queue(void **state KW_UNUSED) {
    run(queue_beside_a_bank, 10, 12);
    assert_string_equal(proposed, "{queues:default}* ");
    assert_first_row("{bank:account}:*", KW_VERDICT_PARALLEL);
}

static void test_guards(void **state KW_UNUSED) {
    const char *pattern = "{queues:default}*";
    run(queue_with_many_reads, 20, 10);
    assert_first_row(pattern, KW_VERDICT_BUSY);
    policy.obstacle = "No.";
    run(laravel, 20, 6);
    assert_string_equal(assert_first_row(pattern, KW_VERDICT_ADVISED)->reason, "No.");
    policy.obstacle = NULL;
    static const char *const deny_lists[] = {"queues:", "a queues:*", "queues:default:delayed b", "*"};
    for (size_t i = 0; i < KW_ARRAY_LEN(deny_lists); i++) {
        policy.deny = deny_lists[i];
        run(laravel, 20, 1);
        assert_first_row(pattern, KW_VERDICT_DENIED);
    }
    policy.deny = "queues:mail  bull";
    kw_learner_postpone(learner, pattern, KW_VERDICT_TOO_LARGE, "Too large.", now_ms + 2000);
    run(laravel, 20, 1);
    assert_first_row(pattern, KW_VERDICT_TOO_LARGE);
    assert_string_equal(proposed, "");
    run(laravel, 20, 1);
    assert_first_row(pattern, KW_VERDICT_MOVE);
}

static void test_families_never_nest(void **state KW_UNUSED) {
    static const struct {
        const char *families, *name;
        enum kw_verdict verdict;
    } cases[] = {
        {"other {rqx}:*", "rq", KW_VERDICT_MOVE},
        {"first {rq:queue}:* reason x", "first", KW_VERDICT_MOVE},
        {"first {rq:queue}:*", "rq", KW_VERDICT_OVERLAPS},
        {"a {rq:queue}:* reason x\nb {rq:job}:* reason x", "rq", KW_VERDICT_OVERLAPS},
        {"wide {r}* reason x", "rq", KW_VERDICT_OVERLAPS},
        {"each rq:{*}:*", "rq", KW_VERDICT_OVERLAPS},
        {"rq {unrelated}:*", "rq", KW_VERDICT_OVERLAPS},
        {"rq {rq}:* tag reserved", "rq", KW_VERDICT_DELETED},
        {"part {rq:queue}:* tag reserved", "rq", KW_VERDICT_DELETED},
        {"each rq:{*}:* tag reserved", "rq", KW_VERDICT_DELETED},
        {"other {rqx}:* tag reserved", "rq", KW_VERDICT_MOVE},
        {"first {rq:a}:* reason x\nfirst {rq:a:b}:* tag reserved", "first", KW_VERDICT_MOVE},
        {"each rq:a:{*}:* reason x", "rq", KW_VERDICT_OVERLAPS},
        {"rq {rq}:* reason x", "rq", KW_VERDICT_COLOCATED},
    };
    run(rq, 20, 10);
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        set_families(cases[i].families);
        run(rq, 20, 1);
        assert_string_equal(assert_first_row("{rq}:*", cases[i].verdict)->name, cases[i].name);
    }
}

static void test_prefixes(void **state KW_UNUSED) {
    static const char *const cases[][4] = {
        {"a:b:c", "a:b:d", "a:b:e", "a:b"},
        {"a:b", "a:b:c", "a:b:d", "a:b"},
        {"a:b:c", "a:b", "", "a:b"},
        {"a:bc", "a:b", "a:b:c", "a"},
        {"a:{b}:c", "a:{b}:d", "", "a"},
        {"a'b:c", "a'b:d", "", ""},
        {"-a:b", "-a:c", "", ""},
        {"ab", "ac", "", ""},
        {"a:", "a:b", "", "a"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_sample sample = {0};
        for (int k = 0; k < 3; k++) kw_sample_add_key(&sample, kw_arg_of(cases[i][k]));
        if (!kw_arg_equals(kw_sample_prefix(&sample), cases[i][3])) fail_msg("case %zu", i);
    }
}

static void test_any_report_is_safe(void **state KW_UNUSED) {
    for (int i = 0; i < 20000; i++) {
        unsigned char bytes[sizeof(struct kw_sample)];
        for (size_t at = 0; at < sizeof(bytes); at++) bytes[at] = (unsigned char)"a::b\0\1\xff"[rand_r(&seed) % 7];
        (void)kw_sampler_merge(&leader, (struct kw_arg){(char *)bytes, sizeof(bytes) - (i % 100 == 0)});
        if (i % 500 == 0) run(celery, 0, 1);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_queues_are_learned_after_three_windows),
        cmocka_unit_test_setup(test_each_of_twenty_queues_gets_a_family, start_over),
        cmocka_unit_test_setup(test_each_of_a_hundred_named_queues_gets_a_family, start_over),
        cmocka_unit_test(test_parallel_workloads_stay_distributed),
        cmocka_unit_test_setup(test_an_application_prefix_stays_distributed, start_over),
        cmocka_unit_test_setup(test_rows_explain_distributed_workloads, start_over),
        cmocka_unit_test_setup(test_a_burst_is_not_enough, start_over),
        cmocka_unit_test_setup(test_a_busy_application_does_not_hide_a_slow_queue, start_over),
        cmocka_unit_test_setup(test_guards, start_over),
        cmocka_unit_test_setup(test_families_never_nest, start_over),
        cmocka_unit_test(test_prefixes),
        cmocka_unit_test_setup(test_any_report_is_safe, start_over),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
