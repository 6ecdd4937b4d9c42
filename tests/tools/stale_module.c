/*
 * Turns keyway.so into stale_module.so, which has a deliberate bug: a prefetched rank survives the writes to other
 * members, as a score does. tests/integration/txn/test_random_loops.py must notice that.
 */
#include "module/txn/point_command.h"

const struct kw_point_command *__real_kw_point_command_find(struct kw_text_list argv);
const struct kw_point_command *__wrap_kw_point_command_find(struct kw_text_list argv);

const struct kw_point_command *__wrap_kw_point_command_find(struct kw_text_list argv) {
    static const struct kw_point_command rank = {"zrank", 3, KW_ZSET_MEMBER, .member = 2};
    bool is_rank = argv.count == rank.argc && kw_text_is(argv.items[0], rank.name);
    return is_rank ? &rank : __real_kw_point_command_find(argv);
}
