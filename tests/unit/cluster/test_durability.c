/* Tests the values of `durable`, and compares the rules that combine them with a model of the documented ones. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "cluster/durability.h"

enum { SEEDS = 20000, KEYS_MAX = 4, VALUES = KW_DURABLE_OFF + 1 };

/* The values of a command's keys and its user, and the proxy's setting, as indexes into kw_durability_names. */
struct command {
    unsigned keys[KEYS_MAX], key_count, user, setting;
};

static unsigned below(uint64_t *seed, unsigned limit) {
    *seed = *seed * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(*seed >> 33) % limit;
}

/* The values without a requirement have the most rules, so they are drawn most often. */
static unsigned draw_value(uint64_t *seed) {
    if (below(seed, 3) == 0) return below(seed, VALUES);
    return below(seed, 2) ? KW_DURABLE_OFF : 0;
}

static struct command draw_command(uint64_t seed) {
    struct command command = {.key_count = 1 + below(&seed, KEYS_MAX)};
    for (unsigned i = 0; i < command.key_count; i++) command.keys[i] = draw_value(&seed);
    command.user = draw_value(&seed);
    command.setting = below(&seed, VALUES);
    return command;
}

static bool is_requirement(unsigned value) {
    return value != 0 && value != KW_DURABLE_OFF;
}

static void require(struct kw_durability *level, unsigned value) {
    level->in_sync |= value == KW_DURABLE_IN_SYNC;
    level->is_auto |= value == KW_DURABLE_AUTO;
    if (value <= KW_DURABLE_MAX && value > level->replicas) level->replicas = value & 7;
}

/* Decides for each key alone, and then takes the strictest. */
static struct kw_durability model(const struct command *command) {
    struct kw_durability level = {0};
    for (unsigned i = 0; i < command->key_count; i++) {
        unsigned key = command->keys[i];
        bool has_requirement = is_requirement(key) || is_requirement(command->user);
        if (!has_requirement && (key == KW_DURABLE_OFF || command->user == KW_DURABLE_OFF)) continue;
        require(&level, key);
        require(&level, command->user);
        require(&level, command->setting);
    }
    level.is_off = !kw_durability_is_set(level);
    return level;
}

static void test_a_command_has_the_level_of_its_strictest_key(void **state KW_UNUSED) {
    unsigned opted_out = 0;
    for (uint64_t seed = 0; seed < SEEDS; seed++) {
        struct command command = draw_command(seed);
        struct kw_durability keys = {.is_off = true}, user = kw_durability_of_index(command.user);
        struct kw_durability setting = kw_durability_of_index(command.setting), no_user = {0};
        for (unsigned i = 0; i < command.key_count; i++)
            keys = kw_durability_combine(keys, kw_durability_of_index(command.keys[i]));

        struct kw_durability level = kw_durability_resolve(keys, user, setting);
        bool is_stable = kw_durability_equals(kw_durability_resolve(level, user, setting), level) &&
                         kw_durability_equals(kw_durability_resolve(level, no_user, setting), level);
        if (!kw_durability_equals(level, model(&command))) fail_msg("seed %u: wrong level", (unsigned)seed);
        if (!is_stable) fail_msg("seed %u: the level changes when it is resolved again", (unsigned)seed);
        opted_out += level.is_off && is_requirement(command.setting);
    }
    assert_in_range(opted_out, SEEDS / 10, SEEDS / 2);
}

static void test_names_round_trip(void **state KW_UNUSED) {
    struct kw_durability parsed = {0};
    for (unsigned i = 0; i < VALUES; i++) {
        struct kw_arg name = kw_arg_of(kw_durability_names[i]);
        assert_true(kw_durability_parse(&name, &parsed));
        assert_string_equal(kw_durability_name(parsed), name.data);
        assert_int_equal(kw_durability_inherits(parsed), i == 0);
    }
    assert_true(kw_durability_parse(&(struct kw_arg){"IN-SYNC", 7}, &parsed));
    assert_false(kw_durability_parse(&(struct kw_arg){"6", 1}, &parsed));
    assert_false(kw_durability_parse(&(struct kw_arg){"", 0}, &parsed));
    assert_string_equal(kw_durability_name(parsed), "in-sync");
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_command_has_the_level_of_its_strictest_key),
        cmocka_unit_test(test_names_round_trip),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
