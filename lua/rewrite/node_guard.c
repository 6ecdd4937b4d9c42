/* See node_guard.h. */
#include "lua/rewrite/node_guard.h"

#include "lua/rewrite/shebang.h"
#include "lua/scripts/embedded.h"

void kw_node_guard_add(const struct kw_arg *script, struct kw_str *out) {
    size_t body = kw_script_behind_shebang(script->data, script->len);
    kw_str_append(out, script->data, body);
    if (body == script->len) return;
    kw_str_printf(out, "%s%s", kw_lua_node_guard, KW_NODE_GUARD_END);
    kw_str_append(out, script->data + body, script->len - body);
}
