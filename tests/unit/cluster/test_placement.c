/* Tests the choice of the failover that spreads the primaries: a table of layouts, and random ones that must settle. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cluster/failover/placement.h"

enum { NODES_MAX = 32 };

static const char *const hosts[] = {"a", "b", "c", "d", "e", "f"};

/*
 * A layout has one word per shard, and one letter per node, which names its host. The primary comes first. A capital
 * letter is a replica that is not eligible. Returns the number of nodes.
 */
static unsigned parse(struct kw_placement_node nodes[NODES_MAX], const char *layout) {
    unsigned count = 0;
    int primary = 0;
    for (const char *at = layout; *at; at++) {
        if (*at == ' ') {
            primary = (int)count;
            continue;
        }
        bool eligible = primary != (int)count && islower(*at);
        nodes[count++] = (struct kw_placement_node){hosts[tolower(*at) - 'a'], primary, eligible};
    }
    return count;
}

static void test_chooses_the_best_move(void **state KW_UNUSED) {
    static const struct {
        const char *layout, *zones, *expected;
    } cases[] = {
        {"", "", "none"},
        {"ab", "", "none"},
        {"ab bc ca", "", "none"},
        {"ab cb ca", "", "2 to 3: hosts 2, 0"},       /* host b has returned */
        {"ab cB ca", "", "none"},                     /* its replica is not eligible */
        {"ab ab ba", "", "none"},                     /* the move would only swap the counts */
        {"aa aa aa", "", "none"},                     /* one host */
        {"ab ab abc ba", "", "4 to 6: hosts 3, 0"},   /* the emptiest host */
        {"ac ac bc bc bc", "", "4 to 5: hosts 3, 0"}, /* the fullest host */
        {"ac bd", "", "none"},                        /* no zones */
        {"ac bd", "x=[ab] y=[cd]", "0 to 1: zones 2, 0"},
        {"ac bd", "x=a  x=b", "0 to 1: zones 2, 0"}, /* the other hosts form a zone */
        {"ac bd", "x=a y=*", "none"},                /* the first pattern applies */
        {"ac bd", "x=*", "none"},
        {"ab ba ca da", "x=a y=*", "none"},            /* never stacks primaries for the sake of zones */
        {"abc a", "x=[ab] y=c", "0 to 2: hosts 2, 0"}, /* zones break a tie */
        {"ab a c", "x=a y=*", "0 to 1: hosts 2, 0"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_placement_node nodes[NODES_MAX];
        struct kw_placement_move move;
        char seen[64] = "none";
        if (kw_placement_choose(&move, nodes, parse(nodes, cases[i].layout), cases[i].zones)) {
            snprintf(seen, sizeof(seen), "%u to %u: %s %u, %u", move.from, move.to, move.for_zones ? "zones" : "hosts",
                     move.from_count, move.to_count);
        }
        if (strcmp(seen, cases[i].expected) != 0) fail_msg("'%s' in '%s': %s", cases[i].layout, cases[i].zones, seen);
    }
}

static void test_ignores_nodes_outside_of_shards(void **state KW_UNUSED) {
    struct kw_placement_node nodes[NODES_MAX];
    struct kw_placement_move move;
    unsigned count = parse(nodes, "ab ab");
    nodes[2].primary = nodes[3].primary = -1;
    assert_false(kw_placement_choose(&move, nodes, count, ""));
}

/* Returns the spread as one number, for the zones [ab] and [c-f]. */
static unsigned spread(const struct kw_placement_node *nodes, unsigned count) {
    unsigned on_host[KW_ARRAY_LEN(hosts)] = {0}, squares = 0, total = 0;
    for (unsigned i = 0; i < count; i++) on_host[nodes[i].host[0] - 'a'] += nodes[i].primary == (int)i;
    for (size_t i = 0; i < KW_ARRAY_LEN(hosts); i++) {
        squares += on_host[i] * on_host[i];
        total += on_host[i];
    }
    unsigned first = on_host[0] + on_host[1];
    return squares * 1000 + first * first + (total - first) * (total - first);
}

static void test_every_move_lowers_the_spread(void **state KW_UNUSED) {
    uint32_t seed = 1;
    for (unsigned round = 0; round < 2000; round++) {
        struct kw_placement_node nodes[NODES_MAX];
        struct kw_placement_move move;
        unsigned count = 3 * (1 + round % 10);
        for (unsigned i = 0; i < count; i++) {
            seed = seed * 1664525 + 1013904223;
            nodes[i] = (struct kw_placement_node){hosts[(seed >> 16) % KW_ARRAY_LEN(hosts)], (int)(i - i % 3), true};
        }
        while (kw_placement_choose(&move, nodes, count, "x=[ab]")) {
            unsigned before = spread(nodes, count), first = move.from - move.from % 3;
            for (unsigned i = first; i < first + 3; i++) nodes[i].primary = (int)move.to;
            assert_true(spread(nodes, count) < before);
        }
    }
}

static void test_validates_zones(void **state KW_UNUSED) {
    static const char *const valid[] = {"", "a=10.0.1.*", " a=x  b=fd00:1:* "}, *const invalid[] = {"a", "a=", "=x",
                                                                                                    "a=x b"};
    for (size_t i = 0; i < KW_ARRAY_LEN(valid); i++) assert_true(kw_placement_zones_valid(valid[i]));
    for (size_t i = 0; i < KW_ARRAY_LEN(invalid); i++) assert_false(kw_placement_zones_valid(invalid[i]));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_chooses_the_best_move),
        cmocka_unit_test(test_ignores_nodes_outside_of_shards),
        cmocka_unit_test(test_every_move_lowers_the_spread),
        cmocka_unit_test(test_validates_zones),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
