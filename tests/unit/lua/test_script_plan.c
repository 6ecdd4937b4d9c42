/* The planner's choices for a script: key names, permissions, the node guard and slots. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "cluster/acl/users.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/script_plan.h"

enum { NONE, KEYS, MODULE, LUA };

static struct kw_users *users;

static int parse_users(void **state KW_UNUSED) {
    struct kw_arg file =
        kw_arg_of("user all on ~* &* +@all\nuser app on ~app:* %R~shared:* +eval +get +set +time +object\n");
    struct kw_str errors = {0};
    users = kw_users_parse(&file, "file", &(struct kw_acl_context){.requirepass = ""}, &errors);
    kw_str_deinit(&errors);
    return users ? 0 : -1;
}

static int free_users(void **state KW_UNUSED) {
    kw_users_unref(users);
    return 0;
}

static const struct kw_user *user_named(const char *name) {
    size_t i = 0;
    while (strcmp(users->list[i]->name, name) != 0) i++;
    return users->list[i];
}

static bool is_guarded(struct kw_script_plan plan) {
    return plan.checks_permissions || plan.guards_node || plan.protects_globals || plan.moved_keys;
}

/* Plans a call with one key. `text` is NULL for a script that the proxy does not have. */
static struct kw_script_plan plan(const char *text, const char *key, struct kw_script_context context) {
    struct kw_script_facts facts = {0};
    struct kw_arg arg = kw_arg_of(key);
    if (text) kw_script_facts_init(&facts, kw_arg_of(text), context.is_function);
    context.facts = text ? &facts : NULL;
    context.user = context.user ? context.user : user_named("all");
    context.args = &arg;
    context.key_count = context.arg_count = 1;
    struct kw_script_plan result = kw_script_plan(&context);
    if (text && !context.ns && !context.user->restricts_scripts && kw_script_needs_no_plan(&facts, 1))
        assert_false(is_guarded(result) || result.may_leave_slot || result.names);
    kw_script_facts_deinit(&facts);
    return result;
}

#define PLAN(text, key, ...) plan(text, key, (struct kw_script_context){__VA_ARGS__})

