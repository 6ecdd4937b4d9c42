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
#include "cluster/family_learning/learner.h"

static struct kw_sampler proxy, leader;
static struct kw_learner *learner;
static struct kw_learner_policy policy;
static struct kw_families *families;
static uint64_t now_ms;
static unsigned seed, next_id, population, skew;
static uint8_t traits;      /* of each new sample */
static char proposed[4096]; /* every prefix that was ever proposed, each followed by a space */

static void set_families(const char *lines) {
    char why[200];
    kw_families_free(families);
    policy.families = families = kw_families_new(lines, why, sizeof(why));
    assert_non_null(families);
}

static int start_over(void **state KW_UNUSED) {
    kw_learner_free(learner);
    learner = kw_learner_new();
    policy = (struct kw_learner_policy){.deny = "", .has_service = true};
    set_families("");
    proposed[0] = '\0';
    population = 1;
    skew = 0;
    traits = 0;
    return 0;
}

/* Returns a sample of the space-separated keys. A + stands for a space in a name. */
static struct kw_sample sample_of(char *keys) {
    struct kw_sample sample = {.weight = 1, .attempts = 1, .us = 1000, .traits = traits};
    struct kw_arg names[KW_SAMPLE_KEYS];
    size_t count = 0;
    for (char *key = keys; *key; key += strspn(key, " ")) {
        names[count] = (struct kw_arg){key, strcspn(key, " ")};
        key += names[count++].len;
    }
    for (char *at = keys; (at = strchr(at, '+'));) *at = ' ';
    kw_sampler_set_keys(&sample, names, count);
    return sample;
}

KW_PRINTF(1, 2) static void use(const char *format, ...) {
    char keys[1024];
    va_list args;
    va_start(args, format);
    vsnprintf(keys, sizeof(keys), format, args);
    va_end(args);
    struct kw_sample sample = sample_of(keys);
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
        for (unsigned i = 0; i < per_second; i++) workload();
        kw_sampler_drain(&proxy, &report);
        assert_true(report.len <= sizeof(proxy));
        assert_true(kw_sampler_merge(&leader, (struct kw_arg){report.data, report.len}));
        kw_str_deinit(&report);
        kw_learner_update(learner, &leader, &policy, now_ms += 1000);
        for (size_t i = 0; i < KW_LEARNER_QUEUES; i++) {
            const struct kw_queue_state *state = &kw_learner_queues(learner)[i];
            char word[KW_QUEUE_PATTERN_SIZE];
            size_t len = strlen(proposed);
            snprintf(word, sizeof(word), "%s ", state->queue.prefix);
            if (state->is_due && !strstr(proposed, word)) snprintf(proposed + len, sizeof(proposed) - len, "%s", word);
        }
    }
}

