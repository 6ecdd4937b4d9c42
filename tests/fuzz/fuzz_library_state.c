/* Analyzes any text as a function library. A variable that it names must be part of that text. */
#include <stdint.h>

#include "lua/client_scripts/library_state.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    const char *text = (const char *)data;
    struct kw_arg name = kw_library_state_find((struct kw_arg){text, size}).variable;
    bool is_implicit = kw_arg_equals(name, "self") || kw_arg_equals(name, "arg");
    KW_ASSERT(name.len == 0 || is_implicit || (name.data >= text && name.data + name.len <= text + size));
    return 0;
}
