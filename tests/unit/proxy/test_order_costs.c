/* The samples of delayed requests: what is ranked first, how it expires, and that sampling is fair. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "proxy/core/order_costs.h"
#include "proxy/core/worker.h"
#include "proxy/session/session.h"

enum { SECOND_US = 1000 * 1000 };

static struct kw_worker worker = {.clock = {.now_us = SECOND_US, .now_valid = true}};
static struct kw_user user = {.name = "shop"};
static struct kw_session session = {.pipeline.worker = &worker, .user = &user};
static struct kw_str report;

static void record(enum kw_order_cost cost, const char *command, const char *key) {
    kw_order_costs_record(&session.pipeline, cost, kw_command_by_full_name(command, strlen(command)), kw_arg_of(key));
}

static const char *print_after(unsigned seconds) {
    worker.clock.now_us += (uint64_t)seconds * SECOND_US;
    kw_str_clear(&report);
    kw_order_costs_print(worker.clock.now_us, 3, &report);
    return report.data;
}

static int forget_samples(void **state KW_UNUSED) {
    worker.clock.now_us += 120ULL * SECOND_US;
    return 0;
}

static void test_a_hot_key_is_found_among_many(void **state) {
    for (unsigned seed = 1; seed <= 20; seed++) {
        unsigned random = seed;
        (void)forget_samples(state);
        for (int i = 0; i < 5000; i++) {
            char key[32];
            (void)snprintf(key, sizeof(key), "cold:%d", rand_r(&random));
            int choice = rand_r(&random) % 100;
            record(choice < 70 ? KW_ORDER_COST_QUEUED : KW_ORDER_COST_ALONE, "incr", choice < 5 ? "hot" : key);
            worker.clock.now_us += (unsigned)rand_r(&random) % 10000; /* often crosses the end of a period */
        }
        const char *text = print_after(0), *keys = strstr(text, "keys\r\n*3\r\n$3\r\nhot\r\n");
        assert_memory_equal(text, "*2\r\n", 4);
        assert_non_null(keys);
        assert_true(strstr(text, "queued") < keys && keys < strstr(text, "alone"));
    }
}

static void test_samples_last_for_at_most_a_minute(void **state KW_UNUSED) {
    for (int i = 0; i < 10; i++) record(KW_ORDER_COST_REPEATED, "get", "");
    assert_non_null(
        strstr(print_after(10), "$8\r\nrequests\r\n:160\r\n$10\r\nper_second\r\n:16\r\n$4\r\nkeys\r\n*0\r\n"));
    assert_non_null(strstr(print_after(19), "shop"));
    assert_string_equal(print_after(31), "*0\r\n");
}

static void test_long_names_are_cut(void **state KW_UNUSED) {
    char name[1000] = {0};
    memset(name, 'x', sizeof(name) - 1);
    user.name = name;
    record(KW_ORDER_COST_ALONE, "sunion", name);
    user.name = "shop";
    assert_non_null(strstr(print_after(0), "*1\r\n$128\r\nxxx"));
}

static void test_every_position_of_a_repeated_pipeline_is_sampled(void **state KW_UNUSED) {
    enum { REPETITIONS = 16000, EXPECTED = REPETITIONS / KW_ORDER_COSTS_INTERVAL };
    unsigned samples[KW_ORDER_COSTS_INTERVAL] = {0};
    for (size_t i = 0; i < REPETITIONS * KW_ARRAY_LEN(samples); i++)
        samples[i % KW_ARRAY_LEN(samples)] += kw_order_costs_is_due();
    for (size_t i = 0; i < KW_ARRAY_LEN(samples); i++)
        assert_in_range(samples[i], EXPECTED * 8 / 10, EXPECTED * 12 / 10);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_hot_key_is_found_among_many),
        cmocka_unit_test_setup(test_samples_last_for_at_most_a_minute, forget_samples),
        cmocka_unit_test_setup(test_long_names_are_cut, forget_samples),
        cmocka_unit_test(test_every_position_of_a_repeated_pipeline_is_sampled),
    };
    int failures = cmocka_run_group_tests(tests, NULL, NULL);
    kw_str_deinit(&report);
    return failures;
}
