/* Slots on their way: which go where (rebalance), and the text in which that is recorded. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <string.h>

#include "cluster/migration/rebalance.h"

#define ID_A "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
#define ID_B "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"
#define ID_C "cccccccccccccccccccccccccccccccccccccccc"
#define ID_D "dddddddddddddddddddddddddddddddddddddddd"

static struct kw_move_shard shard(const char *id, unsigned first, unsigned last) {
    struct kw_move_shard made = {.id = id};
    for (unsigned slot = first; slot < last; slot++) kw_slot_set_add(&made.slots, slot);
    made.count = last - first;
    return made;
}

/* Does what the plan says. */
static void apply(struct kw_move_shard *shards, unsigned count, const struct kw_move_op *op) {
    for (unsigned l = 0; l < op->leg_count; l++) {
        unsigned slots = kw_slot_set_count(&op->legs[l].slots);
        for (unsigned i = 0; i < count; i++) {
            if (strcmp(shards[i].id, op->legs[l].from) == 0) {
                kw_slot_set_subtract(&shards[i].slots, &op->legs[l].slots);
                shards[i].count -= slots;
                assert_int_equal(kw_slot_set_count(&shards[i].slots), shards[i].count); /* it had them */
            } else if (strcmp(shards[i].id, op->legs[l].to) == 0) {
                for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
                    if (kw_slot_set_has(&op->legs[l].slots, slot)) kw_slot_set_add(&shards[i].slots, slot);
                }
                shards[i].count += slots;
            }
        }
    }
}

static void a_new_shard_gets_its_share(void **state) {
    (void)state;
    struct kw_move_shard shards[] = {shard(ID_A, 0, 5461), shard(ID_B, 5461, 10922), shard(ID_C, 10922, 16384),
                                     shard(ID_D, 0, 0)};
    struct kw_move_op op = {0}, again = {0};
    kw_rebalance(&op, shards, 4);
    kw_rebalance(&again, shards, 4);
    assert_int_equal(op.total, 4096); /* no slot moves that need not */
    assert_int_equal(op.leg_count, 3);
    assert_int_equal(again.leg_count, 3);
    assert_memory_equal(op.legs, again.legs, 3 * sizeof(*op.legs));
    kw_move_op_deinit(&again);
    apply(shards, 4, &op);
    for (int i = 0; i < 4; i++) assert_int_equal(shards[i].count, 4096);
    kw_rebalance(&again, shards, 4);
    assert_int_equal(again.leg_count, 0);
    kw_move_op_deinit(&op);
}

static void a_shard_that_leaves_gives_all(void **state) {
    (void)state;
    struct kw_move_shard shards[] = {shard(ID_A, 0, 5000), shard(ID_B, 5000, 10000), shard(ID_C, 10000, 16384)};
    struct kw_move_op op = {0};
    shards[1].leaves = true;
    kw_rebalance(&op, shards, 3);
    apply(shards, 3, &op);
    assert_int_equal(op.total, 5000);
    assert_int_equal(shards[0].count, 8192);
    assert_int_equal(shards[1].count, 0);
    assert_int_equal(shards[2].count, 8192);
    kw_move_op_deinit(&op);
}

static void shares_follow_the_weights(void **state) {
    (void)state;
    struct kw_move_shard shards[] = {shard(ID_A, 0, 5461), shard(ID_B, 5461, 10922), shard(ID_C, 10922, 16384)};
    struct kw_move_op op = {0};
    shards[1].weight = 2000;
    shards[2].weight = 500;
    kw_rebalance(&op, shards, 3);
    apply(shards, 3, &op);
    assert_int_equal(shards[0].count, 4681);
    assert_int_equal(shards[1].count, 9362);
    assert_int_equal(shards[2].count, 2341);
    kw_move_op_deinit(&op);
    kw_rebalance(&op, shards, 3);
    assert_int_equal(op.leg_count, 0);
}

static void weights_are_read(void **state) {
    (void)state;
    static const struct {
        const char *text;
        unsigned weight;
    } good[] = {{"2", 2000}, {"0", 0}, {"0.5", 500}, {"1.25", 1250}, {"0.0004", 0}, {"1000", KW_WEIGHT_MAX}};
    static const char *const bad[] = {"", ".5", "-1", "two", "1.x", "1x.5", "1000.5", "99999999999999999999"};
    unsigned weight;
    for (size_t i = 0; i < sizeof(good) / sizeof(*good); i++) {
        assert_true(kw_weight_parse(good[i].text, strlen(good[i].text), &weight));
        assert_int_equal(weight, good[i].weight);
    }
    for (size_t i = 0; i < sizeof(bad) / sizeof(*bad); i++) {
        if (kw_weight_parse(bad[i], strlen(bad[i]), &weight)) fail_msg("taken: %s", bad[i]);
    }
}

static uint64_t cost_of(const struct kw_move_shard *from, const uint64_t *each) {
    uint64_t cost = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) cost += kw_slot_set_has(&from->slots, slot) ? each[slot] : 0;
    return cost;
}

static void check_one_way(const struct kw_move_op *op) {
    for (unsigned i = 0; i < op->leg_count; i++) {
        for (unsigned j = 0; j < op->leg_count; j++) assert_string_not_equal(op->legs[i].from, op->legs[j].to);
    }
}

