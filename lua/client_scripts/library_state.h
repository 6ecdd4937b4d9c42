/*
 * Finds a variable through which one call of a function library can change the result of a later one. Each shard has
 * its own values, and many calls reset them, so such a library would give wrong results.
 *
 * These do not count: a constant, also if it is computed on first use, a variable that every call assigns before it
 * reads it or restores before it returns, and one that a comment declares to be a cache. This protects against
 * mistakes, and is no security boundary. For example, it misses a call that returns or iterates over a table before
 * another call fills it lazily. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

/* Starts a comment that lists such caches, or has a "*" for all variables. */
#define KW_LIBRARY_STATE_CACHE_COMMENT "-- keyway:cache"
/* Starts the error with which FUNCTION LOAD rejects a library with a state. */
#define KW_LIBRARY_STATE_ERROR "ERR The library was not loaded"

struct kw_library_state {
    struct kw_arg variable; /* borrowed from the code; empty if the library has no state, or is not valid Lua */
    unsigned line;          /* that changes it */
    bool is_unknown;        /* the library is too complex to analyze */
};

/* The code may be any bytes. */
struct kw_library_state kw_library_state_find(struct kw_arg code);

static inline bool kw_library_state_exists(const struct kw_library_state *state) {
    return state->variable.len > 0 || state->is_unknown;
}