static const struct {
    unsigned names;
    const char *text;
} scripts[] = {
    {KEYS, ""},
    {KEYS, "return 1"},
    {KEYS, "return redis.call('get', KEYS[1])"},
    {KEYS, "if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"expire\",KEYS[1], 9) end"},
    {MODULE, "-- KEYS[2] and redis\nredis.call( 'SET' , KEYS [ 2 ] .. ':x', 1) return redis.call('TIME')"},
    {KEYS, "return redis.status_reply('KEYS')"},
    {MODULE, "return redis.call('get', 'a')"},
    {KEYS, "return redis.call('get', KEYS[i])"},
    {KEYS, "return redis.call('mget', KEYS[1])"},
    {LUA, "return redis.call(ARGV[1], KEYS[1])"},
    {MODULE, "return KEYS[1]"},
    {MODULE, "local r = redis return r.call('get', 'a')"},
    {MODULE, "return redis['call']('get', 'a')"},
    {LUA, "return redis.call('dbsize')"},
    {MODULE, "local f = redis.call return f('get', 'a')"},
    {MODULE, "#!lua flags=no-writes\nreturn redis.call('get', 'a')"},
    {LUA, "return loadstring('return 1')()"},
    {LUA, "return _G['redis'].call('get', 'a')"},
    {LUA, "local t = {load} return t[1]('return 1')"},
    {LUA, "return getfenv(0)"},
    {LUA, "do local load end return load"},
    {LUA, "local load = load return load"},
    {LUA, "return 'a'.._G.KEYS[1]"},
    {KEYS, "local load local t = {} return load, t.loadstring"},
    {MODULE, "return redis.call('set', KEYS[1]:gsub('a', 'b') .. '', 1)"},
    {MODULE, "return redis.call('get', KEYS[1] and 'a')"},
    {MODULE, "return redis.call('get', KEYS[1] .. 'a' and 'b')"},
    {MODULE, "return redis.call('get', KEYS[1] .. x)"},
    {MODULE, "return redis.call('echo' and 'get', 'a')"},
    {LUA, "return redis.call('g\\101t', KEYS[1])"},
    {MODULE, "return 'a'..redis.call('get', 'a')"},
    {MODULE, "return 'a'..KEYS[1]"},
    {MODULE, "local x = 1. redis.call('get', 'a')"},
    {KEYS, "local t1 = {} return t1.load"},
    {MODULE, "-- a\rreturn KEYS[1]"},
    {MODULE, "local KEYS = {'a'} return redis.call('get', KEYS[1])"},
    {MODULE, "local redis = t return redis.call('get', KEYS[1])"},
    {MODULE, "return t.redis.call('get', KEYS[1])"},
    {LUA, "return redis.pcall('xpending', KEYS[1], 'g').err"},
    {LUA, "return pcall(function() redis.call('xpending', KEYS[1], 'g') end)"},
    {KEYS, "return 'a'..redis.call('get', KEYS[1])"},
    {KEYS, "return 'loadstring' --[[ loadstring ]]"},
    {MODULE, "return redis.call('mset', unpack(KEYS))"},
    {MODULE, "return #KEYS[1]"},
    {MODULE, "local function f(a, ...) return ... end return f(unpack(KEYS))"},
    {MODULE, "return cjson.encode(KEYS)"},
    {MODULE, "redis.call('publish', KEYS[1], 1)"},
    {MODULE, "return redis.pcall('object', 'encoding', KEYS[1])"},
    {LUA, "return redis.call('publish', 'a', 1)"},
    {LUA, "redis.call('spublish', 'a', 1)"},
    {LUA, "return redis.call(ARGV[1] and 'get' or 'keys', 'a')"},
    {LUA, "return redis.call('lmpop', 1, KEYS[1], 'left')"},
    {LUA, "local __keyspace = 'echo' return redis.call('get', 'a')"},
    {LUA, "return redis.call()"},
    {LUA, "redis.x = 1"},
};

static void test_translates_names_as_cheaply_as_it_can(void **state KW_UNUSED) {
    for (size_t i = 0; i < KW_ARRAY_LEN(scripts); i++) {
        const char *text = scripts[i].text;
        unsigned names = PLAN(text, "a", .ns = kw_namespace_get(3), .has_module = true).names;
        if (names != scripts[i].names) fail_msg("%u for: %s", names, text);
        assert_int_equal(PLAN(text, "a", .ns = kw_namespace_get(3)).names, names == MODULE ? LUA : names);
        assert_int_equal(PLAN(text, "a", .has_module = true).names, NONE);
    }
}

#define DECLARED       "return redis.call('get', KEYS[1])"
#define UNDECLARED     "return redis.call('get', ARGV[1])"
#define NODE_WIDE      "return redis.call('dbsize')"
#define FUNCTION(body) "#!lua name=a\nredis.register_function('f', function(KEYS, ARGV) " body " end)"

static void test_translates_names_only_where_a_family_can_matter(void **state KW_UNUSED) {
    char why[128];
    struct kw_families *separate = kw_families_new("a a:{*}:*\nb {b}:*", why, sizeof(why));
    struct kw_families *overlapping = kw_families_new("a a:b:{*}\nb a:{*}:*", why, sizeof(why));
    const struct kw_namespace ns = {.families = separate}, other = {.families = overlapping};
    assert_int_equal(PLAN(DECLARED, "x", .ns = &ns, .has_module = true).names, NONE);
    assert_int_equal(PLAN(DECLARED, "a:1:x", .ns = &ns, .has_module = true).names, KEYS);
    assert_int_equal(PLAN(UNDECLARED, "x", .ns = &ns, .has_module = true).names, MODULE);
    assert_int_equal(PLAN(UNDECLARED, "x", .ns = &other, .has_module = true).names, LUA);
    assert_int_equal(PLAN(FUNCTION(DECLARED), "a:1:x", .ns = &ns, .has_module = true, .is_function = true).names, KEYS);
    kw_families_free(separate);
    kw_families_free(overlapping);
}

