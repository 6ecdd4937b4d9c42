/*
 * Conservative static analysis of the keys that a script may access. A node checks declared keys before it runs a
 * script. An undeclared key on another node fails the script midway, and earlier writes remain. Thread-safe.
 */
#ifndef KW_LUA_REWRITE_ANALYSIS_H
#define KW_LUA_REWRITE_ANALYSIS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"

/* Every preamble starts with this text, after the shebang. */
#define KW_SCRIPT_MARKER "--[[keyway"

enum kw_script_analysis {
    KW_ANALYSIS_DONE = 1 << 0,             /* always set, so that 0 can mean "not analyzed" */
    KW_ANALYSIS_UNDECLARED_KEYS = 1 << 1,  /* may access keys that are not in KEYS */
    KW_ANALYSIS_USE_AFTER_DELETE = 1 << 2, /* may access a key after deleting or emptying it */
    KW_ANALYSIS_UNKNOWN = KW_ANALYSIS_DONE | KW_ANALYSIS_UNDECLARED_KEYS | KW_ANALYSIS_USE_AFTER_DELETE,
    KW_ANALYSIS_NODE_WIDE = 1 << 3,  /* may call a node-wide or unknown command */
    KW_ANALYSIS_RANDOMSEED = 1 << 4, /* may call math.randomseed */
    /*
     * It starts like a preamble, or assigns to something that Keyway's wrappers replace. Such a script always gets a
     * real preamble, so that its own text is never mistaken for one, and kw_script_protect_globals() is applied to it.
     */
    KW_ANALYSIS_MISLEADS_WRAPPERS = 1 << 5,
    KW_ANALYSIS_SPUBLISH = 1 << 6, /* see kw_script_names_spublish() */
};

/*
 * Returns the flags for a script, or for all functions of a library. When in doubt, a flag is set. The text may be any
 * bytes, and may start with a shebang. A function's declared keys are the first parameter of its callback.
 */
unsigned kw_script_analyze(const char *text, size_t len, bool is_library);

/*
 * Also appends the text to `out`, changed so that it cannot assign to `redis`, its fields, or the other globals that
 * Keyway's wrappers replace with variables. Each such statement first assigns to another global, for which the server
 * raises its own read-only table error. Line numbers do not change.
 */
unsigned kw_script_protect_globals(const char *text, size_t len, bool is_library, struct kw_str *out);

/* Returns true if a string in the text is the name of SPUBLISH. This is much faster than the analysis. */
bool kw_script_names_spublish(const char *text, size_t len);

#endif
