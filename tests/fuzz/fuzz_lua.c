/* Checks the tokenizer and the keyspace preamble against the Lua compiler. See lua_oracle.h. */
#include "lua_oracle.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    (void)check_lua_text((const char *)data, size);
    return 0;
}
