/* The thresholds for a node's CPU usage and disk space. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>

#include "cluster/nodes/headroom.h"

static void run_for(struct kw_cpu_meter *meter, struct kw_node_info *info, unsigned seconds, long long percent) {
    for (unsigned i = 0; i < seconds; i++) {
        info->time_us += 1000000;
        info->cpu_us += percent * 10000;
        kw_headroom_sample_cpu(meter, info);
    }
}

static void test_only_the_main_thread_counts(void **state KW_UNUSED) {
    const char *text = "role:master\r\nused_cpu_user:9.000000\r\n"
                       "used_cpu_sys_main_thread:0.050000\r\nused_cpu_user_main_thread:2.000001\r\n";
    struct kw_node_info info;
    assert_true(kw_node_info_parse(&info, text, strlen(text)));
    assert_int_equal(info.cpu_us, 2050001);
}

static long long cpu_us_of(const char *server, const char *threaded_reads, const char *more) {
    char text[400];
    struct kw_node_info info;
    snprintf(text, sizeof(text),
             "%s_version:9.0.0\r\nrole:master\r\nio_threaded_reads_processed:%s\r\neventloop_duration_cmd_sum:"
             "7\r\nused_cpu_user_main_thread:9.000000\r\n%s",
             server, threaded_reads, more);
    assert_true(kw_node_info_parse(&info, text, strlen(text)));
    return info.cpu_us;
}

static void test_polling_for_io_threads_is_no_load(void **state KW_UNUSED) {
    assert_int_equal(cpu_us_of("valkey", "5", "used_active_time_main_thread:0.000020\r\n"), 20);
    assert_int_equal(cpu_us_of("valkey", "5", ""), 7);
    assert_int_equal(cpu_us_of("valkey", "0", ""), 9000000);
    assert_int_equal(cpu_us_of("redis", "5", ""), 9000000);
}

static void test_only_a_steady_load_calls_for_a_shard(void **state KW_UNUSED) {
    struct kw_node_info info = {.run_id = "a", .role = "master"};
    struct kw_cpu_meter meter = {0};
    run_for(&meter, &info, 3, 100);
    assert_int_equal(kw_headroom_cpu_percent(&meter), 100);
    assert_false(kw_headroom_lacks_cpu(&info, &meter));

    run_for(&meter, &info, 20, 60);
    assert_int_equal(kw_headroom_cpu_percent(&meter), 60);
    assert_false(kw_headroom_lacks_cpu(&info, &meter));

    run_for(&meter, &info, 20, 70);
    assert_true(kw_headroom_lacks_cpu(&info, &meter));

    info.run_id[0] = 'b';
    run_for(&meter, &info, 1, 70);
    assert_int_equal(kw_headroom_cpu_percent(&meter), -1);
}

static bool lacks_disk(long long used_mb, long long free_mb, long long total_mb) {
    struct kw_node_info info = {.used_memory = used_mb << 20,
                                .disk = {.free_bytes = free_mb << 20, .total_bytes = total_mb << 20}};
    return kw_headroom_lacks_disk(&info);
}

static void test_the_disk_must_fit_a_copy_and_a_reserve(void **state KW_UNUSED) {
    assert_false(lacks_disk(100, 0, 0));
    assert_false(lacks_disk(100, 210, 1000));
    assert_true(lacks_disk(100, 190, 1000));
    assert_false(lacks_disk(8000, 9100, 1000000));
    assert_true(lacks_disk(8000, 9000, 1000000));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_the_main_thread_counts),
        cmocka_unit_test(test_polling_for_io_threads_is_no_load),
        cmocka_unit_test(test_only_a_steady_load_calls_for_a_shard),
        cmocka_unit_test(test_the_disk_must_fit_a_copy_and_a_reserve),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
