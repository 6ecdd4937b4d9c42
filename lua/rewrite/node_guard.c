/* See node_guard.h. */
#include "lua/rewrite/node_guard.h"

#include "lua/rewrite/shebang.h"

void kw_node_guard_add(const struct kw_arg *script, struct kw_str *out) {
    size_t body = kw_script_behind_shebang(script->data, script->len);
    kw_str_append(out, script->data, body);
    if (body == script->len) return;
    for (const char *at = kw_node_guard_text; *at; at++) kw_str_append(out, *at == '\n' ? " " : at, 1);
    kw_str_append_text(out, KW_NODE_GUARD_END);
    kw_str_append(out, script->data + body, script->len - body);
}
