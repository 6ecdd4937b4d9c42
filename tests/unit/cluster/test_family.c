/*
 * Key families: key names round-trip through their stored form, no two names collide, and scripts apply the same rules.
 * Exhaustively tests all short names over a small alphabet.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>
#include <lauxlib.h>
#include <lualib.h>

#include "base/alloc.h"
#include "base/glob.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/script_facts.h"
#include "lua/rewrite/keyspace_preamble.h"

static struct kw_families *parse_families(const char *lines) {
    char reason[160] = "";
    struct kw_families *families = kw_families_new(lines, reason, sizeof(reason));
    if (!families) fail_msg("%s: %s", lines, reason);
    return families;
}

static void test_patterns(void **state) {
    (void)state;
    static const char *const invalid[] = {
        "a",
        "a x:*",
        "a x:{}:*",
        "a x:{*}*",
        "a *:{*}:*",
        "a x:{a*}:*",
        "a x:{*}:*:a",
        "a x:{*}:{*}",
        "a x:{*}:* 1",
        "a x:{*}:* tag nope",
        "a x:{*}:* tug add",
        "a x:{*:*",
        "a x:}*{:*",
        "a x:{a{b}:*",
        "a x:{*}:* durable",
        "a x:{*}:* durable 6",
        "a x:{*}:* durable 0",
        "a x:{*}:* member-max 0",
        "a x:{*}:* member-max 1k",
        "a x*y durable 1",
        "a * durable 1",
        "a x: tag warn",
    };
    for (size_t i = 0; i < sizeof(invalid) / sizeof(invalid[0]); i++) {
        char reason[160] = "";
        if (kw_families_new(invalid[i], reason, sizeof(reason))) fail_msg("%s was accepted", invalid[i]);
        assert_non_null(strstr(reason, "family 'a': "));
    }
    struct kw_families *families = parse_families("a x:{*}:*\nb {rq}:* tag add\nc {*} tag required");
    assert_int_equal(kw_families_count(families), 3);
    kw_families_free(families);
    kw_families_free(NULL);
}

static const struct {
    const char *families, *name, *stored; /* `stored` is NULL if the name is rejected */
    enum kw_family_match fit;
} names[] = {
    {"a limiter:{*}:*", "limiter:42:window", "limiter:{42}:window", KW_FAMILY_TAGGED},
    {"a limiter:{*}:*", "limiter:42:", "limiter:{42}:", KW_FAMILY_TAGGED},
    {"a limiter:{*}:*", "limiter:42:a:b", "limiter:{42}:a:b", KW_FAMILY_TAGGED},
    {"a limiter:{*}:*", "limiter:{42}:window", "limiter:{{42}}:window", KW_FAMILY_TAGGED},
    {"a limiter:{*}:*", "limiter:{{42}}:window", "limiter:{{{42}}}:window", KW_FAMILY_TAGGED},
    {"a limiter:{*}:*", "limiter:42", "limiter:42", KW_FAMILY_NONE},
    {"a limiter:{*}:*", "limiter::window", "limiter::window", KW_FAMILY_NONE},
    {"a limiter:{*}:*", "limiter:}4:window", "limiter:}4:window", KW_FAMILY_NONE},
    {"a limiter:{*}:*", "", "", KW_FAMILY_NONE},
    {"a limiter:{*}:*", "xlimiter:42:window", "xlimiter:42:window", KW_FAMILY_NONE},
    {"a {rq}:*", "rq:job", "{rq}:job", KW_FAMILY_TAGGED},
    {"a {rq}:*", "{rq}:job", NULL, KW_FAMILY_COLLISION},
    {"a {rq}:*", "{rq}", "{rq}", KW_FAMILY_NONE},
    {"a user:{*}:cart", "user:7:cart", "user:{7}:cart", KW_FAMILY_TAGGED},
    {"a user:{*}:cart", "user:7:cart2", "user:7:cart2", KW_FAMILY_NONE},
    {"a user:{*}", "user:7:cart", "user:{7:cart}", KW_FAMILY_TAGGED},
    {"a {*}:*", "x:y", "{x}:y", KW_FAMILY_TAGGED},
    {"a {*}:*", "x", "x", KW_FAMILY_NONE},
    /* The first matching family wins. */
    {"a b:{all}:*\nb b:{*}:*", "b:all:1", "b:{all}:1", KW_FAMILY_TAGGED},
    {"a b:{*}:*\nb {b}:*", "b:7", "{b}:7", KW_FAMILY_TAGGED},
    {"a b:{*}:*\nb {b}:*", "b:7:x", "b:{7}:x", KW_FAMILY_TAGGED},
    {"a lb:{*}:* tag required", "lb:7:x", NULL, KW_FAMILY_TAG_MISSING},
    {"a lb:{*}:* tag required", "lb:{7}:x", "lb:{7}:x", KW_FAMILY_NONE},
    {"a lb:{*}:* tag warn", "lb:7:x", "lb:7:x", KW_FAMILY_PLAIN},
    {"a lb:{*}:* tag warn", "lb:{7}:x", "lb:{7}:x", KW_FAMILY_NONE},
    {"a s:* stream-maxlen 5\nb {s}:*", "s:1", "s:1", KW_FAMILY_NONE},
    {"a lb:{*}:* tag required\nb lb:{*}:*", "lb:{7}:x", "lb:{7}:x", KW_FAMILY_NONE},
};

