/*
 * Runs Redis functions as scripts. A node has one copy of each library for all clients, and scripts cannot call
 * functions. A function that needs key name translation or cross-slot keys therefore runs as a script: the library's
 * code, followed by a call to the registered callback. Not thread-safe.
 */
#ifndef KW_LUA_REGISTRY_FUNCTIONS_H
#define KW_LUA_REGISTRY_FUNCTIONS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"

struct kw_functions;
struct kw_scripts;

/* Parses a RESP2 reply to FUNCTION LIST WITHCODE. The caller owns the result. Returns NULL if the reply is invalid. */
struct kw_functions *kw_functions_new(const char *reply, size_t len);
void kw_functions_free(struct kw_functions *functions);

/* Returns a function's analysis flags (analysis.h), or 0 if it is unknown. `functions` may be NULL, here and below. */
unsigned kw_functions_analyze(struct kw_functions *functions, const struct kw_arg *name);

/*
 * Registers the function's equivalent script in `scripts` and returns its SHA-1, which is borrowed from `functions`.
 * Returns NULL if the function is unknown.
 */
const char *kw_functions_script(struct kw_functions *functions, const struct kw_arg *name, struct kw_scripts *scripts);

#endif