static void test_skips_the_acl_preamble_only_with_proof(void **state KW_UNUSED) {
    static const struct {
        bool is_checked;
        const char *key, *text;
    } calls[] = {
        {false, "app:1", DECLARED},
        {false, "shared:1", DECLARED},
        {false, "app:1",
         "local function f(call, k) call('set', k, redis.call('time')[1]) end f(redis.call, KEYS[#KEYS])"},
        {true, "other", DECLARED},
        {true, "shared:1", "return redis.call(ARGV[1] and 'get' or 'set', KEYS[1])"},
        {true, "app:1", "return redis.call('del', KEYS[1])"},
        {true, "app:1", "return redis.call('object', 'encoding', KEYS[1])"},
        {true, "app:1", "return redis.acl_check_cmd('get', KEYS[1])"},
        {true, "app:1", "rawset(table, 'concat', table.insert) table.concat(KEYS, 'x') " DECLARED},
        {true, "app:1", "#!other\n" DECLARED},
        {true, "app:1", UNDECLARED},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(calls); i++) {
        struct kw_script_plan result = PLAN(calls[i].text, calls[i].key, .user = user_named("app"));
        if (!result.is_replaced || result.checks_permissions != calls[i].is_checked) fail_msg("call %zu", i);
    }
    assert_false(PLAN(FUNCTION(DECLARED), "app:1", .user = user_named("app"), .is_function = true).is_replaced);
    assert_true(PLAN(FUNCTION(DECLARED), "other", .user = user_named("app"), .is_function = true).checks_permissions);
}

static void test_guards_the_node_unless_the_script_can_leave_it(void **state KW_UNUSED) {
    assert_true(PLAN(NODE_WIDE, "a", .is_fenced = true).guards_node);
    assert_true(PLAN(NODE_WIDE, "a", .lacks_module = true).guards_node);
    assert_false(is_guarded(PLAN(NODE_WIDE, "a", .has_module = true)));
    assert_false(is_guarded(PLAN(NODE_WIDE, "a", .ns = kw_namespace_get(3))));
}

static void test_keeps_database_0_from_the_others(void **state KW_UNUSED) {
    assert_true(PLAN(UNDECLARED, "{a}", .lacks_module = true).guards_names);
    assert_true(PLAN(UNDECLARED, "{a}", .is_fenced = true).guards_names);
    assert_false(is_guarded(PLAN(UNDECLARED, "{a}", .has_module = true))); /* the module checks the names */
    assert_false(is_guarded(PLAN(DECLARED, "a", .lacks_module = true)));
    assert_false(PLAN(FUNCTION(UNDECLARED), "{a}", .is_function = true, .lacks_module = true).is_replaced);
    assert_true(PLAN(FUNCTION(UNDECLARED), "x{db3q}", .is_function = true, .lacks_module = true).guards_names);
    assert_true(PLAN(FUNCTION(UNDECLARED), "x{db3q}", .is_function = true).may_leave_slot);
    assert_true(PLAN(FUNCTION(UNDECLARED), "{a}", .is_function = true, .crosses_slots = true).may_leave_slot);
}