static void test_names(void **state) {
    (void)state;
    for (size_t i = 0; i < sizeof(names) / sizeof(names[0]); i++) {
        struct kw_families *families = parse_families(names[i].families);
        const char *name = names[i].name, *want = names[i].stored;
        size_t len = strlen(name);
        char stored[64], buffer[64];
        if (kw_families_classify(families, name, len) != names[i].fit) fail_msg("%s: %s", names[i].families, name);
        if (want) {
            size_t size = kw_families_store(families, name, len, stored);
            assert_int_equal(size, kw_families_store(families, name, len, NULL));
            assert_int_equal(size, strlen(want));
            assert_memory_equal(stored, want, size);
            struct kw_arg restored = kw_families_restore(families, stored, size, buffer);
            assert_int_equal(restored.len, len);
            assert_memory_equal(restored.data, name, len);
        } else {
            struct kw_str error = {0};
            kw_families_append_error(families, &(struct kw_arg){name, len}, &error);
            assert_int_equal(error.data[0], '-');
            kw_str_deinit(&error);
        }
        kw_families_free(families);
    }
}

static void test_binary_and_long_names(void **state) {
    (void)state;
    static char name[2000], stored[2010], buffer[2010];
    struct kw_families *families = parse_families("a l:{*}:*");
    memset(name, '\0', sizeof(name));
    name[0] = 'l';
    name[1] = ':';
    name[1500] = ':';
    assert_int_equal(kw_families_classify(families, name, sizeof(name)), KW_FAMILY_TAGGED);
    assert_int_equal(kw_families_store(families, name, sizeof(name), stored), sizeof(name) + 2);
    assert_memory_equal(stored + 1500, "\0}:", 3);
    struct kw_arg restored = kw_families_restore(families, stored, sizeof(name) + 2, buffer);
    assert_int_equal(restored.len, sizeof(name));
    assert_memory_equal(restored.data, name, sizeof(name));
    kw_families_free(families);
}

static void test_presets(void **state) {
    (void)state;
    static const char *const rows[][2] = {
        {"a preset bullmq", "a bull:{*}:*"},
        {"a preset bullmq prefix jobs durable 1", "a jobs:{*}:* durable 1"},
        {"a preset bullmq durable in-sync", "a bull:{*}:* durable in-sync"},
        {"a preset rq", "a {rq}:*"},
        {"a preset leaderboard member-max 9 tag warn", "a leaderboard:{*}:* tag warn member-max 9"},
        {"a preset stream", "a stream:* stream-maxlen 100000"},
        {"a preset limiter prefix l", "a l:{*}:* script-budget 10"},
    };
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        struct kw_families *families = parse_families(rows[i][0]);
        assert_string_equal(kw_families_text(families), rows[i][1]);
        kw_families_free(families);
    }
    char reason[200];
    assert_null(kw_families_new("a preset nope", reason, sizeof(reason)));
    assert_non_null(strstr(reason, "unknown preset"));
}

