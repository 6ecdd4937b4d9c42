/* Fills in the placeholders of embedded scripts. The build generates the scripts' constants. */
#include "lua/scripts/embedded.h"

#include <string.h>

#include "base/base.h"

const char *kw_lua_append_until(struct kw_str *out, const char *script, const char *placeholder) {
    const char *found = strstr(script, placeholder);
    KW_ASSERT(found);
    kw_str_append(out, script, (size_t)(found - script));
    return found + strlen(placeholder);
}

void kw_lua_append_string(struct kw_str *out, const char *text, size_t len) {
    kw_str_append(out, "'", 1);
    for (size_t i = 0; i < len; i++) {
        unsigned char c = (unsigned char)text[i];
        if (c >= ' ' && c <= '~' && c != '\'' && c != '\\') {
            kw_str_append(out, &c, 1);
        } else {
            kw_str_printf(out, "\\%03u", c);
        }
    }
    kw_str_append(out, "'", 1);
}

void kw_lua_append_state_library(struct kw_str *out, const char *library, const char *function) {
    const char *rest = kw_lua_append_until(out, kw_lua_state_library, "PROXY_LIBRARY");
    kw_str_append_text(out, library);
    rest = kw_lua_append_until(out, rest, "PROXY_FUNCTION");
    kw_str_printf(out, "%s%.*s", function, (int)strcspn(rest, "\n"), rest);
}
