/* Merging INFO output: field order, per-field rules, derived values and proxy overrides. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/commands/info_merge.h"

static void add(struct kw_info_merge *merge, const char *text) {
    kw_info_merge_add(merge, text, strlen(text));
}

/* Checks the printed result, then frees the merge state. */
static void assert_text(struct kw_info_merge *merge, const char *want) {
    struct kw_str out = {0};
    kw_str_append_text(&out, "");
    kw_info_merge_print(merge, &out);
    assert_string_equal(out.data, want);
    kw_str_deinit(&out);
    kw_info_merge_deinit(merge);
}

/* Checks the merged value of one field from two servers. */
static void assert_field(const char *name, const char *a, const char *b, const char *want) {
    struct kw_info_merge merge = {0};
    struct kw_str text = {0};
    kw_str_printf(&text, "# Any\r\n%s:%s\r\n", name, a);
    add(&merge, text.data);
    kw_str_clear(&text);
    kw_str_printf(&text, "# Any\r\n%s:%s\r\n", name, b);
    add(&merge, text.data);
    kw_str_clear(&text);
    kw_str_printf(&text, "# Any\r\n%s:%s\r\n", name, want);
    assert_text(&merge, text.data);
    kw_str_deinit(&text);
}

static void test_single_server_is_unchanged(void **state KW_UNUSED) {
    static const char text[] =
        "# Server\r\nredis_version:7.0.15\r\nconfig_file:\r\n\r\n# Memory\r\nused_memory:5\r\n"
        "used_memory_human:5B\r\nmem_fragmentation_ratio:7.59\r\n\r\n# Modules\r\n\r\n# Keyspace\r\n";
    struct kw_info_merge merge = {0};
    add(&merge, text);
    kw_info_merge_derive(&merge);
    assert_int_equal(merge.merged, 1);
    assert_text(&merge, text);
}

static void test_per_field_rules(void **state KW_UNUSED) {
    assert_field("keyspace_hits", "5", "6", "11");
    assert_field("instantaneous_input_kbps", "0.05", "1.2", "1.25");
    assert_field("mem_allocator", "jemalloc-5.3.0", "libc", "jemalloc-5.3.0");
    assert_field("redis_version", "7.0.15", "7.2.0", "7.0.15");
    assert_field("hz", "10", "10", "10");
    assert_field("loading", "0", "1", "1");
    assert_field("number_of_functions", "3", "3", "3");
    assert_field("rdb_last_save_time", "200", "100", "100");
    assert_field("rdb_last_bgsave_time_sec", "-1", "-1", "-1");
    assert_field("aof_enabled", "1", "0", "0");
    assert_field("rdb_last_bgsave_status", "ok", "err", "err");
    assert_field("rdb_last_bgsave_status", "err", "ok", "err");
    assert_field("availability_zone", "eu-1", "eu-1", "eu-1");
    assert_field("availability_zone", "eu-1", "eu-2", "");
    assert_field("latency_percentiles_usec_get", "p50=1.003,p99=9.5", "p50=2.007,p99=3", "p50=2.007,p99=9.5");
    assert_field("total_things_of_tomorrow", "1", "2", "3");
    assert_field("total_things_of_tomorrow", "-1", "2", "2");
    assert_field("a_number_of_tomorrow", "1", "2", "2");
    assert_field("aof_current_rewrite_time_sec", "-1", "-1", "-1");
    assert_field("used_memory_peak_time", "200", "100", "200");
    assert_field("maxmemory", "100", "200", "300");
    assert_field("maxmemory", "100", "0", "0");
    assert_field("paused_reason", "none", "client_pause", "client_pause");
    assert_field("tls_ca_cert_expires_in_seconds", "200", "100", "100");
    assert_field("module", "name=a,ver=1,api=1", "name=b,ver=2,api=1", "name=a,ver=1,api=1");
    assert_field("engine_0", "abi_version=4,used_memory=5", "abi_version=4,used_memory=6",
                 "abi_version=4,used_memory=11");
    assert_field("a_text_of_tomorrow", "a,b", "c", "a,b");
}