static void test_rules(void **state) {
    (void)state;
    struct kw_families *families =
        parse_families("a s:* durable 1 stream-maxlen 1000\nb b:{*}:* script-budget 50 tag warn "
                       "member-max 64\nc {c}* script-budget 20");
    assert_string_equal(kw_families_text(families), "a s:* stream-maxlen 1000 durable 1\n"
                                                    "b b:{*}:* tag warn member-max 64 script-budget 50\n"
                                                    "c {c}* script-budget 20");
    int family;
    kw_families_find(families, "b:1:2", 5, &family);
    assert_int_equal(family, 1);
    assert_string_equal(kw_families_name(families, 1), "b");
    assert_int_equal(kw_families_rules(families, 1)->member_max, 64);
    kw_families_find(families, "x", 1, &family);
    assert_int_equal(family, -1);
    assert_int_equal(kw_families_strictest(families)->script_ms, 20);
    assert_int_equal(kw_families_strictest(families)->durable.replicas, 1);
    kw_families_free(families);
}

/* Keys stored before the family was defined have no client-visible name. */
static void test_preexisting_keys_have_no_client_name(void **state) {
    (void)state;
    char buffer[32];
    struct kw_families *families = parse_families("a l:{*}:*");
    assert_null(kw_families_restore(families, "l:7:x", 5, buffer).data);
    assert_non_null(kw_families_restore(families, "l:7", 3, buffer).data);
    struct kw_str out = {0};
    const char text[] = "No such key 'l:{7}:x' or consumer group 'g' in l:7:x";
    kw_families_restore_text(families, text, sizeof(text) - 1, &out);
    assert_string_equal(out.data, "No such key 'l:7:x' or consumer group 'g' in l:7:x");
    kw_str_deinit(&out);
    kw_families_free(families);
}

static const char *stored_name(const struct kw_families *families, const char *name) {
    static char stored[128];
    stored[kw_families_store(families, name, strlen(name), stored)] = '\0';
    return stored;
}

static void test_learned_names(void **state) {
    (void)state;
    static const char *const rows[][2] = {
        {"bull:mail:7", "keyway:q{ABCD}bull:mail:7"},
        {"bull:mail:7:lock", "keyway:q{ABCD}bull:mail:7:lock"},
        {"bull:mail:7:other", "bull:mail:7:other"},
        {"bull:mail:{7}", "bull:mail:{7}"},
        {"{bull:mail}:7", "{bull:mail}:7"},
        {"bull:video:7", "keyway:q{KGDA}bull:video:7"},
        {"bull:own:7", "{bull:own}:7"},
    };
    struct kw_families *families = parse_families("bull:* bull:{*}:* shapes :% hash-tag @@@@\n"
                                                  "bull:mail {bull:mail}:* shapes :%,:%:lock hash-tag ABCD\n"
                                                  "own {bull:own}:*");
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        assert_string_equal(stored_name(families, rows[i][0]), rows[i][1]);
        assert_true(kw_families_classify(families, rows[i][0], strlen(rows[i][0])) <= KW_FAMILY_TAGGED);
    }
    static const char *const reserved[] = {"keyway:q{ABCD}bull:mail:7", "keyway:q{DCBA}bull:mail:7", "keyway:q{x"};
    for (size_t i = 0; i < sizeof(reserved) / sizeof(reserved[0]); i++) {
        char buffer[64];
        assert_int_equal(kw_families_classify(families, reserved[i], strlen(reserved[i])), KW_FAMILY_COLLISION);
        assert_int_equal(kw_families_restore(families, reserved[i], strlen(reserved[i]), buffer).data != NULL, i == 0);
    }
    kw_families_free(families);
}

static void test_patterns_stay_selective(void **state) {
    (void)state;
    static const char *const rows[][3] = {
        {"a {bull:mail}:* shapes :% hash-tag ABCD", "bull:*:meta", "*bull:*:meta"},
        {"a {bull:mail}:* shapes :% hash-tag ABCD", "*:meta", NULL},
        {"a {bull:mail}:* shapes :% hash-tag ABCD", "user:*", NULL},
        {"a {bull:mail}:*", "bull:*:meta", "*bull*:*:*meta*"},
        {"a bull:{*}:*", "*:meta", "*:*meta*"},
    };
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        struct kw_families *families = parse_families(rows[i][0]);
        struct kw_arg pattern = kw_arg_of(rows[i][1]);
        struct kw_str wide = {0};
        assert_int_equal(kw_families_widen_pattern(families, &pattern, &wide), rows[i][2] != NULL);
        if (rows[i][2]) assert_string_equal(wide.data, rows[i][2]);
        kw_str_deinit(&wide);
        kw_families_free(families);
    }
}

/* ---- Exhaustive tests over a small alphabet, with several configurations. */

