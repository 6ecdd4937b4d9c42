/* Checks the sketch against exact counts, and tests hot keys and the traffic history under a fake clock. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/metrics/sketch.h"
#include "base/resp/json.h"
#include "cluster/slot.h"
#include "proxy/core/hot_keys.h"
#include "proxy/core/stats.h"

static const uint64_t second = 1000000;

static void test_sketch_error_is_bounded(void **state KW_UNUSED) {
    enum { ITEMS = 20000, STREAM = 200000 };
    static struct kw_sketch sketch;
    static uint32_t exact[ITEMS];
    unsigned seed = 1;
    for (int i = 0; i < STREAM; i++) {
        int item = rand_r(&seed) % (i > STREAM / 2 && i % 3 == 0 ? 30 : ITEMS); /* the hot items arrive late */
        exact[item]++;
        kw_sketch_add(&sketch, &item, sizeof(item), (uint8_t)(item % 7));
    }
    for (int i = 0; i < KW_SKETCH_SIZE; i++) {
        const struct kw_sketch_counter *counter = &sketch.counters[i];
        int item;
        memcpy(&item, counter->item.data, sizeof(item));
        assert_in_range(exact[item], counter->count - counter->error, counter->count);
        assert_in_range(counter->error, 0, STREAM / KW_SKETCH_SIZE);
        exact[item] = 0;
    }
    for (int item = 0; item < ITEMS; item++) assert_in_range(exact[item], 0, STREAM / KW_SKETCH_SIZE);
    kw_sketch_deinit(&sketch);
}

/* Returns the rate of the hottest key, or 0 if there is none. */
static unsigned long rate_at(struct kw_hot_keys *hot, uint64_t now_s) {
    static const char field[] = "per_second\r\n:";
    struct kw_hot_keys_ranking ranking = {0};
    struct kw_str out = {0};
    kw_hot_keys_tick(hot, now_s * second);
    kw_hot_keys_ranking_add(&ranking, hot);
    kw_hot_keys_ranking_print(&ranking, KW_HOT_KEYS, 1, 3, &out);
    const char *at = strstr(out.data, field);
    unsigned long rate = at ? strtoul(at + strlen(field), NULL, 10) : 0;
    kw_hot_keys_ranking_deinit(&ranking);
    kw_str_deinit(&out);
    return rate;
}

static void test_alternating_keys_share_rate_and_decay(void **state KW_UNUSED) {
    struct kw_hot_keys hot;
    struct kw_plan plan = {.kind = KW_PLAN_FORWARD, .slot = 7};
    kw_hot_keys_init(&hot, 0);
    for (int i = 0; i < 1000000; i++)
        kw_hot_keys_observe(&hot, &plan, (struct kw_arg[]){{"GET", 3}, {i % 2 ? "a" : "b", 1}});
    assert_in_range(rate_at(&hot, 10), 48000, 52000);
    assert_in_range(rate_at(&hot, 50), 9600, 10400);
    assert_int_equal(rate_at(&hot, 60), 0);
    kw_hot_keys_deinit(&hot);
}

/* One of 500 shards serves 0.2% of the accesses, which is too little for a sketch to track. */
static void test_slot_samples_are_complete(void **state KW_UNUSED) {
    static const char field[] = "samples\r\n:";
    struct kw_hot_keys hot;
    struct kw_hot_keys_ranking ranking = {0};
    struct kw_str out = {0};
    uint64_t listed = 0;
    kw_hot_keys_init(&hot, 0);
    for (int i = 0; i < 2000000; i++)
        kw_hot_keys_observe_one(&hot, i % 500 ? i % KW_SLOT_COUNT : 7, (struct kw_arg[]){{"GET", 3}, {"a", 1}});
    kw_hot_keys_ranking_add(&ranking, &hot);
    kw_hot_keys_ranking_print(&ranking, KW_HOT_SLOTS, KW_SLOT_COUNT, 3, &out);
    assert_ptr_equal(strstr(out.data, "slot\r\n:7\r\n"), strstr(out.data, "slot"));
    for (size_t at = 0; at + sizeof(field) < out.len; at++) {
        if (memcmp(out.data + at, field, strlen(field)) == 0)
            listed += kw_arg_digits(out.data + at + strlen(field), out.data + out.len);
    }
    assert_int_equal(listed, ranking.samples);
    kw_str_deinit(&out);
    kw_hot_keys_ranking_deinit(&ranking);
    kw_hot_keys_deinit(&hot);
}

static void assert_history_begins(struct kw_stats_history *history, uint64_t now_s, const char *points) {
    struct kw_str resp = {0}, json = {0};
    kw_stats_history_print(history, now_s * second, &resp);
    kw_resp_json_append(&json, resp.data, resp.len);
    assert_memory_equal(strchr(json.data, '['), points, strlen(points));
    kw_str_deinit(&resp);
    kw_str_deinit(&json);
}

static void test_history_spans_an_hour_and_survives_reset(void **state KW_UNUSED) {
    struct kw_stats_history *history = kw_stats_history_new(0);
    struct kw_stats stats = {.requests = 100, .error_replies = 1};
    for (int i = 0; i < 100; i++) kw_histogram_observe(&stats.times[0], i < 98 ? 100 : 3000);
    kw_stats_history_record(history, &stats, second);
    stats.requests += 2;
    kw_stats_history_record(history, &stats, 11 * second);
    kw_stats_deinit(&stats);
    stats.requests = 5;
    kw_stats_history_record(history, &stats, 12 * second);
    assert_history_begins(history, 15, "[[100,1,96,3072],[0,0,0,0],[7,0,0,0]]");
    assert_history_begins(history, 3610, "[[7,0,0,0],[0,");
    kw_stats_history_free(history);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_sketch_error_is_bounded),
        cmocka_unit_test(test_alternating_keys_share_rate_and_decay),
        cmocka_unit_test(test_slot_samples_are_complete),
        cmocka_unit_test(test_history_spans_an_hour_and_survives_reset),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