static void test_sums_saturate(void **state KW_UNUSED) {
    assert_field("expired_keys", "9223372036854775807", "5", "9223372036854775807");
    assert_field("total_forks", "1", "99999999999999999999999", "9223372036854775807");
}

static void test_recomputes_derived_fields(void **state KW_UNUSED) {
    struct kw_info_merge merge = {0};
    static const char text[] =
        "# Memory\r\nused_memory:%s\r\nused_memory_human:x\r\nused_memory_rss:3072\r\n"
        "used_memory_peak:2048\r\nused_memory_peak_perc:1.00%%\r\nmem_fragmentation_ratio:9.99\r\n";
    struct kw_str one = {0};
    for (int i = 0; i < 2; i++) {
        kw_str_clear(&one);
        kw_str_printf(&one, text, i ? "1536" : "512");
        add(&merge, one.data);
    }
    kw_str_deinit(&one);
    kw_info_merge_derive(&merge);
    assert_text(&merge, "# Memory\r\nused_memory:2048\r\nused_memory_human:2.00K\r\nused_memory_rss:6144\r\n"
                        "used_memory_peak:4096\r\nused_memory_peak_perc:50.00%\r\nmem_fragmentation_ratio:3.00\r\n");
}

static void test_human_sizes_match_redis(void **state KW_UNUSED) {
    static const struct {
        const char *bytes, *human;
    } rows[] = {{"0", "0B"},
                {"1023", "1023B"},
                {"1024", "1.00K"},
                {"1536", "1.50K"},
                {"1048576", "1.00M"},
                {"1073741824", "1.00G"},
                {"1099511627776", "1.00T"},
                {"1048575", "1024.00K"},
                {"1125899906842624", "1.00P"}};
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        struct kw_info_merge merge = {0};
        struct kw_str text = {0}, want = {0};
        kw_str_printf(&text, "# Memory\r\nused_memory:%s\r\nused_memory_human:x\r\n", rows[i].bytes);
        kw_str_printf(&want, "# Memory\r\nused_memory:%s\r\nused_memory_human:%s\r\n", rows[i].bytes, rows[i].human);
        add(&merge, text.data);
        add(&merge, "# Memory\r\nused_memory:0\r\nused_memory_human:0B\r\n");
        kw_info_merge_derive(&merge);
        assert_text(&merge, want.data);
        kw_str_deinit(&text);
        kw_str_deinit(&want);
    }
}

static void test_keyspace(void **state KW_UNUSED) {
    struct kw_info_merge merge = {0};
    add(&merge, "# Keyspace\r\n");
    add(&merge, "# Keyspace\r\ndb0:keys=10,expires=1,avg_ttl=1000,subexpiry=1\r\n");
    add(&merge, "# Keyspace\r\ndb0:keys=5,expires=3,avg_ttl=200,subexpiry=0\r\ndb1:keys=9,expires=0,avg_ttl=0\r\n");
    assert_text(&merge, "# Keyspace\r\ndb0:keys=15,expires=4,avg_ttl=400,subexpiry=1\r\n");
    assert_field("db0", "keys=5,expires=0,avg_ttl=0", "keys=5,expires=0,avg_ttl=0", "keys=10,expires=0,avg_ttl=0");
}

static void test_keysizes_buckets_stay_sorted(void **state KW_UNUSED) {
    struct kw_info_merge merge = {0};
    add(&merge, "# Keysizes\r\ndb0_distrib_strings_sizes:1=2,512=1,1K=3\r\n");
    add(&merge, "# Keysizes\r\ndb0_distrib_strings_sizes:0=1,1=1,8=4,2K=1\r\ndb0_distrib_lists_items:4=1\r\n");
    assert_text(&merge, "# Keysizes\r\ndb0_distrib_strings_sizes:0=1,1=3,8=4,512=1,1K=3,2K=1\r\n"
                        "db0_distrib_lists_items:4=1\r\n");
}

