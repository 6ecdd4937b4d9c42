/*
 * Which keys a script may touch, as far as its text tells. A node checks the keys that a script has declared before it
 * runs it. Of any other it finds out halfway that it is elsewhere, and what was written until then stays. Any thread.
 */
#ifndef KW_LUA_REWRITE_ANALYSIS_H
#define KW_LUA_REWRITE_ANALYSIS_H

#include <stddef.h>

enum kw_reach {
    KW_REACH_READ = 1 << 0,    /* always set: so 0 may stand for a text that nobody has looked at */
    KW_REACH_ROAMS = 1 << 1,   /* it may touch keys that are not among its KEYS */
    KW_REACH_RETURNS = 1 << 2, /* it may touch a key after it has deleted it, or taken its last element */
    KW_REACH_UNKNOWN = KW_REACH_READ | KW_REACH_ROAMS | KW_REACH_RETURNS,
    /* Only kw_script_side_effects() sets these. */
    KW_REACH_NODE = 1 << 3,  /* it may call a command that acts on all keys of its node, or one that is unknown */
    KW_REACH_SEEDS = 1 << 4, /* it may call math.randomseed */
};

/* The flags for this text. In doubt one is set. */
unsigned kw_script_reach(const char *text, size_t len);

/* The same for all functions of a library together. Their first parameter is taken to be called keys, or KEYS. */
unsigned kw_library_reach(const char *text, size_t len);

/* Returns KW_REACH_NODE and KW_REACH_SEEDS as they apply to a script or a library. Takes linear time. */
unsigned kw_script_side_effects(const char *text, size_t len);

#endif
