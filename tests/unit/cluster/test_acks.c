/* Tests which writes a primary's list of replicas proves to be safe. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

#include <cmocka.h>

#include "base/str.h"
#include "cluster/failover/acks.h"

enum { NOW_US = 10 * 1000 * 1000, STREAM_OFFSET = 100, REPLICAS_MAX = 4 };

#define ONLINE(host, port, offset) "slave0:ip=" host ",port=" #port ",state=online,offset=" #offset ",lag=0\r\n"

static const struct kw_durability in_sync = {.in_sync = true};

static struct kw_acks_replica replica(unsigned port, enum kw_sync sync) {
    return (struct kw_acks_replica){.host = "a", .port = port, .sync = sync};
}

static struct kw_acks_input input_of(const char *info, struct kw_acks_replica *replicas, unsigned count) {
    return (struct kw_acks_input){.now_us = NOW_US,
                                  .info = kw_arg_of(info),
                                  .stream_offset = STREAM_OFFSET,
                                  .has_lease_section = true,
                                  .owns_keys = true,
                                  .count_is_valid = true,
                                  .replicas = replicas,
                                  .replica_count = count};
}

static uint64_t safe_offset(struct kw_acks_input input) {
    return kw_acks_read(&input).in_sync;
}

static void test_only_members_count(void **state KW_UNUSED) {
    const char *info = ONLINE("a", 1, 90) ONLINE("a", 2, 50);
    const struct {
        enum kw_sync first, second;
        uint64_t offset;
    } cases[] = {
        {KW_SYNC_IN, KW_SYNC_IN, 50},      {KW_SYNC_IN, KW_SYNC_OUT, 90},     {KW_SYNC_OUT, KW_SYNC_IN, 50},
        {KW_SYNC_IN, KW_SYNC_JOINING, 50}, {KW_SYNC_IN, KW_SYNC_UNKNOWN, 50},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_acks_replica replicas[] = {replica(1, cases[i].first), replica(2, cases[i].second)};
        assert_int_equal(safe_offset(input_of(info, replicas, 2)), cases[i].offset);
    }
}

static void test_empty_set_needs_the_word_of_the_primary(void **state KW_UNUSED) {
    struct kw_acks_replica out = replica(1, KW_SYNC_OUT);
    assert_int_equal(safe_offset(input_of("\nkeyway_lease_members:1\r\n", &out, 1)), 0);

    const struct kw_acks_input empty = input_of("\nkeyway_lease_members:0\r\n", &out, 1);
    assert_int_equal(safe_offset(empty), UINT64_MAX);
    struct kw_acks_input unasked = empty, without_slots = empty, suspect = empty;
    unasked.has_lease_section = false;
    without_slots.owns_keys = false;
    suspect.is_suspect = true;
    assert_int_equal(safe_offset(unasked), 0);
    assert_int_equal(safe_offset(without_slots), 0);
    assert_int_equal(safe_offset(suspect), 0);
}

static void test_leader_stands_in_for_the_last_member(void **state KW_UNUSED) {
    struct kw_acks_replica member = replica(1, KW_SYNC_IN);
    struct kw_acks_input input = input_of(ONLINE("a", 1, 50) "keyway_covered_offset:80\r\n", &member, 1);
    struct kw_acks acks = kw_acks_read(&input);
    assert_true(kw_acks_satisfy(&acks, 80, in_sync));
    assert_false(kw_acks_satisfy(&acks, 81, in_sync));
    assert_false(kw_acks_satisfy(&acks, 80, (struct kw_durability){.replicas = 1, .in_sync = true}));
}

static void test_replicas_behind_nat(void **state KW_UNUSED) {
    struct kw_acks_replica replicas[] = {replica(1, KW_SYNC_IN), replica(2, KW_SYNC_OUT)};
    assert_int_equal(safe_offset(input_of(ONLINE("nat", 1, 90) ONLINE("nat", 2, 50), replicas, 2)), 50);
    assert_int_equal(safe_offset(input_of(ONLINE("nat", 2, 90), replicas, 2)), 0);

    /* A member that was just listed under its own address has disconnected, so a stranger cannot stand for it. */
    assert_int_equal(safe_offset(input_of(ONLINE("a", 1, 90), replicas, 1)), 90);
    assert_int_equal(safe_offset(input_of(ONLINE("stranger", 3, 90), replicas, 1)), 0);
}

