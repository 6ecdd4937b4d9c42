/*
 * Functions as scripts. A node keeps one text of a library for all its clients, and no script can call a function. So
 * where a function has to see other names of keys, or keys of other shards, it runs as a script: the code of its
 * library, and then a call of what that has registered under the name. One thread.
 */
#ifndef KW_LUA_REGISTRY_FUNCTIONS_H
#define KW_LUA_REGISTRY_FUNCTIONS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"

struct kw_functions;
struct kw_scripts;

/* Reads a reply to FUNCTION LIST WITHCODE, in RESP2. Own; NULL: it is none. */
struct kw_functions *kw_functions_new(const char *reply, size_t len);
void kw_functions_free(struct kw_functions *functions);

/* Which keys it may touch (analysis.h); 0: there is no such function. `functions` may be NULL, here and below. */
unsigned kw_functions_reach(struct kw_functions *functions, const struct kw_arg *name);

/*
 * The SHA-1 of the script that does what the function does; `scripts` knows its text. Borrowed from `functions`; NULL:
 * there is no such function.
 */
const char *kw_functions_script(struct kw_functions *functions, const struct kw_arg *name, struct kw_scripts *scripts);

#endif