static void test_online_replicas_and_one_listener(void **state KW_UNUSED) {
    struct kw_info_merge merge = {0};
    add(&merge,
        "# Server\r\nlistener0:name=tcp\r\nlistener1:name=tls\r\n\r\n# Replication\r\nconnected_slaves:2\r\n"
        "slave0:ip=::1,port=1,state=online,offset=5,lag=1\r\nslave1:ip=::1,port=2,state=online,offset=5,lag=0\r\n");
    add(&merge, "# Replication\r\nconnected_slaves:2\r\nslave0:ip=::1,port=3,state=wait_bgsave,offset=0,lag=9\r\n"
                "slave1:ip=::1,port=4,state=online,offset=6,lag=1\r\n");
    assert_text(&merge, "# Server\r\nlistener0:name=tcp\r\n\r\n# Replication\r\nconnected_slaves:1\r\n");
}

static void test_overrides_fields_and_sections(void **state KW_UNUSED) {
    struct kw_info_merge merge = {0};
    struct kw_str lines = {0};
    add(&merge, "# Clients\r\nconnected_clients:9\r\n\r\n# "
                "Commandstats\r\ncmdstat_get:calls=1\r\ncmdstat_set:calls=1\r\n\r\n# CPU\r\n");
    kw_info_merge_set(&merge, "connected_clients", "%d", 3);
    kw_info_merge_set(&merge, "pubsub_clients", "%d", 3); /* these servers do not have it */
    kw_str_append_text(&lines, "cmdstat_config|get:calls=7\r\n");
    kw_info_merge_set_section(&merge, "commandstats", &lines);
    kw_info_merge_set_section(&merge, "errorstats", &lines);
    kw_str_deinit(&lines);
    kw_info_merge_set_section(&merge, "cpu", &lines);
    assert_text(
        &merge,
        "# Clients\r\nconnected_clients:3\r\n\r\n# Commandstats\r\ncmdstat_config|get:calls=7\r\n\r\n# CPU\r\n");
}

static void test_tolerates_malformed_input(void **state KW_UNUSED) {
    struct kw_info_merge merge = {0};
    add(&merge, "");
    add(&merge, "# New\r\na:1\r\n"); /* the first server had no such section */
    add(&merge, "a:1\r\n:::\r\n\r\n:\n#\n# \n=,=");
    assert_text(&merge, "");
    add(&merge, "a:1\n# B\nb:1\nb:\n:x\nc");
    add(&merge, "# B\r\nb:=,,=1,2=\r\n");
    add(&merge, "# B\r\nb:1=1,1=1,\r\n");
    kw_info_merge_derive(&merge);
    kw_info_merge_deinit(&merge);
    assert_field("db0", "nonsense", "keys=1,expires=0", "nonsense");
    assert_field("db0", "keys=1,,=", "keys=x,=,", "keys=1,=,=");
}

static void test_matches_section_names(void **state KW_UNUSED) {
    const struct kw_arg argv[] = {{"Server", 6}, {"ALL", 3}};
    assert_true(kw_info_merge_wants_section(argv, 2, "server"));
    assert_true(kw_info_merge_wants_section(argv, 2, "all"));
    assert_false(kw_info_merge_wants_section(argv, 1, "all"));
    assert_false(kw_info_merge_wants_section(argv, 2, "serve"));
    assert_false(kw_info_merge_wants_section(argv, 0, "server"));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_single_server_is_unchanged),
        cmocka_unit_test(test_per_field_rules),
        cmocka_unit_test(test_sums_saturate),
        cmocka_unit_test(test_recomputes_derived_fields),
        cmocka_unit_test(test_human_sizes_match_redis),
        cmocka_unit_test(test_keyspace),
        cmocka_unit_test(test_keysizes_buckets_stay_sorted),
        cmocka_unit_test(test_online_replicas_and_one_listener),
        cmocka_unit_test(test_overrides_fields_and_sections),
        cmocka_unit_test(test_tolerates_malformed_input),
        cmocka_unit_test(test_matches_section_names),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
