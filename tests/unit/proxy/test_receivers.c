/*
 * The subscriber registry. A node counts each worker once, so the registry corrects the counts of PUBLISH and PUBSUB
 * NUMSUB, and hides channels that only the proxy still holds. A name is dropped when its last subscription ends. An
 * external subscriber is one that does not use this proxy.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/pubsub/receivers.h"

#define NODE_A "127.0.0.1:7001"
#define NODE_B "127.0.0.1:7002"

static struct kw_receivers *receivers;

static int set_up(void **state KW_UNUSED) {
    receivers = kw_receivers_new();
    return 0;
}

static int tear_down(void **state KW_UNUSED) {
    kw_receivers_free(receivers);
    return 0;
}

static void add_clients(enum kw_topic_kind kind, const char *name, int change) {
    kw_receivers_add_clients(receivers, kind, name, strlen(name), change);
}

static void add_upstream(enum kw_topic_kind kind, const char *name, const char *node, int change) {
    kw_receivers_add_upstream(receivers, kind, name, strlen(name), node, change);
}

/* Returns the corrected receiver count for a message to `name`, given NODE_A's count. */
static long long receiver_count(enum kw_topic_kind kind, const char *name, long long at_node) {
    return kw_receivers_of(receivers, kind, name, strlen(name), NODE_A, at_node, kw_receivers_version(receivers));
}

static long long subscribers(enum kw_topic_kind kind, const char *name, long long at_nodes) {
    return kw_receivers_subscribers(receivers, kind, name, strlen(name), at_nodes);
}

static bool may_show(enum kw_topic_kind kind, const char *name) {
    return kw_receivers_may_show(receivers, kind, name, strlen(name));
}

static void test_count_is_unchanged_without_clients(void **state KW_UNUSED) {
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 0), 0);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 3), 3);
    assert_int_equal(subscribers(KW_TOPIC_CHANNEL, "news", 2), 2);
    assert_true(may_show(KW_TOPIC_CHANNEL, "news")); /* may have external subscribers */
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_CHANNEL), 0);
}

/* With five clients on two workers and one external subscriber, the node counts three. */
static void test_counts_clients_and_external_subscribers(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news", 2);
    add_clients(KW_TOPIC_CHANNEL, "news", 3);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_A, 1);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_A, 1);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 3), 6);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 2), 5);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "new", 2), 2); /* another name */
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news!", 2), 2);
    assert_int_equal(subscribers(KW_TOPIC_CHANNEL, "news", 3), 6);
}

/* The proxy's subscriptions on other nodes are not subtracted from the publishing node's count. */
static void test_only_the_publishing_node_is_corrected(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news", 4);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_B, 2);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 0), 4);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 1), 5); /* one external subscriber */
    assert_int_equal(subscribers(KW_TOPIC_CHANNEL, "news", 3), 5);
    assert_int_equal(
        kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "news", 4, NODE_B, 3, kw_receivers_version(receivers)), 5);
}

/* While a subscription is in flight the node undercounts, but the result never drops below the number of clients. */
static void test_lagging_node_does_not_reduce_count(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news", 1);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_A, 3);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 0), 1);
    assert_int_equal(subscribers(KW_TOPIC_CHANNEL, "news", 1), 1);
}

static void test_counts_matching_patterns(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news.art", 1);
    add_clients(KW_TOPIC_PATTERN, "news.*", 2);
    add_clients(KW_TOPIC_PATTERN, "*", 4);
    add_clients(KW_TOPIC_PATTERN, "sport.*", 8);
    add_upstream(KW_TOPIC_CHANNEL, "news.art", NODE_A, 1);
    add_upstream(KW_TOPIC_PATTERN, "news.*", NODE_A, 2);
    add_upstream(KW_TOPIC_PATTERN, "*", NODE_A, 1);
    add_upstream(KW_TOPIC_PATTERN, "sport.*", NODE_A, 1);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news.art", 4), 7);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news.art", 5), 8); /* one external subscriber */
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "sport.golf", 2), 12);
    assert_int_equal(subscribers(KW_TOPIC_CHANNEL, "news.art", 1), 1); /* NUMSUB ignores patterns */
}

