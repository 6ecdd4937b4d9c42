/*
 * Conservative static analysis of the keys that a script may access. A node checks declared keys before it runs a
 * script. An undeclared key on another node fails the script midway, and earlier writes remain. Thread-safe.
 */
#ifndef KW_LUA_REWRITE_ANALYSIS_H
#define KW_LUA_REWRITE_ANALYSIS_H

#include <stddef.h>

enum kw_script_analysis {
    KW_ANALYSIS_DONE = 1 << 0,             /* always set, so that 0 can mean "not analyzed" */
    KW_ANALYSIS_UNDECLARED_KEYS = 1 << 1,  /* may access keys that are not in KEYS */
    KW_ANALYSIS_USE_AFTER_DELETE = 1 << 2, /* may access a key after deleting or emptying it */
    KW_ANALYSIS_UNKNOWN = KW_ANALYSIS_DONE | KW_ANALYSIS_UNDECLARED_KEYS | KW_ANALYSIS_USE_AFTER_DELETE,
    /* Only kw_script_side_effects() sets these. */
    KW_ANALYSIS_NODE_WIDE = 1 << 3,  /* may call a node-wide or unknown command */
    KW_ANALYSIS_RANDOMSEED = 1 << 4, /* may call math.randomseed */
};

/* Returns the flags for a script. When in doubt, a flag is set. */
unsigned kw_script_analyze(const char *text, size_t len);

/* Returns the combined flags for a library's functions, assuming that their first parameter is named keys or KEYS. */
unsigned kw_script_analyze_library(const char *text, size_t len);

/* Returns KW_ANALYSIS_NODE_WIDE and KW_ANALYSIS_RANDOMSEED as they apply to a script or library, in linear time. */
unsigned kw_script_side_effects(const char *text, size_t len);

#endif
