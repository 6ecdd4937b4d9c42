/* Shard IDs through sequences of slot maps, including the intermediate states that real clusters report only briefly.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "cluster/topology/shard_ids.h"

enum { NODES = 8 };

static struct kw_str registry;

/*
 * Applies a slot map and checks the IDs. The nodes are the letters from 'a'. `primaries` has each node's primary, or
 * ' ' for a node that is absent. `owners` has the owners of the first slots. `expected` has each node's ID as a digit.
 */
static void expect_ids(const char *primaries, const char *owners, const char *expected) {
    char names[NODES][KW_TOPO_ID_LEN + 1] = {{0}}, found[NODES + 1] = "";
    struct kw_shard_node nodes[NODES];
    static int16_t owner[KW_SLOT_COUNT];
    int index[NODES] = {0};
    unsigned count = 0;
    for (size_t i = 0; primaries[i]; i++) index[i] = primaries[i] == ' ' ? -1 : (int)count++;
    for (size_t i = 0; primaries[i]; i++) {
        memset(names[i], 'a' + (int)i, KW_TOPO_ID_LEN);
        if (index[i] >= 0) nodes[index[i]] = (struct kw_shard_node){names[i], index[primaries[i] - 'a']};
    }
    memset(owner, 0xff, sizeof(owner));
    for (size_t slot = 0; owners[slot]; slot++) owner[slot] = (int16_t)index[owners[slot] - 'a'];
    /* A proxy applies the updated registry to the same map, and must get the same IDs. */
    for (int round = 0; round < 2; round++) {
        struct kw_str updated = {0};
        unsigned *ids = kw_shard_ids_assign(&(struct kw_shard_layout){nodes, count, owner},
                                            (struct kw_arg){registry.data, registry.len}, &updated);
        for (size_t i = 0; primaries[i]; i++) found[i] = (char)(index[i] < 0 ? ' ' : '0' + ids[index[i]]);
        assert_string_equal(found, expected);
        kw_free(ids);
        kw_str_deinit(&registry);
        registry = updated;
    }
}

/* Shard 1 is c with replica d, and shard 2 is a with replica b. */
static int start_cluster(void **state) {
    (void)state;
    expect_ids("aacc", "ca", "2211");
    return 0;
}

static int free_registry(void **state) {
    (void)state;
    kw_str_deinit(&registry);
    return 0;
}

static void test_ids_survive_resharding_and_are_not_reused(void **state) {
    (void)state;
    expect_ids("aaccef", "ca", "221100");
    expect_ids("aaccee", "eca", "221133");
    expect_ids("aaccee", "eea", "221133"); /* drained */
    expect_ids("aa  ee", "eea", "22  33");
    expect_ids("aa    ", "aaa", "22    ");
    expect_ids("aacc  ", "caa", "2244  ");
}

static void test_replaced_primary_returns_without_slots(void **state) {
    (void)state;
    expect_ids("abcc", "cb", "0211");
    expect_ids("bbcc", "cb", "2211");
}

static void test_replica_appears_as_primary_before_it_has_slots(void **state) {
    (void)state;
    expect_ids("abcc", "ca", "2011");
    expect_ids("abcc", "cb", "0211");
}

static void test_former_replica_becomes_a_new_shard(void **state) {
    (void)state;
    expect_ids("abcc", "bca", "2311");
}

static void test_unknown_node_was_promoted(void **state) {
    (void)state;
    expect_ids(" ecce", "ce", " 2112");
}

static void test_drained_primary_joins_another_shard(void **state) {
    (void)state;
    expect_ids("aaaa", "aa", "2222");
    expect_ids("dddd", "dd", "2222");
}

static void test_another_cluster_starts_over(void **state) {
    (void)state;
    expect_ids("    ef", "fe", "    21");
}

static void test_malformed_registry_is_ignored(void **state) {
    (void)state;
    kw_str_clear(&registry);
    kw_str_append_text(&registry, "2\nshort 1 primary\naaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 7 primary\n\n");
    expect_ids("ab", "ab", "12");
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, start_cluster, free_registry)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_ids_survive_resharding_and_are_not_reused),
        TEST(test_replaced_primary_returns_without_slots),
        TEST(test_replica_appears_as_primary_before_it_has_slots),
        TEST(test_former_replica_becomes_a_new_shard),
        TEST(test_unknown_node_was_promoted),
        TEST(test_drained_primary_joins_another_shard),
        TEST(test_another_cluster_starts_over),
        TEST(test_malformed_registry_is_ignored),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