static void test_lets_a_script_leave_its_slot(void **state KW_UNUSED) {
    assert_false(PLAN(DECLARED, "a", .has_module = true).may_leave_slot);
    assert_true(PLAN(UNDECLARED, "{a}", .has_module = true).may_leave_slot);
    assert_false(PLAN(UNDECLARED, "{a}", .lacks_module = true).may_leave_slot);
    assert_false(PLAN(UNDECLARED, "a", .ns = kw_namespace_get(3)).may_leave_slot);
    assert_true(PLAN("redis.call('spublish', 'a', 1)", "a", .ns = kw_namespace_get(3)).may_leave_slot);
    assert_true(PLAN(FUNCTION(UNDECLARED), "a", .is_function = true).may_leave_slot);
    assert_true(PLAN(FUNCTION(UNDECLARED), "{a}", .is_function = true).may_leave_slot);
    assert_true(PLAN("redis.call('move', KEYS[1], 1)", "a", .ns = kw_namespace_get(3)).may_leave_slot);
    assert_true(PLAN(FUNCTION(NODE_WIDE), "{a}", .is_function = true).may_leave_slot);
    assert_false(PLAN(NULL, "a", .has_module = true).may_leave_slot);
}

static void test_marks_every_call_that_could_be_resent(void **state KW_UNUSED) {
    assert_true(PLAN("return 1", "a", .has_module = true).marks_errors);
    assert_false(PLAN("return 1", "a", .is_queued = true).is_replaced);
    assert_true(PLAN("return 1 end", "a", .has_module = true).needs_bundle);
    assert_true(PLAN(NULL, "a", .is_queued = true).is_replaced);
    assert_false(PLAN(FUNCTION(DECLARED), "a", .is_function = true).is_replaced); /* the runner marks it */
    assert_true(PLAN(FUNCTION(DECLARED), "a", .is_function = true, .needs_script = true).marks_errors);
    assert_true(PLAN(FUNCTION(UNDECLARED), "a", .is_function = true).marks_errors);
}

#define SUFFIXED "local key = KEYS[1] .. ':' .. ARGV[1] return redis.call('incr', key)"

static void test_keeps_a_suffixed_key_in_the_slot_of_its_hash_tag(void **state KW_UNUSED) {
    char why[128];
    struct kw_families *families = kw_families_new("a a:{*}:*", why, sizeof(why));
    const struct kw_namespace ns = {.families = families};
    assert_false(PLAN(SUFFIXED, "x{a}", .has_module = true).may_leave_slot);
    assert_false(PLAN(SUFFIXED, "x{a}", .ns = &ns, .has_module = true).may_leave_slot);
    assert_false(PLAN(FUNCTION(SUFFIXED), "x{a}", .is_function = true, .has_module = true).is_replaced);
    assert_false(
        PLAN("redis.call('get', string.format('%s:%d', KEYS[1], 1))", "{a}", .has_module = true).may_leave_slot);
    assert_true(PLAN(SUFFIXED, "a:{a}", .ns = &ns, .has_module = true).may_leave_slot);
    assert_true(PLAN(SUFFIXED, "x", .has_module = true).may_leave_slot);
    assert_true(PLAN(SUFFIXED, "x{a", .has_module = true).may_leave_slot);
    assert_true(PLAN(SUFFIXED, "x{}{a}", .has_module = true).may_leave_slot);
    assert_true(PLAN("redis.call('get', ARGV[1] .. KEYS[1])", "{a}", .has_module = true).may_leave_slot);
    assert_true(PLAN("setmetatable({}, {}) " SUFFIXED, "{a}", .has_module = true).may_leave_slot);
    kw_families_free(families);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_translates_names_as_cheaply_as_it_can),
        cmocka_unit_test(test_translates_names_only_where_a_family_can_matter),
        cmocka_unit_test(test_skips_the_acl_preamble_only_with_proof),
        cmocka_unit_test(test_guards_the_node_unless_the_script_can_leave_it),
        cmocka_unit_test(test_keeps_database_0_from_the_others),
        cmocka_unit_test(test_lets_a_script_leave_its_slot),
        cmocka_unit_test(test_marks_every_call_that_could_be_resent),
        cmocka_unit_test(test_keeps_a_suffixed_key_in_the_slot_of_its_hash_tag),
    };
    return cmocka_run_group_tests(tests, parse_users, free_users);
}
