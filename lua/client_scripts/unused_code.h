/*
 * Removes the parts of a library that one of its functions does not use. A function that runs as a script executes its
 * library on every call, which would otherwise cost as much as the library is large. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

/*
 * Appends the code, which has no shebang, without the registrations of other functions and the local functions and
 * tables that nothing refers to. Line numbers do not change. The code may be any bytes. `definer` is NULL,
 * or a function of the library that does nothing but register the name in its first argument.
 */
void kw_unused_code_strip(struct kw_arg code, struct kw_arg function, const char *definer, struct kw_str *out);
