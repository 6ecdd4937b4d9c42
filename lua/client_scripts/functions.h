/*
 * Runs Redis functions as scripts. A node has one copy of each library for all clients, and scripts cannot call
 * functions. A function that needs key name translation or cross-slot keys therefore runs as a script: the library's
 * code, followed by a call to the registered callback. Not thread-safe.
 */
#pragma once

#include "base/arg.h"

struct kw_functions;
struct kw_script;
struct kw_script_cache;

/* Parses a RESP2 reply to FUNCTION LIST. The caller owns the result. Returns NULL if the reply is invalid. */
struct kw_functions *kw_functions_new(const char *reply, size_t len);
void kw_functions_free(struct kw_functions *functions);

/* Ignores case, as the server does. Returns false if `functions` is NULL. */
bool kw_functions_has(const struct kw_functions *functions, const struct kw_arg *name);

/* Returns the code of the function's library, borrowed. Its data is NULL unless a list WITHCODE has the function. */
struct kw_arg kw_functions_code(const struct kw_functions *functions, const struct kw_arg *name);

/* Returns true if that list has the function with this flag, such as no-writes. */
bool kw_functions_has_flag(const struct kw_script_cache *cache, const struct kw_arg *name, const char *wanted);

/* Returns the variant that runs a function as a script, or any other script itself. Returns NULL if it is not loaded.
 */
struct kw_script *kw_functions_as_script(struct kw_script_cache *cache, struct kw_script *script);