static const struct kw_prefix_row *assert_first_row(const char *keys, enum kw_verdict verdict) {
    const struct kw_prefix_row *row = kw_learner_row(learner, 0);
    assert_non_null(row);
    assert_string_equal(row->keys, keys);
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

static void bullmq_flows(void) {
    unsigned job = next_id++;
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

static void fixed_keys(void) {
    use("tasks:default:delayed tasks:default tasks:default:notify");
    use("tasks:default tasks:default:reserved tasks:default:notify");
}

static void laravel_beside_bullmq(void) {
    use("queues:default queues:default:notify");
    bullmq();
}

static void broker(void) {
    use("pending_index pending");
    use("pending pending_index");
}

static void score(const char *boards) {
    unsigned user = pick();
    use("user:%u %s history:%u", user, boards, user);
}

static void leaderboard(void) {
    score("board");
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

/* All keys begin with the application's name. */
static void application(void) {
    use("shop:orders shop:revenue");
    use("shop:mail:wait shop:mail:paused shop:mail:meta shop:mail:id shop:mail:%u", next_id++);
    use("shop:mail:%u:lock shop:mail:stalled", next_id);
}

static void unknown_queue(void) {
    use("work:ready work:running work:task:%u", next_id++);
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
    idle_rq();
}

/* ---- Tests */

/* The metadata service asserts that it can parse the line of a learned family. */
static void assert_family_is_valid(const struct kw_queue *queue) {
    char pattern[KW_QUEUE_PATTERN_SIZE], shapes[KW_QUEUE_SHAPES_SIZE], line[1024], why[160];
    kw_queue_pattern(queue, pattern);
    kw_queue_shapes(queue, shapes);
    snprintf(line, sizeof(line), "name '%s' shapes %s hash-tag ABCD", pattern, shapes);
    struct kw_families *parsed = kw_families_new(line, why, sizeof(why));
    if (!parsed) fail_msg("%s", why);
    kw_families_free(parsed);
}

static void test_libraries_are_recognized_by_their_names(void **state KW_UNUSED) {
    static const char *const cases[][3] = {
        {"bull:mail:7:lock bull:mail:stalled", "bullmq", "bull:mail"},
        {"bull:a+b:wait bull:a+b:meta", "bullmq", "bull:a b"},
        {"bull:a:b:id bull:a:b:wait bull:a:b:paused bull:a:b:meta-paused", "bullmq", "bull:a:b"},
        {"app:mail:wait app:mail:paused app:mail:meta app:mail:id", "bullmq", "app:mail"},
        {"q:job:7 q:jobs:active", "kue", "q"},
        {"app:job:7 app:jobs:inactive app:jobs:mail:inactive app:mail:jobs", "kue", "app"},
        {"rq:queue:high rq:queue:low", "rq", "rq"},
        {"saq:mail:incomplete saq:job:mail:7 saq:mail:queued saq:abort:7", "saq", "saq"},
        {"app:mail:wait app:mail:active app:mail:7"},
        {"game:7:meta game:7:events game:7:paused game:7:id"},
        {"{bull}:mail:wait {bull}:mail:meta {bull}:mail:id {bull}:mail:paused"},
        {"bull:{mail}:wait bull:{mail}:meta"},
        {"bull:it's:wait bull:it's:meta"},
        {"bull:a:wait bull:b:wait"},
        {"q:cache:1 q:cache:2"},
        {"rq:queue:high user:7"},
        {"arq:job:7 arq:queue", "arq", "arq"},
        {"arq:7 arq:8"},
        {"dramatiq:__heartbeats__ dramatiq:default", "dramatiq", "dramatiq"},
        {"app app:__heartbeats__ app:mail.msgs app:mail", "dramatiq", "app"},
        {"app app:__heartbeats__ app:mail"},
        {"agenda:jobs:by_name:mail agenda:jobs:by_next_run_at agenda:job:", "agenda", "agenda"},
        {"shop:jobs:by_name:mail shop:jobs:by_next_run_at shop:job:", "agenda", "shop"},
        {"groupmq:mail:paused groupmq:mail:ready", "groupmq", "groupmq:mail"},
        {"groupmq:a:b:job:7 groupmq:a:b:groups groupmq:a:b:ready", "groupmq", "groupmq:a:b"},
        {"app:job:7 app:groups app:ready"},
        {"docket:queue docket:stream", "docket", "docket"},
        {"app:runs:a:7 app:progress:a:7 app:known:a:7 app:stream-id:a:7", "docket", "app"},
        {"docket:7 docket:8 docket:queue"},
        {"ci:stream ci:queue ci:runs:7 ci:runs:8"},
        {"uniquejobs:f7:QUEUED uniquejobs:f7:PRIMED", "sidekiq-unique-jobs", "uniquejobs"},
        {"queues:default queues:default:reserved", "laravel", "queues:default"},
        {"app-database-queues:a:b app-database-queues:a:b:notify", "laravel", "app-database-queues:a:b"},
        {"queues:{default} queues:{default}:notify"},
        {"queues:high queues:low"},
        {"queue:mail queue:default", "sidekiq", "queue"},
        {"queue:high queue:low"},
        {"resque:queue:default resque:queue:mail"},
        {"unacked_index unacked", "celery", "unacked"},
        {"unacked unacked:7"},
        {"user:7 user:7:notify user:7:reserved"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        char keys[256];
        snprintf(keys, sizeof(keys), "%s", cases[i][0]);
        struct kw_sample sample = sample_of(keys);
        if (!sample.queue.library != !cases[i][1]) fail_msg("%s", cases[i][0]);
        if (!cases[i][1]) continue;
        assert_true(kw_queue_is_valid(&sample.queue));
        assert_string_equal(kw_queue_library(&sample.queue), cases[i][1]);
        assert_string_equal(sample.queue.prefix, cases[i][2]);
        assert_family_is_valid(&sample.queue);
    }
}

static void test_queues_are_learned_after_three_seconds(void **state) {
    static const struct {
        void (*workload)(void);
        unsigned population;
        const char *prefixes;
    } cases[] = {{bullmq, 1, "bull:q0 "},        {rq, 64, "rq "},         {idle_rq, 1, "rq "},
                 {application, 1, "shop:mail "}, {bullmq, 40, "bull:* "}, {bullmq, 5000, "bull:* "}};
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        start_over(state);
        population = cases[i].population;
        run(cases[i].workload, 1000, 3);
        assert_string_equal(proposed, "");
        run(cases[i].workload, 1000, 5);
        assert_string_equal(proposed, cases[i].prefixes);
    }
}

static void test_two_operations_reveal_a_quiet_queue(void **state KW_UNUSED) {
    run(idle_rq, 1, 1);
    run(idle_rq, 0, 300);
    assert_string_equal(proposed, "");
    run(idle_rq, 1, 1);
    assert_string_equal(proposed, "rq ");
}

static void test_a_burst_is_not_enough(void **state KW_UNUSED) {
    run(bullmq, 5000, 2);
    run(bullmq, 0, 30);
    assert_string_equal(proposed, "");
}

static void test_each_of_twenty_queues_gets_a_family(void **state KW_UNUSED) {
    char prefix[32];
    population = 20;
    run(bullmq, 500, 10);
    for (unsigned i = 0; i < population; i++) {
        snprintf(prefix, sizeof(prefix), "bull:q%u ", i);
        assert_non_null(strstr(proposed, prefix));
    }
    assert_null(strchr(proposed, '*'));
}

static void test_queues_get_their_own_families_if_their_group_is_too_large(void **state KW_UNUSED) {
    population = 40;
    run(bullmq, 1000, 2);
    kw_learner_queue(learner, "bull:*")->refusal = (struct kw_refusal){KW_VERDICT_LONG_PAUSE, .until_ms = UINT64_MAX};
    run(bullmq, 1000, 10);
    assert_non_null(strstr(proposed, "bull:q39 "));
    assert_null(strchr(proposed, '*'));
}

static void test_each_library_counts_its_own_queues_for_a_group(void **state KW_UNUSED) {
    population = 40;
    run(laravel_beside_bullmq, 1000, 8);
    assert_non_null(strstr(proposed, "bull:* "));
    assert_non_null(strstr(proposed, "queues:default "));
}

static void test_the_queues_of_a_flow_take_the_lower_tag(void **state KW_UNUSED) {
    set_families("bull:a {bull:a}:* shapes :% hash-tag BBBB\nbull:b {bull:b}:* shapes :% hash-tag AAAA");
    run(bullmq_flows, 10, 5);
    assert_string_equal(proposed, "bull:a ");
    assert_int_equal(kw_learner_queue(learner, "bull:a")->partner, 1);
    set_families("bull:a {bull:a}:* shapes :% hash-tag AAAA\nbull:b {bull:b}:* shapes :% hash-tag AAAA");
    run(bullmq_flows, 0, 1);
    assert_false(kw_learner_queue(learner, "bull:a")->is_due || kw_learner_queue(learner, "bull:b")->is_due);
}

static void test_other_workloads_are_never_moved(void **state) {
    static void (*const workloads[])(void) = {
        bank,  bank_with_ledger, bank_with_fees, deposits_with_fees, cache,
        users, tenants,          fixed_keys,     unknown_queue,      users_with_bare_keys};
    for (unsigned i = 0; i < 3 * KW_ARRAY_LEN(workloads); i++) {
        start_over(state);
        population = 1000;
        skew = i % 3;
        run(workloads[i / 3], 100, 10);
        assert_string_equal(proposed, "");
    }
}

static void test_each_prefix_gets_one_stable_answer(void **state) {
    static const struct {
        void (*workload)(void);
        const char *keys;
        enum kw_verdict verdict;
        const char *fix;
    } cases[] = {
        {users, "user:*", KW_VERDICT_MANY_GROUPS, "keyway-cli families set user 'user:{*}:*'"},
        {users_with_bare_keys, "user:*", KW_VERDICT_PARALLEL, ""},
        {bank, "bank:account:*", KW_VERDICT_PARALLEL, ""},
        {bank_with_ledger, "bank:*", KW_VERDICT_FAN_IN, ""},
        {leaderboard, "board history:* user:*", KW_VERDICT_FAN_IN, ""},
        {fixed_keys, "tasks:default*", KW_VERDICT_FEW_KEYS, ""},
        {unknown_queue, "work:*", KW_VERDICT_SHARED_KEYS, "keyway-cli families set work '{work}:*'"},
        {broker, "pending pending_index", KW_VERDICT_FEW_KEYS, ""},
        {rq, "rq:*", KW_VERDICT_MOVE, ""},
    };
    for (size_t i = 0; i < 2 * KW_ARRAY_LEN(cases); i++) {
        start_over(state);
        population = 1000;
        run(cases[i / 2].workload, i % 2 ? 500 : 3, 10);
        for (int second = 0; second < 100; second++) {
            run(cases[i / 2].workload, i % 2 ? 500 : 3, 1);
            assert_string_equal(assert_first_row(cases[i / 2].keys, cases[i / 2].verdict)->fix, cases[i / 2].fix);
            assert_null(kw_learner_row(learner, 1));
        }
    }
}

static void board(void) {
    use("chess:board chess:played");
}

static void nested_queue(void) {
    unknown_queue();
    use("work:mail:ready work:mail:running work:mail:%u", next_id);
}

static void limiter_by_name(void) {
    char first = (char)('a' + pick() % 26), second = (char)('a' + pick() % 26);
    use("@a/limit:%c%c:7 @a/limit:%c%c:8", first, second, first, second);
}

static void unrelated_keys(void) {
    use("a%u b%u", pick(), pick());
}

static void random_words(void) {
    use("%c%c %c%c", 'a' + pick() % 26, 'a' + pick() % 26, 'A' + pick() % 26, 'a' + pick() % 26);
}

static void hundred_boards(void) {
    char name[32];
    snprintf(name, sizeof(name), "boards:%u", pick() % 100);
    score(name);
}

static void two_boards(void) {
    use("player:%u board:season board:weekly", pick() % 1000);
}

static void leaderboard_beside_a_broker(void) {
    broker();
    use("celery celery\x06\x16%d low", 3);
    for (int i = 0; i < 3; i++) leaderboard();
}

static void test_applications_without_a_prefix_get_their_own_advice(void **state KW_UNUSED) {
    population = 1000;
    run(leaderboard_beside_a_broker, 5, 12);
    const struct kw_prefix_row *row = assert_first_row("board history:* user:*", KW_VERDICT_FAN_IN);
    assert_non_null(strstr(row->reason, "such as board,"));
    assert_non_null(strstr(row->reason, "docs/develop/leaderboards.md."));
    assert_int_equal(kw_learner_row(learner, 1)->verdict, KW_VERDICT_FEW_KEYS);
    assert_int_equal(kw_learner_row(learner, 2)->verdict, KW_VERDICT_FEW_KEYS);
    assert_null(kw_learner_row(learner, 3));
}

static void test_a_family_for_shared_keys_names_the_alternative(void **state KW_UNUSED) {
    population = 1000;
    run(unknown_queue, 50, 12);
    assert_non_null(strstr(assert_first_row("work:*", KW_VERDICT_SHARED_KEYS)->reason, "split the shared keys"));
}

static void test_advice_is_a_remedy_that_can_work(void **state) {
    static const char *const one_slot = "keyway-cli families set chess '{chess}:*'", *const database = "";
    const struct {
        void (*workload)(void);
        const char *families, *keys, *fix;
        enum kw_verdict verdict;
        uint8_t traits;
    } cases[] = {
        {board, "", "chess:*", "", KW_VERDICT_FEW_KEYS, 0},
        {board, "", "chess:*", one_slot, KW_VERDICT_SHARED_KEYS, KW_SAMPLE_SPANS_SHARDS},
        {board, "", "chess:*", one_slot, KW_VERDICT_SHARED_KEYS, KW_SAMPLE_COMPUTES_KEYS},
        {board, "", "chess:*", database, KW_VERDICT_NEEDS_DATABASE, KW_SAMPLE_DECLARES_NO_KEY},
        {board, "game {chess}:*", "chess:*", database, KW_VERDICT_NEEDS_DATABASE, KW_SAMPLE_HAS_ARGUMENTS},
        {board, "game {chess}:*", "chess:*", "", KW_VERDICT_COLOCATED, KW_SAMPLE_SPANS_SHARDS},
        {board, "game chess:{*}", "chess:*", database, KW_VERDICT_NEEDS_DATABASE, KW_SAMPLE_SPANS_SHARDS},
        {broker, "", "pending pending_index", database, KW_VERDICT_NEEDS_DATABASE, KW_SAMPLE_SPANS_SHARDS},
        {unrelated_keys, "", "a* b*", "", KW_VERDICT_NO_PREFIX, KW_SAMPLE_SPANS_SHARDS},
        {random_words, "", "*", "", KW_VERDICT_NO_PREFIX, KW_SAMPLE_SPANS_SHARDS},
        {hundred_boards, "", "boards:* history:* user:*", "", KW_VERDICT_FAN_IN, KW_SAMPLE_SPANS_SHARDS},
        {two_boards, "", "board:* player:*", "", KW_VERDICT_FAN_IN, KW_SAMPLE_SPANS_SHARDS},
        {nested_queue, "", "work:*", "keyway-cli families set work '{work}:*'", KW_VERDICT_SHARED_KEYS, 0},
        {limiter_by_name, "", "@a/limit:*", "keyway-cli families set @a/limit '@a/limit:{*}:*'", KW_VERDICT_MANY_GROUPS,
         0},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        start_over(state);
        set_families(cases[i].families);
        population = 1000;
        traits = cases[i].traits;
        run(cases[i].workload, 50, 12);
        assert_string_equal(assert_first_row(cases[i].keys, cases[i].verdict)->fix, cases[i].fix);
        assert_null(kw_learner_row(learner, 1));
    }
}

static void test_advice_ends_once_the_slots_are_on_one_shard(void **state KW_UNUSED) {
    traits = KW_SAMPLE_SPANS_SHARDS;
    run(board, 10, 9);
    assert_first_row("chess:*", KW_VERDICT_SHARED_KEYS);
    traits = 0;
    run(board, 10, 2);
    assert_first_row("chess:*", KW_VERDICT_FEW_KEYS);
}

static void test_rows_have_the_totals_of_the_last_minute(void **state KW_UNUSED) {
    run(broker, 500, 10);
    assert_int_equal(kw_learner_row(learner, 0)->operations, 10 * 1000);
    assert_int_equal(kw_learner_row(learner, 0)->us, 10 * 1000 * 1000);
    run(broker, 0, 60);
    assert_null(kw_learner_row(learner, 0));
}

static void test_a_busy_application_does_not_hide_a_slow_queue(void **state KW_UNUSED) {
    run(queue_beside_a_bank, 1, 8);
    assert_string_equal(proposed, "rq ");
    assert_first_row("bank:account:*", KW_VERDICT_PARALLEL);
}

static void test_guards(void **state KW_UNUSED) {
    policy.obstacle = "No.";
    run(rq, 20, 6);
    assert_string_equal(assert_first_row("rq:*", KW_VERDICT_ADVISED)->reason, "No.");
    policy.obstacle = NULL;
    static const char *const deny_lists[] = {"rq:", "a rq:*", "rq:job: b", "*"};
    for (size_t i = 0; i < KW_ARRAY_LEN(deny_lists); i++) {
        policy.deny = deny_lists[i];
        run(rq, 20, 1);
        assert_first_row("rq:*", KW_VERDICT_DENIED);
    }
    policy.deny = "rqx  bull";
    policy.keys = 1000;
    kw_learner_queue(learner, "rq")->refusal =
        (struct kw_refusal){KW_VERDICT_LONG_PAUSE, .until_ms = UINT64_MAX, .keys = 1000};
    run(rq, 20, 1);
    assert_string_equal(assert_first_row("rq:*", KW_VERDICT_LONG_PAUSE)->fix,
                        "keyway-cli families learn rq 'rq' --max-pause 10");
    assert_string_equal(proposed, "");
    policy.keys = 500;
    run(rq, 20, 1);
    assert_first_row("rq:*", KW_VERDICT_LONG_PAUSE);
    assert_string_equal(proposed, "rq ");
}

static void test_existing_families(void **state KW_UNUSED) {
    static const struct {
        const char *families;
        enum kw_verdict verdict;
    } cases[] = {
        {"other {rqx}:*", KW_VERDICT_MOVE},
        {"other {rqx}:* tag reserved\n- {-} tag deleted", KW_VERDICT_MOVE},
        {"jobs {rq}:*", KW_VERDICT_COLOCATED},
        {"jobs rq:* durable 1", KW_VERDICT_OVERLAPS},
        {"rq {unrelated}:*", KW_VERDICT_OVERLAPS},
        {"rq {rq}:* tag deleted", KW_VERDICT_DELETED},
        {"each rq:{*}:* tag reserved", KW_VERDICT_DELETED},
        {"rq {rq}:* shapes :* hash-tag AAAA", KW_VERDICT_COLOCATED},
        {"rq {rq}:* shapes :* hash-tag AAAA share 9", KW_VERDICT_MOVE},
    };
    run(rq, 20, 10);
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        set_families(cases[i].families);
        run(rq, 20, 1);
        assert_first_row("rq:*", cases[i].verdict);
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
        {"@a/b:c", "@a/b:d", "", "@a/b"},
        {"ab", "ac", "", ""},
        {"a:", "a:b", "", "a"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        char keys[64];
        snprintf(keys, sizeof(keys), "%s %s %s", cases[i][0], cases[i][1], cases[i][2]);
        struct kw_sample sample = sample_of(keys);
        if (!kw_arg_equals(kw_sampler_common_prefix(&sample), cases[i][3])) fail_msg("case %zu", i);
    }
}

static void assert_evictable(size_t max, const char *expected) {
    struct kw_queue queues[8];
    char names[64] = "";
    size_t count = kw_learner_find_evictable(learner, families, queues, max);
    for (size_t i = 0; i < count; i++)
        snprintf(names + strlen(names), sizeof(names) - strlen(names), "%.8s ", queues[i].prefix);
    assert_string_equal(names, expected);
}

static void test_the_least_recently_used_families_are_evicted(void **state KW_UNUSED) {
    set_families("own {own}:*\na {a}:* shapes :* hash-tag AAAA\nb {b}:* shapes :* hash-tag AAAA\n"
                 "c {c}:* shapes :* hash-tag AAAA");
    run(rq, 20, 10); /* a queue without a family */
    kw_learner_queue(learner, "c")->used_ms = now_ms;
    kw_learner_queue(learner, "a")->used_ms = now_ms + 1000;
    run(rq, 0, 50);
    assert_evictable(8, "");
    run(rq, 0, 1);
    assert_evictable(8, "b ");
    run(rq, 0, 20);
    assert_evictable(8, "b c a ");
    assert_evictable(2, "b c ");
    kw_learner_queue(learner, "b")->refusal.until_ms = now_ms + 1;
    assert_evictable(2, "c a ");
}

static void test_any_report_is_safe(void **state KW_UNUSED) {
    for (int i = 0; i < 20000; i++) {
        unsigned char bytes[sizeof(struct kw_sample)];
        for (size_t at = 0; at < sizeof(bytes); at++) bytes[at] = (unsigned char)"a::b\0\1\xff"[rand_r(&seed) % 7];
        memcpy(bytes + offsetof(struct kw_sample, key_count), &(uint16_t){(uint16_t)(i % 18)}, sizeof(uint16_t));
        (void)kw_sampler_merge(&leader, (struct kw_arg){(char *)bytes, sizeof(bytes) - (i % 100 == 0)});
        if (i % 500 == 0) run(broker, 0, 1);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(test_libraries_are_recognized_by_their_names, start_over),
        cmocka_unit_test_setup(test_queues_are_learned_after_three_seconds, start_over),
        cmocka_unit_test_setup(test_two_operations_reveal_a_quiet_queue, start_over),
        cmocka_unit_test_setup(test_a_burst_is_not_enough, start_over),
        cmocka_unit_test_setup(test_each_of_twenty_queues_gets_a_family, start_over),
        cmocka_unit_test_setup(test_queues_get_their_own_families_if_their_group_is_too_large, start_over),
        cmocka_unit_test_setup(test_each_library_counts_its_own_queues_for_a_group, start_over),
        cmocka_unit_test_setup(test_the_queues_of_a_flow_take_the_lower_tag, start_over),
        cmocka_unit_test_setup(test_other_workloads_are_never_moved, start_over),
        cmocka_unit_test_setup(test_each_prefix_gets_one_stable_answer, start_over),
        cmocka_unit_test_setup(test_advice_is_a_remedy_that_can_work, start_over),
        cmocka_unit_test_setup(test_a_family_for_shared_keys_names_the_alternative, start_over),
        cmocka_unit_test_setup(test_advice_ends_once_the_slots_are_on_one_shard, start_over),
        cmocka_unit_test_setup(test_applications_without_a_prefix_get_their_own_advice, start_over),
        cmocka_unit_test_setup(test_rows_have_the_totals_of_the_last_minute, start_over),
        cmocka_unit_test_setup(test_a_busy_application_does_not_hide_a_slow_queue, start_over),
        cmocka_unit_test_setup(test_guards, start_over),
        cmocka_unit_test_setup(test_existing_families, start_over),
        cmocka_unit_test_setup(test_prefixes, start_over),
        cmocka_unit_test_setup(test_the_least_recently_used_families_are_evicted, start_over),
        cmocka_unit_test_setup(test_any_report_is_safe, start_over),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