static void test_shard_channels_are_separate(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news", 1);
    add_clients(KW_TOPIC_SHARD, "news", 2);
    add_clients(KW_TOPIC_PATTERN, "*", 4);
    add_upstream(KW_TOPIC_SHARD, "news", NODE_A, 1);
    assert_int_equal(receiver_count(KW_TOPIC_SHARD, "news", 1), 2);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 0), 5);
}

static void test_names_are_binary_safe(void **state KW_UNUSED) {
    kw_receivers_add_clients(receivers, KW_TOPIC_CHANNEL, "a\0b", 3, 1);
    kw_receivers_add_clients(receivers, KW_TOPIC_CHANNEL, "", 0, 1);
    assert_int_equal(
        kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "a\0b", 3, NODE_A, 0, kw_receivers_version(receivers)), 1);
    assert_int_equal(
        kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "a\0c", 3, NODE_A, 0, kw_receivers_version(receivers)), 0);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "a", 0), 0);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "", 0), 1);
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_CHANNEL), 2);
}

/* PUBSUB CHANNELS must hide a channel that the node still lists after our last client has left. */
static void test_hides_channel_until_node_unsubscribes(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news", 1);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_A, 1);
    assert_true(may_show(KW_TOPIC_CHANNEL, "news"));
    add_clients(KW_TOPIC_CHANNEL, "news", -1);
    assert_false(may_show(KW_TOPIC_CHANNEL, "news"));
    assert_true(may_show(KW_TOPIC_SHARD, "news"));
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 1), 0);
    assert_int_equal(subscribers(KW_TOPIC_CHANNEL, "news", 1), 0);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_A, -1);
    assert_true(may_show(KW_TOPIC_CHANNEL, "news"));
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 1), 1); /* now counted as external */
}

static void test_counts_only_names_with_clients(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_PATTERN, "a*", 1);
    add_clients(KW_TOPIC_PATTERN, "a*", 1);
    add_clients(KW_TOPIC_PATTERN, "b*", 1);
    add_upstream(KW_TOPIC_PATTERN, "c*", NODE_A, 1);
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_PATTERN), 2);
    add_clients(KW_TOPIC_PATTERN, "a*", -1);
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_PATTERN), 2);
    add_clients(KW_TOPIC_PATTERN, "a*", -1);
    add_clients(KW_TOPIC_PATTERN, "b*", -1);
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_PATTERN), 0);
    add_clients(KW_TOPIC_PATTERN, "c*", 1);
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_PATTERN), 1);
    assert_int_equal(kw_receivers_count(receivers, KW_TOPIC_CHANNEL), 0);
}

/* Clients are counted as of the time when the message was sent. */
static void test_changes_during_publish(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news", 1);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_A, 1);
    uint32_t sent = kw_receivers_version(receivers);
    add_clients(KW_TOPIC_PATTERN, "n*", 1);
    add_upstream(KW_TOPIC_PATTERN, "n*", NODE_A, 1);
    add_clients(KW_TOPIC_PATTERN, "x*", 1);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 1), 2);
    assert_int_equal(kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "news", 4, NODE_A, 1, sent), 1);
    sent = kw_receivers_version(receivers);
    add_clients(KW_TOPIC_CHANNEL, "news", -1);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_B, 1);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_B, -1);
    assert_int_equal(kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "news", 4, NODE_A, 3, sent), 3);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_A, -1);
    assert_int_equal(receiver_count(KW_TOPIC_CHANNEL, "news", 2), 2);
    assert_int_equal(kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "news", 4, NODE_A, 2, sent), 2);
}

