/* The facts about a script that depend only on its tokens. Thread-safe. */
#ifndef KW_LUA_CLIENT_SCRIPTS_TOKEN_SCAN_H
#define KW_LUA_CLIENT_SCRIPTS_TOKEN_SCAN_H

#include "lua/client_scripts/key_analysis.h"
#include "lua/client_scripts/tokens.h"

/* Adds the literals to `facts`, which then borrows them from the text. Returns a set of enum kw_script_flag. */
unsigned kw_script_scan(struct kw_script_facts *facts, struct kw_lua_scan scan);

#endif