static const char *const configs[] = {
    "a a:{*}:*",
    "a {a}:*",
    "a {*}:*",
    "a a{*}",
    "a a:{*}:*\nb {a}:*",
    "a {a}:*\nb a:{*}:*",
    "a a:{*}:\nb a:{*}a*",
    "a a{*}:a*\nb a{*}a:*\nc {a:}*",
    "a a:{*}:* tag required\nb {a}*",
    "a {a}a\nb {aa}*\nc {*}a",
    "a a:* stream-maxlen 5\nb a{*}:*",
    "a a:{*}:* tag warn durable 1\nb {a}*",
    "a {a}:* shapes :%,:%:a hash-tag ABCD",
    "a {a}:* shapes :*;:a,:%:a hash-tag ABCD share 100",
    "a a:{*}:* shapes :#,:*a hash-tag ABCD\nb {a:a}:* shapes :a* hash-tag @@@@\nc {aa}*",
    "a {aaaa}:* shapes =,:a hash-tag ABCD",
    "a a:{*}:* shapes :#data:a,:.;= hash-tag ABCD share 100\nb {aa}:* shapes =,:#a hash-tag @@@@",
};
static const char alphabet[] = "a:{}";
enum { MAX_NAME_LEN = 6, NAMES = 4 + 16 + 64 + 256 + 1024 + 4096 };

static size_t nth_name(size_t nth, char *out) {
    size_t len = 1, of_len = 4;
    while (nth >= of_len) {
        nth -= of_len;
        of_len *= 4;
        len++;
    }
    for (size_t i = 0; i < len; i++, nth /= 4) out[i] = alphabet[nth % 4];
    return len;
}

static void check_pattern(const struct kw_families *families, const char *name, size_t len, const char *stored,
                          size_t size) {
    static const char *const patterns[] = {"a*",   "*a",   "a:a*", "a:?:*", "a:a:a", "a:[a]*",
                                           "{a}*", "aa*a", "*:a",  "?:*:",  "*a:a*", "a\\:*"};
    for (size_t i = 0; i < sizeof(patterns) / sizeof(patterns[0]); i++) {
        struct kw_arg pattern = {patterns[i], strlen(patterns[i])};
        struct kw_str wide = {0};
        if (!kw_glob_match(pattern.data, pattern.len, name, len, false)) continue;
        if (kw_families_widen_pattern(families, &pattern, &wide)) pattern = (struct kw_arg){wide.data, wide.len};
        if (!kw_glob_match(pattern.data, pattern.len, stored, size, false))
            fail_msg("%s does not match %.*s, stored as %.*s", patterns[i], (int)len, name, (int)size, stored);
        kw_str_deinit(&wide);
    }
}

static void test_stored_names_do_not_collide(void **state) {
    (void)state;
    for (size_t s = 0; s < sizeof(configs) / sizeof(configs[0]); s++) {
        struct kw_families *families = parse_families(configs[s]);
        size_t tagged = 0;
        for (size_t i = 0; i < NAMES; i++) {
            char name[MAX_NAME_LEN], stored[MAX_NAME_LEN + KW_PATTERN_GROWTH], buffer[MAX_NAME_LEN + KW_PATTERN_GROWTH];
            size_t len = nth_name(i, name);
            enum kw_family_match fit = kw_families_classify(families, name, len);
            if (fit > KW_FAMILY_TAGGED) continue;
            /* If every name round-trips, the mapping is injective. */
            size_t size = kw_families_store(families, name, len, stored);
            struct kw_arg restored = kw_families_restore(families, stored, size, buffer);
            if (restored.len != len || memcmp(restored.data, name, len) != 0)
                fail_msg("%s: %.*s", configs[s], (int)len, name);
            assert_int_equal(size != len, fit == KW_FAMILY_TAGGED);
            check_pattern(families, name, len, stored, size);
            tagged += fit == KW_FAMILY_TAGGED;
        }
        assert_true(tagged > 0);
        kw_families_free(families);
    }
}

