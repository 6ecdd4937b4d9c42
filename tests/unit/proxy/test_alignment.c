/*
 * Publishers on several nodes send messages with few distinct contents to two streams, each over a link with its own
 * delay. Whenever the alignment is reached, both streams must have had each content equally often.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "proxy/pubsub/alignment.h"

enum { ORIGINS = 3, STEPS = 600, CONTENTS_MAX = 40, SEEDS = 3000 };

struct model {
    uint64_t random;
    int sent[ORIGINS][2 * STEPS]; /* a content, or the negated round of a marker */
    unsigned sent_count[ORIGINS], received[ORIGINS][2];
    int surplus[CONTENTS_MAX];
    int round;
    unsigned markers;
    struct kw_alignment alignment;
};

static unsigned pick(struct model *m, unsigned count) {
    m->random = m->random * 6364136223846793005U + 1442695040888963407U;
    return (unsigned)(m->random >> 33) % count;
}

static void begin_round(struct model *m) {
    kw_alignment_begin_round(&m->alignment);
    m->round++;
    m->markers = 0;
    for (int origin = 0; origin < ORIGINS; origin++) m->sent[origin][m->sent_count[origin]++] = -m->round;
}

static void receive(struct model *m, unsigned origin, bool is_new) {
    if (m->received[origin][is_new] == m->sent_count[origin]) return;
    int item = m->sent[origin][m->received[origin][is_new]++];
    if (item >= 0) {
        m->surplus[item] += is_new ? -1 : 1;
        if (m->round > 0) assert_true(kw_alignment_add(&m->alignment, (uint32_t)item, is_new, true));
    } else if (item == -m->round && ++m->markers == 2 * ORIGINS) {
        kw_alignment_end_round(&m->alignment);
    }
}

static void drain(struct model *m) {
    for (unsigned i = 0; i < 2 * ORIGINS; i++) {
        while (m->received[i / 2][i % 2] < m->sent_count[i / 2]) receive(m, i / 2, i % 2);
    }
}

/* Returns how often the alignment was reached while messages kept coming. */
static unsigned run(uint64_t seed) {
    struct model m = {.random = seed};
    unsigned contents = 1 + pick(&m, CONTENTS_MAX), rarity = 6 + pick(&m, 30), reached = 0;
    for (int step = 0; step < STEPS; step++) {
        unsigned origin = pick(&m, ORIGINS);
        if (pick(&m, rarity) == 0)
            m.sent[origin][m.sent_count[origin]++] = (int)pick(&m, contents);
        else if (pick(&m, 60) == 0)
            begin_round(&m);
        else
            receive(&m, origin, pick(&m, 2));
        if (!kw_alignment_is_reached(&m.alignment)) continue;
        reached++;
        for (unsigned i = 0; i < contents; i++) {
            if (m.surplus[i]) fail_msg("Seed %llu: the streams differ at step %d", (unsigned long long)seed, step);
        }
    }
    for (int round = 0; round < 2; round++) {
        begin_round(&m);
        drain(&m);
    }
    assert_true(kw_alignment_is_reached(&m.alignment));
    kw_alignment_deinit(&m.alignment);
    return reached;
}

static void test_streams_are_equal_whenever_it_is_reached(void **state KW_UNUSED) {
    unsigned moves = 0;
    for (uint64_t seed = 1; seed <= SEEDS; seed++) moves += run(seed) > 0;
    assert_true(moves > SEEDS * 9 / 10);
}

static void test_new_subscription_needs_a_quiet_round(void **state KW_UNUSED) {
    struct kw_alignment alignment = {0};
    kw_alignment_begin_round(&alignment);
    kw_alignment_end_round(&alignment);
    assert_true(kw_alignment_add(&alignment, 7, false, false) && kw_alignment_add(&alignment, 7, true, false));
    assert_false(kw_alignment_is_reached(&alignment));
    kw_alignment_begin_round(&alignment);
    kw_alignment_end_round(&alignment);
    assert_true(kw_alignment_is_reached(&alignment));
    kw_alignment_deinit(&alignment);
}

static void test_memory_is_limited(void **state KW_UNUSED) {
    struct kw_alignment alignment = {0};
    uint32_t content = 0;
    while (kw_alignment_add(&alignment, content, false, true)) assert_true(++content < 100000);
    kw_alignment_deinit(&alignment);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_streams_are_equal_whenever_it_is_reached),
        cmocka_unit_test(test_new_subscription_needs_a_quiet_round),
        cmocka_unit_test(test_memory_is_limited),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