static void shares_of_keys_become_even(void **state) {
    (void)state;
    struct kw_move_shard shards[] = {shard(ID_A, 0, 5461), shard(ID_B, 5461, 10922), shard(ID_C, 10922, 16384),
                                     shard(ID_D, 0, 0)};
    static uint64_t each[KW_SLOT_COUNT];
    uint64_t all = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        each[slot] = slot % 7 == 0 ? 0 : slot < 5461 ? 30 : slot % 11;
        all += each[slot];
    }
    struct kw_move_op op = {0}, again = {0};
    kw_rebalance_costs(&op, shards, 4, each, 2);
    kw_rebalance_costs(&again, shards, 4, each, 2);
    assert_int_equal(op.leg_count, again.leg_count);
    assert_memory_equal(op.legs, again.legs, op.leg_count * sizeof(*op.legs));
    kw_move_op_deinit(&again);
    check_one_way(&op);
    apply(shards, 4, &op);
    for (int i = 0; i < 4; i++) assert_in_range(cost_of(&shards[i], each), all * 99 / 400, all * 101 / 400);
    kw_rebalance_costs(&again, shards, 4, each, 2);
    assert_int_equal(again.leg_count, 0);
    kw_move_op_deinit(&op);

    shards[3].leaves = true;
    kw_rebalance_costs(&op, shards, 4, each, 2);
    check_one_way(&op);
    apply(shards, 4, &op);
    assert_int_equal(shards[3].count, 0);
    kw_move_op_deinit(&op);
}

/* It stays, and all others leave it. */
static void a_slot_that_is_larger_than_a_share(void **state) {
    (void)state;
    struct kw_move_shard shards[] = {shard(ID_A, 0, 8192), shard(ID_B, 8192, 16384)};
    static uint64_t each[KW_SLOT_COUNT];
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) each[slot] = 1;
    each[77] = 100000;
    struct kw_move_op op = {0};
    kw_rebalance_costs(&op, shards, 2, each, 2);
    apply(shards, 2, &op);
    assert_true(kw_slot_set_has(&shards[0].slots, 77));
    assert_in_range(shards[0].count, 1, 300);
    kw_move_op_deinit(&op);
}

static void nobody_stays(void **state) {
    (void)state;
    struct kw_move_shard only = shard(ID_A, 0, KW_SLOT_COUNT);
    struct kw_move_op op = {0};
    only.leaves = true;
    kw_rebalance(&op, &only, 1);
    assert_int_equal(op.leg_count, 0);
}

static void the_text_is_read_again(void **state) {
    (void)state;
    struct kw_move_shard shards[] = {shard(ID_A, 0, 300), shard(ID_B, 300, 300)};
    struct kw_move_op op = {.large = true}, read;
    struct kw_str text = {0};
    kw_reshard(&op, &shards[0], &shards[1], 100);
    op.step = KW_MOVE_OPEN;
    op.keys = 77;
    for (unsigned slot = 200; slot < 210; slot += 3) kw_slot_set_add(&op.window, slot);
    kw_move_op_print(&text, &op);
    assert_string_equal(text.data, "move open total=100 moved=0 left=0 keys=77 large=yes window=200,203,206,209 " ID_A
                                   ">" ID_B ":200-299");
    assert_true(kw_move_op_parse(&read, text.data, text.len));
    assert_memory_equal(read.legs, op.legs, sizeof(*op.legs));
    assert_memory_equal(&read.window, &op.window, sizeof(op.window));
    assert_true(read.large && !read.cancelled && read.total == 100 && read.keys == 77);

    kw_move_op_transition(&read, KW_MOVE_CLAIM);
    kw_move_op_done(&read, 3);
    assert_int_equal(read.moved, 4);
    assert_int_equal(kw_slot_set_count(&read.legs[0].slots), 96);
    kw_move_op_end(&read, "a reason\nof two lines");
    kw_str_clear(&text);
    kw_move_op_print(&text, &read);
    assert_string_equal(text.data, "move ended total=100 moved=4 left=96 keys=80 large=yes why=a reason?of two lines");
    kw_move_op_deinit(&read);
    assert_true(kw_move_op_parse(&read, text.data, text.len));
    assert_string_equal(read.why, "a reason?of two lines");
    kw_move_op_deinit(&read);
    kw_move_op_deinit(&op);
    kw_str_deinit(&text);
}

static void other_texts_are_refused(void **state) {
    (void)state;
    static const char *const texts[] = {
        "",
        "move",
        "move ",
        "move sideways total=1",
        "failover fence reason=dead",
        "move open total=1 window=5",
        "move open total=1 " ID_A ">" ID_B ":5",
        "move ready total=1 " ID_A ">" ID_B ":5-",
        "move ready " ID_A ">b:5",
        "move ready total=1 " ID_A ">" ID_B ":16384",
        "move ready total=1 " ID_A ">" ID_B ":9-8",
    };
    for (size_t i = 0; i < sizeof(texts) / sizeof(*texts); i++) {
        struct kw_move_op op;
        if (kw_move_op_parse(&op, texts[i], strlen(texts[i]))) fail_msg("taken: %s", texts[i]);
        assert_null(op.legs);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_new_shard_gets_its_share),
        cmocka_unit_test(a_shard_that_leaves_gives_all),
        cmocka_unit_test(shares_follow_the_weights),
        cmocka_unit_test(weights_are_read),
        cmocka_unit_test(shares_of_keys_become_even),
        cmocka_unit_test(a_slot_that_is_larger_than_a_share),
        cmocka_unit_test(nobody_stays),
        cmocka_unit_test(the_text_is_read_again),
        cmocka_unit_test(other_texts_are_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
