/*
 * The calls that Keyway may refuse after a script has written, such as a SELECT of another database. The token's holder
 * cannot be undone, so a script with such a call does not get the token. This is a prediction, and no security
 * boundary: the module checks each call when it runs. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "lua/client_scripts/token.h"

/* Initialize with zeros. It borrows nothing. */
struct kw_script_refusal {
    uint64_t selected_arguments; /* bit N is set if it selects the database in ARGV[N + 1] */
    uint16_t selected_databases; /* bit N is set if it selects database N */
    bool flushes_all;            /* which only database 0 may do */
    bool is_unconditional;       /* a call may be refused whatever the database and the arguments are */
};

/* Adds a call of SELECT. `call` is the text after its opening parenthesis. */
void kw_script_refusal_add_select(struct kw_script_refusal *refusal, struct kw_lua_scan call);

/* Returns true if one of the calls may be refused in a run with this database and this ARGV. */
bool kw_script_refusal_applies(const struct kw_script_refusal *refusal, unsigned database, const struct kw_arg *argv,
                               size_t argc);