static void test_count_locates_the_writes_only_after_a_barrier(void **state KW_UNUSED) {
    struct kw_acks_input input = input_of(ONLINE("a", 1, 90) ONLINE("a", 2, 50), NULL, 0);
    assert_int_equal(kw_acks_read(&input).written, STREAM_OFFSET);
    input.count = 1;
    assert_int_equal(kw_acks_read(&input).written, 90);
    input.count = 2;
    assert_int_equal(kw_acks_read(&input).written, 50);
    input.count_is_valid = false;
    assert_int_equal(kw_acks_read(&input).written, STREAM_OFFSET);
}

/* Checks every shard with up to four replicas: a write is confirmed only if the replicas really have it. */
static void test_confirmed_writes_are_on_the_replicas(void **state KW_UNUSED) {
    enum { WRITE_OFFSET = 60, STATES = 12, SHARDS = STATES * STATES * STATES * STATES };
    static const uint64_t offsets[] = {0 /* disconnected */, 30, WRITE_OFFSET, 90};
    static const enum kw_sync places[] = {KW_SYNC_OUT, KW_SYNC_JOINING, KW_SYNC_IN};
    for (unsigned shard = 0; shard < SHARDS; shard++) {
        struct kw_acks_replica replicas[REPLICAS_MAX];
        struct kw_str info = {0};
        unsigned copies = 0, members = 0;
        bool members_have_it = true;
        for (unsigned i = 0, rest = shard; i < REPLICAS_MAX; i++, rest /= STATES) {
            uint64_t offset = offsets[rest % STATES % 4];
            replicas[i] = replica(i + 1, places[rest % STATES / 4]);
            if (offset)
                kw_str_printf(&info, "slave%u:ip=a,port=%u,state=online,offset=%u,lag=0\r\n", i, i + 1,
                              (unsigned)offset);
            copies += offset >= WRITE_OFFSET;
            members += replicas[i].sync != KW_SYNC_OUT;
            members_have_it &= replicas[i].sync == KW_SYNC_OUT || offset >= WRITE_OFFSET;
        }
        kw_str_printf(&info, "\nkeyway_lease_members:%u\r\n", members);

        struct kw_acks_input input = input_of(info.data, replicas, REPLICAS_MAX);
        input.count = copies;
        struct kw_acks acks = kw_acks_read(&input);
        uint64_t offset = UINT64_MAX;
        kw_acks_locate(&acks, &offset);
        assert_int_equal(kw_acks_count(&acks, offset), copies);
        assert_int_equal(kw_acks_satisfy(&acks, offset, in_sync), members_have_it);
        kw_str_deinit(&info);
    }
}

static void test_values_combine(void **state KW_UNUSED) {
    struct kw_durability two, set, invalid = {0};
    assert_true(kw_durability_parse(&(struct kw_arg){"2", 1}, &two));
    assert_true(kw_durability_parse(&(struct kw_arg){"IN-SYNC", 7}, &set));
    assert_false(kw_durability_parse(&(struct kw_arg){"6", 1}, &invalid));
    assert_false(kw_durability_is_set(invalid));
    assert_string_equal(kw_durability_name(two), "2");
    assert_string_equal(kw_durability_name(set), "in-sync");

    struct kw_durability both = kw_durability_combine(set, two);
    assert_true(both.in_sync);
    assert_int_equal(kw_durability_combine(both, kw_durability_of_index(1)).replicas, 2);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_members_count),
        cmocka_unit_test(test_empty_set_needs_the_word_of_the_primary),
        cmocka_unit_test(test_leader_stands_in_for_the_last_member),
        cmocka_unit_test(test_replicas_behind_nat),
        cmocka_unit_test(test_count_locates_the_writes_only_after_a_barrier),
        cmocka_unit_test(test_confirmed_writes_are_on_the_replicas),
        cmocka_unit_test(test_values_combine),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
