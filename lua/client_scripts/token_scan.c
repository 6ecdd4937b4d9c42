/* Looks at each token of a script by itself, so the results also hold for a text that key_analysis.c cannot follow. */
#include "lua/client_scripts/token_scan.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/catalog/command.h"

static unsigned add_literal(struct kw_script_facts *facts, struct kw_arg text) {
    const struct kw_command *cmd = kw_command_lookup(text.data, text.len);
    if (!cmd || memchr(text.data, '\\', text.len)) return 0;
    size_t at = 0;
    while (at < facts->literal_count && !kw_arg_same(facts->literals[at].text, text)) at++;
    if (at == facts->literal_count && at < KW_SCRIPT_LITERALS_MAX) {
        facts->literals = kw_realloc(facts->literals, (at + 1) * sizeof(*facts->literals));
        facts->literals[facts->literal_count++] = (struct kw_script_literal){text, cmd};
    }
    if (cmd->serving->how != KW_SERVE_PUBLISH) return cmd->flags & KW_CMD_WRITE ? KW_SCRIPT_NAMES_WRITE : 0;
    return KW_SCRIPT_NAMES_WRITE | (kw_arg_is(&text, "publish") ? KW_SCRIPT_NAMES_PUBLISH : KW_SCRIPT_NAMES_SPUBLISH);
}

/* Returns true if `math` is followed by a field other than random and randomseed. */
static bool selects_deterministic_function(struct kw_lua_scan scan) {
    struct kw_lua_token dot = kw_lua_next(&scan), field = kw_lua_next(&scan);
    return kw_lua_is(&dot, ".") && field.kind == KW_LUA_NAME && !kw_starts_with(field.data, field.len, "random");
}

unsigned kw_script_scan(struct kw_script_facts *facts, struct kw_lua_scan scan) {
    static const struct {
        const char *name;
        unsigned flags;
    } names[] = {
        {"getfenv", KW_SCRIPT_ENVIRONMENTS},
        {"setfenv", KW_SCRIPT_ENVIRONMENTS},
        {"server", KW_SCRIPT_SERVER},
        {"pcall", KW_SCRIPT_CATCHES},
        {"xpcall", KW_SCRIPT_CATCHES},
        {"coroutine", KW_SCRIPT_COROUTINES | KW_SCRIPT_CATCHES},
        {KW_SCRIPT_KEYSPACE_VARIABLE, KW_SCRIPT_COMPUTED_CALLS},
    };
    unsigned flags = 0;
    for (struct kw_lua_token token; (token = kw_lua_next(&scan)).kind != KW_LUA_END;) {
        if (kw_lua_is_ambiguous(&token)) flags |= KW_SCRIPT_ENVIRONMENTS | KW_SCRIPT_SERVER;
        if (token.kind == KW_LUA_STRING) flags |= add_literal(facts, (struct kw_arg){token.data, token.len});
        if (kw_lua_is(&token, "math") && !selects_deterministic_function(scan)) flags |= KW_SCRIPT_RANDOM;
        for (size_t i = 0; token.kind == KW_LUA_NAME && i < KW_ARRAY_LEN(names); i++)
            if (kw_lua_is(&token, names[i].name)) flags |= names[i].flags;
    }
    return flags;
}