static void test_scripts_use_the_same_mapping(void **state) {
    (void)state;
    for (size_t s = 0; s < sizeof(configs) / sizeof(configs[0]); s++) {
        struct kw_families *families = parse_families(configs[s]);
        lua_State *lua = luaL_newstate();
        struct kw_str text = {0};
        luaL_openlibs(lua);
        /* This `redis` returns the key of GET, and the global `found` as a random key. */
        static const char script[] = "function m(k) return redis.call('get', k) end "
                                     "function u(k) found = k return redis.call('randomkey') end";
        kw_str_append_text(&text, "KEYS, ARGV, redis = {}, {}, {pcall = function(_, k) return k or found end} "
                                  "redis.call = redis.pcall ");
        struct kw_script_facts facts;
        kw_script_facts_init(&facts, kw_arg_of(script), false);
        kw_keyspace_preamble_append_for_lua(&(struct kw_namespace){.families = families}, &facts, kw_arg_of(script),
                                            false, &text);
        kw_script_facts_deinit(&facts);
        if (luaL_dostring(lua, text.data)) fail_msg("%s", lua_tostring(lua, -1));
        for (size_t i = 0; i < NAMES; i++) {
            char name[MAX_NAME_LEN], stored[MAX_NAME_LEN + KW_PATTERN_GROWTH];
            size_t len = nth_name(i, name), size;
            enum kw_family_match fit = kw_families_classify(families, name, len);
            if (fit == KW_FAMILY_TAG_MISSING) continue; /* scripts may use untagged names */
            lua_getglobal(lua, "m");
            lua_pushlstring(lua, name, len);
            if ((lua_pcall(lua, 1, 1, 0) != 0) != (fit == KW_FAMILY_COLLISION))
                fail_msg("%s: %.*s: %s", configs[s], (int)len, name, lua_tostring(lua, -1));
            if (fit != KW_FAMILY_COLLISION) {
                const char *got = lua_tolstring(lua, -1, &size);
                assert_int_equal(size, kw_families_store(families, name, len, stored));
                assert_memory_equal(got, stored, size);
                lua_getglobal(lua, "u");
                lua_pushlstring(lua, stored, size);
                assert_int_equal(lua_pcall(lua, 1, 1, 0), 0);
                got = lua_tolstring(lua, -1, &size);
                assert_int_equal(size, len);
                assert_memory_equal(got, name, len);
            }
            lua_settop(lua, 0);
        }
        lua_close(lua);
        kw_str_deinit(&text);
        kw_families_free(families);
    }
}

static void test_the_module_uses_the_same_mapping(void **state) {
    (void)state;
    size_t checked = 0;
    for (size_t s = 0; s < sizeof(configs) / sizeof(configs[0]); s++) {
        struct kw_families *families = parse_families(configs[s]);
        struct kw_arg rule = kw_families_rule(families);
        checked += rule.data != NULL;
        if (!rule.data) {
            kw_families_free(families);
            continue;
        }
        (void)kw_arg_cut(&rule, '*');
        struct kw_family_patterns *patterns = calloc(1, kw_family_patterns_size(rule));
        kw_family_patterns_init(patterns, rule);
        for (size_t i = 0; i < NAMES; i++) {
            char name[MAX_NAME_LEN], stored[MAX_NAME_LEN + KW_PATTERN_GROWTH], buffer[3 * sizeof(stored)];
            size_t len = nth_name(i, name);
            enum kw_family_match fit = kw_families_classify(families, name, len);
            struct kw_arg got = kw_family_patterns_store_checked(patterns, (struct kw_arg){name, len}, buffer);
            if (fit == KW_FAMILY_TAG_MISSING) continue; /* scripts may use untagged names */
            if (!got.data != (fit == KW_FAMILY_COLLISION) || (got.data && got.len != len) != (fit == KW_FAMILY_TAGGED))
                fail_msg("%s: %.*s: %d", configs[s], (int)len, name, (int)fit);
            if (fit != KW_FAMILY_TAGGED) continue;
            assert_int_equal(got.len, kw_families_store(families, name, len, stored));
            assert_memory_equal(got.data, stored, got.len);
        }
        free(patterns);
        kw_families_free(families);
    }
    assert_true(checked >= 4);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_patterns),
        cmocka_unit_test(test_names),
        cmocka_unit_test(test_binary_and_long_names),
        cmocka_unit_test(test_presets),
        cmocka_unit_test(test_rules),
        cmocka_unit_test(test_preexisting_keys_have_no_client_name),
        cmocka_unit_test(test_learned_names),
        cmocka_unit_test(test_patterns_stay_selective),
        cmocka_unit_test(test_stored_names_do_not_collide),
        cmocka_unit_test(test_scripts_use_the_same_mapping),
        cmocka_unit_test(test_the_module_uses_the_same_mapping),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
