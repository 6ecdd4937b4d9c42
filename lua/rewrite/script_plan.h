/*
 * The planner decides how one call of a script or function runs: which checks go in front of it, how its key names are
 * translated, and whether it can leave its slot. No other code makes these choices. It has no side effects, and is
 * thread-safe. See docs/internals/scripts.md.
 */
#pragma once

#include "base/arg.h"
#include "lua/client_scripts/script_facts.h"

struct kw_namespace;
struct kw_user;

/* The circumstances of a call. The pointers are borrowed. */
struct kw_script_context {
    const struct kw_script_facts *facts; /* NULL if the proxy does not have the script */
    const struct kw_user *user;
    const struct kw_namespace *ns; /* NULL if keys are stored under the client's names */
    const struct kw_arg *args;     /* the keys under the client's names, and then the other arguments */
    size_t key_count, arg_count;
    unsigned database; /* whose rules apply to the user */
    bool is_function, is_built_in;
    bool crosses_slots; /* the function has the flag allow-cross-slot-keys */
    bool is_fenced;
    bool is_queued;                /* inside a transaction */
    bool needs_keys;               /* even unused ones, because Redis 7.0 would track them all for the client */
    bool needs_script;             /* the function runner is unavailable, or cannot run this function */
    bool has_module, lacks_module; /* neither is set while that is unknown */
};

/* What translates the key names in a script's calls. */
enum kw_script_names {
    KW_SCRIPT_NAMES_NONE,   /* nothing: its keys are stored under the client's names */
    KW_SCRIPT_NAMES_KEYS,   /* the proxy: the script provably works with stored names in KEYS */
    KW_SCRIPT_NAMES_MODULE, /* the module's filter */
    KW_SCRIPT_NAMES_LUA,    /* a wrapper around `redis`, which works for any script and on any node */
};

struct kw_script_plan {
    unsigned flags; /* those of the facts, or what must be assumed without them */
    enum kw_script_names names;
    bool is_replaced;        /* the proxy's copy runs, with the six changes below. If it has none, the call fails. */
    bool checks_permissions; /* the ACL preamble */
    bool guards_node;        /* the node guard */
    bool guards_names;       /* that guard also rejects reserved key names */
    bool protects_globals;   /* kw_script_facts_append_protected() */
    bool counts_subscribers; /* subscriber_counts.lua, and its argument */
    bool marks_errors;       /* own_error.lua */
    /* Bit N is set if key N + 1 becomes an argument, so that it is neither locked nor routed by: unused_keys.lua. */
    uint64_t moved_keys;
    bool stays_in_tags;  /* it has undeclared keys, but each has the hash tag of a declared one */
    bool may_leave_slot; /* it runs as a cross-slot transaction, even if its declared keys share a slot */
    /* Its text cannot be wrapped, because the parser has given up. In MULTI, only a rejection precedes the result. */
    bool needs_bundle;
    bool may_flush; /* for the event history */
};

/* Returns a call's unused keys, as in `moved_keys`. If all are unused, the first still selects the shard. */
static inline uint64_t kw_script_movable_keys(const struct kw_script_facts *facts, size_t key_count) {
    if (key_count < 2 || key_count > KW_SCRIPT_POSITIONS_MAX) return 0;
    uint64_t all = UINT64_MAX >> (KW_SCRIPT_POSITIONS_MAX - key_count), unused = facts->unused_keys & all;
    return unused == all ? all - 1 : unused;
}

/* Returns true if the script only needs its errors marked, for any unrestricted user whose keys keep their names. */
static inline bool kw_script_needs_no_plan(const struct kw_script_facts *facts, size_t key_count) {
    const unsigned needs_plan = KW_SCRIPT_UNDECLARED_KEYS | KW_SCRIPT_CALLS_UNROUTED | KW_SCRIPT_COUNTS_SUBSCRIBERS;
    return !kw_script_movable_keys(facts, key_count) && !(facts->flags & needs_plan) && facts->protection_count == 0 &&
           !facts->stateful;
}

/* A function whose plan does not replace it runs in the function runner (lua/client_scripts/function_runner.h). */
struct kw_script_plan kw_script_plan(const struct kw_script_context *context);
