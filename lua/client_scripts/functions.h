/*
 * Runs Redis functions as scripts. A node has one copy of each library for all clients, and scripts cannot call
 * functions. A function that needs key name translation or cross-slot keys therefore runs as a script: the library's
 * code, followed by a call to the registered callback. Not thread-safe.
 */
#pragma once

#include "base/arg.h"

struct kw_functions;

/* Parses a RESP2 reply to FUNCTION LIST WITHCODE. The caller owns the result. Returns NULL if the reply is invalid. */
struct kw_functions *kw_functions_new(const char *reply, size_t len);
void kw_functions_free(struct kw_functions *functions);

/* Returns the code of the function's library, borrowed. Its data is NULL if the function is unknown, or `functions` is.
 */
struct kw_arg kw_functions_code(const struct kw_functions *functions, const struct kw_arg *name);
