/* The facts about a script that depend only on its tokens. Thread-safe. */
#ifndef KW_LUA_SCRIPT_TOKEN_FACTS_H
#define KW_LUA_SCRIPT_TOKEN_FACTS_H

#include "lua/script/parse.h"
#include "lua/script/tokens.h"

/* Adds the literals to `facts`, which then borrows them from the text. Returns a set of enum kw_script_flag. */
unsigned kw_script_scan(struct kw_script_facts *facts, struct kw_lua_scan scan);

#endif
