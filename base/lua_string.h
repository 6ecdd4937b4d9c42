/* Quotes data for generated Lua code. Thread-safe. */
#pragma once

#include "base/str.h"

/* Appends any bytes as a Lua string literal on one line. */
static inline void kw_lua_append_string(struct kw_str *out, const char *text, size_t len) {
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
