/* The subscriber registry: this process's part of the counts of PUBLISH and PUBSUB. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/pubsub/receivers.h"

static struct kw_receivers *receivers;

static int set_up(void **state KW_UNUSED) {
    receivers = kw_receivers_new();
    return 0;
}

static int tear_down(void **state KW_UNUSED) {
    kw_receivers_free(receivers);
    return 0;
}

static void add(enum kw_topic_kind kind, const char *name, int clients, int workers) {
    kw_receivers_add(receivers, kind, kw_arg_of(name), clients, workers);
}

static void assert_count(enum kw_count_kind kind, struct kw_arg name, long long minimum, long long correction) {
    struct kw_count count = kw_receivers_of(receivers, kind, name);
    assert_int_equal(count.minimum, minimum);
    assert_int_equal(count.correction, correction);
}

/* With five clients on two workers, the node counts two. */
static void test_counts_clients_instead_of_workers(void **state KW_UNUSED) {
    add(KW_TOPIC_CHANNEL, "news", 2, 1);
    add(KW_TOPIC_CHANNEL, "news", 3, 1);
    assert_count(KW_COUNT_MESSAGE, kw_arg_of("news"), 5, 3);
    assert_count(KW_COUNT_CHANNEL, kw_arg_of("news"), 5, 3);
    assert_count(KW_COUNT_MESSAGE, kw_arg_of("new"), 0, 0);
    add(KW_TOPIC_CHANNEL, "news", -5, -2);
    assert_count(KW_COUNT_MESSAGE, kw_arg_of("news"), 0, 0);
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_CHANNEL), 0);
}

static void test_only_publish_counts_matching_patterns(void **state KW_UNUSED) {
    add(KW_TOPIC_CHANNEL, "news.art", 1, 1);
    add(KW_TOPIC_SHARD, "news.art", 16, 1);
    add(KW_TOPIC_PATTERN, "news.*", 2, 2);
    add(KW_TOPIC_PATTERN, "*", 4, 1);
    add(KW_TOPIC_PATTERN, "sport.*", 8, 1);
    assert_count(KW_COUNT_MESSAGE, kw_arg_of("news.art"), 7, 3);
    assert_count(KW_COUNT_MESSAGE, kw_arg_of("sport.golf"), 12, 10);
    assert_count(KW_COUNT_CHANNEL, kw_arg_of("news.art"), 1, 0);
    assert_count(KW_COUNT_SHARD, kw_arg_of("news.art"), 16, 15);
}

static void test_names_are_binary_safe(void **state KW_UNUSED) {
    kw_receivers_add(receivers, KW_TOPIC_CHANNEL, (struct kw_arg){"a\0b", 3}, 1, 1);
    add(KW_TOPIC_CHANNEL, "", 1, 1);
    assert_count(KW_COUNT_MESSAGE, (struct kw_arg){"a\0b", 3}, 1, 0);
    assert_count(KW_COUNT_MESSAGE, (struct kw_arg){"a\0c", 3}, 0, 0);
    assert_count(KW_COUNT_MESSAGE, kw_arg_of("a"), 0, 0);
    assert_count(KW_COUNT_MESSAGE, kw_arg_of(""), 1, 0);
}

static void test_counts_only_patterns_with_clients(void **state KW_UNUSED) {
    add(KW_TOPIC_PATTERN, "a*", 2, 1);
    add(KW_TOPIC_PATTERN, "b*", 1, 1);
    add(KW_TOPIC_PATTERN, "c*", 0, 1);
    assert_count(KW_COUNT_PATTERNS, kw_arg_of(""), 2, -1);
    add(KW_TOPIC_PATTERN, "a*", -1, 0);
    add(KW_TOPIC_PATTERN, "b*", -1, -1);
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_PATTERN), 1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_counts_clients_instead_of_workers),
        TEST(test_only_publish_counts_matching_patterns),
        TEST(test_names_are_binary_safe),
        TEST(test_counts_only_patterns_with_clients),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
