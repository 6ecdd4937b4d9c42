/* Recognizes the call by the text of its script. */
#include "lua/rewrite/fenced_call.h"

#include "lua/scripts/embedded.h"

size_t kw_fenced_call_args_start(const struct kw_arg *argv, size_t argc) {
    long long key_count;
    if (argc < 3) return 0;
    if (!kw_arg_equals(argv[1], kw_lua_fenced_command_resp2) && !kw_arg_equals(argv[1], kw_lua_fenced_command_resp3))
        return 0;
    if (!kw_arg_int(&argv[2], &key_count) || key_count < 1 || (size_t)key_count + 4 >= argc) return 0;
    return 3 + (size_t)key_count;
}
