/* Slot migration throttling, against a simulated node that takes a fixed time per key. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/metrics/histogram.h"
#include "cluster/migration/pace.h"

enum { SECOND_US = 1000 * 1000, KEY_US = 7 };

static const struct kw_pace_limits limits = {.max_block_ms = 20, .share_percent = 80, .max_p99_ms = 3};

/* Runs ten seconds of batches with the same report after each. Returns the node's busy time in percent. */
static uint64_t run(struct kw_pace *pace, uint64_t p99_us, uint64_t quiet_us, uint64_t waiting_percent) {
    const struct kw_pace_report report = {p99_us, quiet_us, waiting_percent};
    uint64_t now_us = 0, busy_us = 0;
    *pace = (struct kw_pace){0};
    while (now_us < 10ULL * SECOND_US) {
        unsigned keys = kw_pace_keys(pace);
        uint64_t took_us = (uint64_t)keys * KEY_US;
        busy_us += took_us;
        now_us += took_us;
        kw_pace_record_batch(pace, &limits, keys, now_us - took_us, now_us);
        kw_pace_observe(pace, &limits, &report, now_us);
        now_us += kw_pace_wait_ms(pace, now_us) * 1000ULL;
    }
    return busy_us * 100 / now_us;
}

static void test_submillisecond_pauses_accumulate(void **state KW_UNUSED) {
    struct kw_pace pace;
    assert_in_range(run(&pace, 0, 0, 0), 79, 80);
    assert_in_range(kw_pace_keys(&pace) * KEY_US, 1900, 2000);
}

static void test_throttles_only_if_p99_is_high_and_doubled(void **state KW_UNUSED) {
    struct kw_pace pace;
    assert_in_range(run(&pace, 3000, 100, 0), 79, 80);
    assert_in_range(run(&pace, 9000, 4500, 0), 79, 80);
    assert_in_range(run(&pace, 9000, 4000, 0), 10, 14);
    assert_in_range(kw_pace_keys(&pace) * KEY_US, 450, 600);
    assert_int_equal(kw_pace_percent(&pace, 14ULL * SECOND_US), 100);
}

static void test_throttles_when_clients_wait_for_connections(void **state KW_UNUSED) {
    struct kw_pace pace;
    assert_in_range(run(&pace, 2000, 500, 30), 79, 80);
    assert_in_range(run(&pace, 2000, 500, 60), 39, 40);
}

static unsigned pause_after_10_ms(struct kw_pace *pace, uint64_t now_us) {
    kw_pace_record_batch(pace, &limits, 0, now_us - 10000, now_us);
    return kw_pace_wait_ms(pace, now_us);
}

static void test_slow_start(void **state KW_UNUSED) {
    struct kw_pace pace = {0};
    kw_pace_begin(&pace, SECOND_US);
    assert_int_equal(pause_after_10_ms(&pace, SECOND_US + 10000), 15);
    assert_int_equal(pause_after_10_ms(&pace, 2ULL * SECOND_US), 2);
}

/* One request in five waits up to 2.4 ms for a batch. The resulting p99 of 2.3 ms must not trigger throttling. */
static void test_reported_p99_is_not_rounded_up(void **state KW_UNUSED) {
    struct kw_histogram times = {0};
    assert_int_equal(kw_histogram_tail_quantile_us(&times, 0.99), 0);
    for (uint64_t i = 0; i < 2400; i++) kw_histogram_observe(&times, i % 5 ? 100 : i);
    assert_in_range(kw_histogram_tail_quantile_us(&times, 0.99), 2200, 2600);
    for (uint64_t i = 0; i < 100; i++) kw_histogram_observe(&times, 4000 + 100 * i);
    assert_in_range(kw_histogram_tail_quantile_us(&times, 0.99), 9000, 13000);
}

static void test_simultaneous_reports_count_once(void **state KW_UNUSED) {
    struct kw_pace pace = {0};
    const struct kw_pace_report report = {.p99_us = 9000};
    for (uint64_t i = 0; i < 100; i++) kw_pace_observe(&pace, &limits, &report, SECOND_US + i);
    assert_int_equal(kw_pace_percent(&pace, SECOND_US + 100), 75);
}

static void test_pause_is_capped_after_frozen_node(void **state KW_UNUSED) {
    struct kw_pace pace = {0};
    kw_pace_record_batch(&pace, &limits, 32, 0, 600ULL * SECOND_US);
    assert_int_equal(kw_pace_wait_ms(&pace, 600ULL * SECOND_US), 1000);
}

static void test_round_trip_counts_toward_the_pause(void **state KW_UNUSED) {
    struct kw_pace pace = {0};
    kw_pace_begin(&pace, SECOND_US);
    kw_pace_record_work(&pace, &limits, &(struct kw_pace_work){0, SECOND_US, 4000}, SECOND_US + 7000);
    assert_int_equal(kw_pace_wait_ms(&pace, SECOND_US + 7000), 3);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_submillisecond_pauses_accumulate),
        cmocka_unit_test(test_throttles_only_if_p99_is_high_and_doubled),
        cmocka_unit_test(test_throttles_when_clients_wait_for_connections),
        cmocka_unit_test(test_slow_start),
        cmocka_unit_test(test_round_trip_counts_toward_the_pause),
        cmocka_unit_test(test_reported_p99_is_not_rounded_up),
        cmocka_unit_test(test_simultaneous_reports_count_once),
        cmocka_unit_test(test_pause_is_capped_after_frozen_node),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
