/* The monotonic clocks on a host that has just booted. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <time.h>
#include <uv.h>

#include <cmocka.h>

#include "base/clock.h"

static const uint64_t YEAR_MS = UINT64_C(365) * 24 * 3600 * 1000;

static bool is_booting;

int __real_clock_gettime(clockid_t id, struct timespec *out);
int __wrap_clock_gettime(clockid_t id, struct timespec *out);
int __wrap_clock_gettime(clockid_t id, struct timespec *out) {
    if (!is_booting) return __real_clock_gettime(id, out);
    *out = (struct timespec){0};
    return 0;
}

static void test_zero_is_long_ago_at_boot(void **state KW_UNUSED) {
    const uv_loop_t loop = {.time = 0};
    is_booting = true;
    const uint64_t times_ms[] = {kw_clock_us() / 1000, kw_clock_ms(), kw_clock_with_suspend_ms(),
                                 kw_clock_loop_ms(&loop)};
    is_booting = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(times_ms); i++) assert_true(times_ms[i] > KW_CLOCK_LONG_AGO + YEAR_MS);
}

static void test_loop_time_is_on_the_same_clock(void **state KW_UNUSED) {
    uv_loop_t loop;
    uint64_t before_ms = kw_clock_ms();
    assert_int_equal(uv_loop_init(&loop), 0);
    uint64_t loop_ms = kw_clock_loop_ms(&loop), lag_ms = 10; /* libuv may use the coarse clock */
    assert_in_range(loop_ms, before_ms - lag_ms, kw_clock_ms());
    assert_int_equal(uv_loop_close(&loop), 0);
}

/* If the kernel received the deadline with the offset, this test would wait for years. */
static void test_wait_ends_at_its_deadline(void **state KW_UNUSED) {
    pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    pthread_cond_t cond;
    kw_clock_cond_init(&cond);
    pthread_mutex_lock(&mutex);
    const uint64_t deadlines_ms[] = {kw_clock_ms() + 20, KW_CLOCK_LONG_AGO};
    for (size_t i = 0; i < KW_ARRAY_LEN(deadlines_ms); i++) {
        while (kw_clock_cond_wait(&cond, &mutex, deadlines_ms[i])) continue;
        assert_true(kw_clock_ms() >= deadlines_ms[i]);
    }
    pthread_mutex_unlock(&mutex);
    pthread_cond_destroy(&cond);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_zero_is_long_ago_at_boot),
        cmocka_unit_test(test_loop_time_is_on_the_same_clock),
        cmocka_unit_test(test_wait_ends_at_its_deadline),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
