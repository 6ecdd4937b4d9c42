/* The size limits of a cluster, from its nodes' replies to CONFIG GET. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "cluster/discovery/size_limits.h"
#include "cluster/redis_reply.h"

static unsigned below(uint64_t *seed, unsigned limit) {
    *seed = *seed * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(*seed >> 33) % limit;
}

static struct kw_size_limits parse(char *bulk, char *buffer) {
    char bulk_name[] = "proto-max-bulk-len", buffer_name[] = "client-query-buffer-limit";
    char *texts[] = {buffer_name, buffer, bulk_name, bulk};
    redisReply items[4], *elements[4];
    for (size_t i = 0; i < 4; i++) {
        items[i] = (redisReply){.type = REDIS_REPLY_STRING, .str = texts[i], .len = strlen(texts[i])};
        elements[i] = &items[i];
    }
    return kw_size_limits_parse(&(redisReply){.type = REDIS_REPLY_ARRAY, .elements = 4, .element = elements});
}

static void test_the_limits_fit_every_node_that_reported_them(void **state) {
    (void)state;
    for (uint64_t round = 0, seed = 1; round < 1000; round++) {
        struct kw_size_limits lowest = {0};
        size_t min_bulk = SIZE_MAX, min_buffer = SIZE_MAX;
        for (unsigned nodes = 1 + below(&seed, 6); nodes > 0; nodes--) {
            size_t bulk = (size_t)(1 + below(&seed, 8192)) << 20, buffer = (size_t)(1 + below(&seed, 8192)) << 20;
            char bulk_text[32], buffer_text[32];
            snprintf(bulk_text, sizeof(bulk_text), "%zu", bulk);
            snprintf(buffer_text, sizeof(buffer_text), "%zu", buffer);
            lowest = kw_size_limits_lowest(lowest, parse(bulk_text, buffer_text));
            if (below(&seed, 2)) lowest = kw_size_limits_lowest((struct kw_size_limits){0}, lowest);
            min_bulk = bulk < min_bulk ? bulk : min_bulk;
            min_buffer = buffer < min_buffer ? buffer : min_buffer;
        }
        assert_in_range(lowest.transaction, min_buffer / 2, min_buffer - 1);
        assert_int_equal(lowest.argument, min_bulk < lowest.transaction ? min_bulk : lowest.transaction);
    }
}

static void test_an_invalid_value_is_not_a_limit(void **state) {
    (void)state;
    char values[][24] = {"", "0", "-1", "1mb", "99999999999999999999"};
    for (size_t i = 0; i < sizeof(values) / sizeof(values[0]); i++) {
        struct kw_size_limits limits = parse(values[i], values[i]);
        assert_true(limits.argument == 0 && limits.transaction == 0);
    }
    assert_int_equal(kw_size_limits_parse(&(redisReply){.type = REDIS_REPLY_ARRAY}).argument, 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_limits_fit_every_node_that_reported_them),
        cmocka_unit_test(test_an_invalid_value_is_not_a_limit),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
