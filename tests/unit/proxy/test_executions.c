/* Matches the entries of the nodes' slow logs with the requests that the workers have noted. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/executions.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"

/* Both have the hash 0. */
static void test_empty_script_does_not_match_unknown_command(void **state KW_UNUSED) {
    static const char unknown[] = "*1\r\n$6\r\nNOSUCH\r\n";
    static const struct kw_arg logged[] = {{"EVAL", 4}, {"", 0}, {"0", 1}};
    struct kw_server server = {.executions = kw_executions_new(1)};
    struct kw_worker *worker = kw_calloc(1, sizeof(*worker));
    struct kw_pool *pool = kw_pool_new();
    struct kw_request req = {0};
    struct kw_str ranking = {0};
    worker->server = &server;
    worker->clock = (struct kw_worker_clock){.now_us = kw_clock_us(), .now_valid = true};
    assert_non_null(kw_outq_copy_try(&req.frame.rest, pool, unknown, strlen(unknown), strlen(unknown)));

    (void)kw_executions_note(worker, &req);
    kw_executions_add(server.executions, "node:1", kw_clock_wall_us() / 1000000, KW_EXECUTION_MIN_US, logged,
                      KW_ARRAY_LEN(logged), false);
    kw_executions_print(server.executions, 1, 2, &ranking);
    assert_non_null(strstr(ranking.data, "command\r\n$4\r\neval\r\n"));

    kw_str_deinit(&ranking);
    kw_outq_clear(&req.frame.rest, pool);
    kw_pool_free(pool);
    kw_free(worker);
    kw_executions_free(server.executions);
}

static void test_flood_is_sampled_and_does_not_hide_other_requests(void **state KW_UNUSED) {
    static const char frame[] = "*2\r\n$4\r\nSPOP\r\n$1\r\nk\r\n";
    static const struct kw_arg argv[] = {{"SPOP", 4}, {"k", 1}};
    enum { SECONDS = 20, FLOOD = 1000 };
    struct kw_server server = {.executions = kw_executions_new(1)};
    struct kw_worker *worker = kw_calloc(1, sizeof(*worker));
    struct kw_pool *pool = kw_pool_new();
    struct kw_request req = {.plan.cmd = kw_command_resolve(argv, 2)};
    unsigned small = 0, large = 0;
    worker->server = &server;
    assert_non_null(kw_outq_copy_try(&req.frame.rest, pool, frame, strlen(frame), strlen(frame)));

    for (uint64_t second = 1; second <= SECONDS; second++) {
        worker->clock = (struct kw_worker_clock){.now_us = second * 1000000, .now_valid = true};
        req.delivery.sent_bytes = 10;
        for (unsigned i = 0; i < FLOOD; i++) small += kw_executions_note(worker, &req).key != 0;
        req.delivery.sent_bytes = 1 << 20;
        large += kw_executions_note(worker, &req).key != 0;
    }
    assert_int_equal(small, SECONDS * 200);
    assert_in_range(large, SECONDS / 2, SECONDS); /* the two rarely share a quota */

    /* A request beyond the quota did not wait for itself. */
    struct kw_str blocker = {0};
    uint64_t now_s = kw_clock_wall_us() / 1000000;
    req.delivery.sent_bytes = 10;
    struct kw_execution_id id = kw_executions_note(worker, &req);
    id.node = kw_hash("node:1", strlen("node:1"));
    kw_executions_add(server.executions, "node:1", now_s, KW_EXECUTION_MIN_US, argv, 2, false);
    (void)kw_executions_explain(server.executions, &id, now_s, KW_EXECUTION_MIN_US, &blocker);
    assert_int_equal(blocker.len, 0);

    kw_outq_clear(&req.frame.rest, pool);
    kw_pool_free(pool);
    kw_free(worker);
    kw_executions_free(server.executions);
}

/* Returns true if a command that no proxy has sent gets a warning, after it has blocked a node for ten seconds. */
static bool is_blamed(const char *command, const char *argument, bool is_nested) {
    struct kw_executions *all = kw_executions_new(1);
    const struct kw_arg argv[] = {kw_arg_of(command), kw_arg_of(argument), kw_arg_of("0")};
    for (int i = 0; i < 10; i++)
        kw_executions_add(all, "node:1", kw_clock_wall_us() / 1000000, 1000000, argv, KW_ARRAY_LEN(argv), is_nested);
    struct kw_str warning = {0};
    unsigned priority = kw_executions_warning(all, &warning);
    kw_str_deinit(&warning);
    kw_executions_free(all);
    return priority > 0;
}

static void test_own_work_is_not_blamed(void **state) {
    (void)state;
    assert_true(is_blamed("EVAL", "return 1", false));
    assert_true(is_blamed("KEYS", "*", false));
    assert_true(is_blamed("DEL", "key", false));
    assert_false(is_blamed("DEL", "key", true));
    assert_false(is_blamed("RESTORE-ASKING", "key", false));
    assert_false(is_blamed("MEMORY", "USAGE", false));
    assert_false(is_blamed("EVAL", kw_lua_database_sizes, false));
    assert_false(is_blamed("EVAL", kw_lua_migration_send, false));
    for (const char *const *script = kw_lua_maintenance_scripts; *script; script++)
        assert_false(is_blamed("EVAL", *script, false));
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_own_work_is_not_blamed),
                                       cmocka_unit_test(test_empty_script_does_not_match_unknown_command),
                                       cmocka_unit_test(test_flood_is_sampled_and_does_not_hide_other_requests)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