/* A message can reach its subscribers, and they can leave, before the publisher's worker reads the node's reply. */
static void test_counts_clients_that_leave_before_the_reply(void **state KW_UNUSED) {
    static const struct {
        enum kw_topic_kind subscribed, published;
        const char *name;
    } cases[] = {
        {KW_TOPIC_CHANNEL, KW_TOPIC_CHANNEL, "news"},
        {KW_TOPIC_PATTERN, KW_TOPIC_CHANNEL, "n*"},
        {KW_TOPIC_SHARD, KW_TOPIC_SHARD, "news"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        add_clients(cases[i].subscribed, cases[i].name, 12);
        add_upstream(cases[i].subscribed, cases[i].name, NODE_A, 2);
        uint32_t sent = kw_receivers_version(receivers);
        for (int worker = 0; worker < 2; worker++) {
            add_clients(cases[i].subscribed, cases[i].name, -6);
            add_upstream(cases[i].subscribed, cases[i].name, NODE_A, -1);
            assert_int_equal(kw_receivers_of(receivers, cases[i].published, "news", 4, NODE_A, 2, sent), 12);
        }
        assert_int_equal(receiver_count(cases[i].published, "news", 0), 0);
    }
}

static void test_short_subscription_does_not_change_count(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news", 3);
    add_upstream(KW_TOPIC_CHANNEL, "news", NODE_A, 1);
    uint32_t sent = kw_receivers_version(receivers);
    add_clients(KW_TOPIC_CHANNEL, "news", 1);
    add_clients(KW_TOPIC_CHANNEL, "news", -1);
    assert_int_equal(kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "news", 4, NODE_A, 1, sent), 3);
}

/* Overflowing the change log must not apply any change twice. */
static void test_change_log_overflow_during_publish(void **state KW_UNUSED) {
    add_clients(KW_TOPIC_CHANNEL, "news", 1);
    uint32_t sent = kw_receivers_version(receivers);
    for (int i = 0; i < 5000; i++) {
        add_clients(KW_TOPIC_CHANNEL, "other", 1);
        add_clients(KW_TOPIC_CHANNEL, "other", -1);
    }
    assert_int_equal(kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "news", 4, NODE_A, 0, sent), 1);
    assert_int_equal(kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "other", 5, NODE_A, 0, sent), 0);
}

/* Subscriptions on different nodes can be removed in any order. */
static void test_subscriptions_on_many_nodes(void **state KW_UNUSED) {
    char addr[32];
    add_clients(KW_TOPIC_CHANNEL, "news", 1);
    for (int i = 0; i < 20; i++) {
        snprintf(addr, sizeof(addr), "10.0.0.%d:6379", i);
        add_upstream(KW_TOPIC_CHANNEL, "news", addr, 1);
        add_upstream(KW_TOPIC_CHANNEL, "news", addr, 1);
    }
    assert_int_equal(subscribers(KW_TOPIC_CHANNEL, "news", 41), 2);
    for (int i = 0; i < 20; i += 2) {
        snprintf(addr, sizeof(addr), "10.0.0.%d:6379", i);
        add_upstream(KW_TOPIC_CHANNEL, "news", addr, -1);
        add_upstream(KW_TOPIC_CHANNEL, "news", addr, -1);
        assert_int_equal(
            kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "news", 4, addr, 2, kw_receivers_version(receivers)), 3);
    }
    assert_int_equal(
        kw_receivers_of(receivers, KW_TOPIC_CHANNEL, "news", 4, "10.0.0.19:6379", 2, kw_receivers_version(receivers)),
        1);
    assert_int_equal(subscribers(KW_TOPIC_CHANNEL, "news", 21), 2);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_count_is_unchanged_without_clients),
        TEST(test_counts_clients_and_external_subscribers),
        TEST(test_only_the_publishing_node_is_corrected),
        TEST(test_lagging_node_does_not_reduce_count),
        TEST(test_counts_matching_patterns),
        TEST(test_shard_channels_are_separate),
        TEST(test_names_are_binary_safe),
        TEST(test_hides_channel_until_node_unsubscribes),
        TEST(test_counts_only_names_with_clients),
        TEST(test_changes_during_publish),
        TEST(test_counts_clients_that_leave_before_the_reply),
        TEST(test_short_subscription_does_not_change_count),
        TEST(test_change_log_overflow_during_publish),
        TEST(test_subscriptions_on_many_nodes),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
