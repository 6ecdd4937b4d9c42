/* Error code descriptions and formatted error messages. */
#include "base/error.h"

#include <stdarg.h>
#include <stdio.h>

const char *kw_error_text(int code) {
    switch (code) {
    case KW_OK: return "ok";
#define X(name, text)                                                                                                  \
    case KW_E##name: return text;
        KW_ERROR_MAP(X)
#undef X
    default: return "unknown error";
    }
}

int kw_error_explain(int code, char *why, size_t why_size, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    vsnprintf(why, why_size, fmt, args);
    va_end(args);
    return code;
}
