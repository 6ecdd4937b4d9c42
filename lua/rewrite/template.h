/* Expands a script in the SECTIONS format (see lua/README.md) to one line. Thread-safe. */
#ifndef KW_LUA_REWRITE_TEMPLATE_H
#define KW_LUA_REWRITE_TEMPLATE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_lua_template {
    const char *text; /* borrowed */
    /* Returns true to append the section `name`. "--#if" asks once, and "--#each" counts `round` up from 0 until false.
     */
    bool (*enter)(void *ctx, struct kw_arg name, size_t round);
    /* Appends the value of PROXY_`name`. */
    void (*put_value)(void *ctx, struct kw_arg name, struct kw_str *out);
};

/* Appends the script. The callbacks receive `ctx`, and are not called for the contents of a section that is left out.
 */
void kw_lua_template_expand(const struct kw_lua_template *template, void *ctx, struct kw_str *out);

#endif
