/*
 * The clients' function libraries, as a node has listed them. A function that needs a preamble or cross-slot keys runs
 * as a script: the library's code that it uses, followed by a call to the registered callback. Any other runs in the
 * function runner (lua/client_scripts/function_runner.h). Not thread-safe.
 */
#pragma once

#include "base/arg.h"

struct kw_functions;
struct kw_script;
struct kw_script_cache;

/* The first four are in the order of FLAGS in lua/scripts/function_runner.lua. */
enum kw_function_flag {
    KW_FUNCTION_NO_WRITES = 1 << 0,
    KW_FUNCTION_ALLOW_OOM = 1 << 1,
    KW_FUNCTION_ALLOW_STALE = 1 << 2,
    KW_FUNCTION_CROSSES_SLOTS = 1 << 3,
    KW_FUNCTION_NO_CLUSTER = 1 << 4,
    KW_FUNCTION_OTHER_FLAG = 1 << 5, /* of a newer server */
};

/*
 * Parses a RESP2 reply to FUNCTION LIST WITHCODE, and leaves out Keyway's own libraries. The caller owns the result.
 * Returns NULL if the reply is invalid.
 */
struct kw_functions *kw_functions_new(const char *reply, size_t len);
void kw_functions_free(struct kw_functions *functions);

/* Returns true if both have the same libraries, in any order. `a` may be NULL. */
bool kw_functions_equal(const struct kw_functions *a, const struct kw_functions *b);
bool kw_functions_have_runner(const struct kw_functions *functions);
size_t kw_functions_library_count(const struct kw_functions *functions);
/* Returns a library's code, borrowed. */
struct kw_arg kw_functions_library(const struct kw_functions *functions, size_t index);

/*
 * These return the code of the function's library, and its name as it was registered, both borrowed. They ignore case,
 * as the server does. The data is NULL if `functions` is, or lacks the function.
 */
struct kw_arg kw_functions_code(const struct kw_functions *functions, const struct kw_arg *name);
struct kw_arg kw_functions_name(const struct kw_functions *functions, const struct kw_arg *name);

/* Returns the function's set of enum kw_function_flag, which is empty if the cache lacks the function. */
unsigned kw_functions_flags(const struct kw_script_cache *cache, const struct kw_arg *name);

/* Returns the variant that runs a function as a script, or any other script itself. Returns NULL if it is not loaded.
 */
struct kw_script *kw_functions_as_script(struct kw_script_cache *cache, struct kw_script *script);
