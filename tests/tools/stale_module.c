/*
 * Turns keyway.so into stale_module.so, which has a deliberate bug: a prefetched rank survives the writes to other
 * members, as a score does. tests/integration/txn/test_random_loops.py must notice that.
 *
 * It also fails an assertion at each write to the hash `fail-assertion`, for the tests of the health checks.
 */
#include "module/lib/assert.h"
#include "module/server/argument.h"
#include "module/txn/hop/point_command.h"

const struct kw_point_command *__real_kw_point_command_find(struct kw_text_list argv);
const struct kw_point_command *__wrap_kw_point_command_find(struct kw_text_list argv);

const struct kw_point_command *__wrap_kw_point_command_find(struct kw_text_list argv) {
    static const struct kw_point_command rank = {"zrank", 3, KW_ZSET_MEMBER, .member = 2};
    bool is_rank = argv.count == rank.argc && kw_text_is(argv.items[0], rank.name);
    return is_rank ? &rank : __real_kw_point_command_find(argv);
}

int __real_kw_lock_index_on_key_event(rm_context *context, int type, const char *event, rm_string *key);
int __wrap_kw_lock_index_on_key_event(rm_context *context, int type, const char *event, rm_string *key);

int __wrap_kw_lock_index_on_key_event(rm_context *context, int type, const char *event, rm_string *key) {
    KW_MODULE_ASSERT(!kw_text_is(kw_text_of(key), "fail-assertion"));
    return __real_kw_lock_index_on_key_event(context, type, event, key);
}
