/*
 * The parser that finds out what a script can do. Everything that Keyway concludes from a script's text comes from
 * here. The facts cover every possible run, so a flag is set when in doubt.
 *
 * This is a security boundary, because a restricted user's script runs unchanged if its facts show every command and
 * key (lua/rewrite/script_plan.h). Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/queue_use.h"
#include "lua/client_scripts/script_refusal.h"

struct kw_command;

/* A local variable of Keyway's, which the first line of a rewritten script declares. */
#define KW_SCRIPT_KEYSPACE_VARIABLE "__keyspace"

/* What a script may do. */
enum kw_script_flag {
    KW_SCRIPT_UNDECLARED_KEYS = 1 << 0,    /* access keys that are not in KEYS */
    KW_SCRIPT_USE_AFTER_DELETE = 1 << 1,   /* access a key after deleting or emptying it */
    KW_SCRIPT_READS_KEYS = 1 << 2,         /* use an element of KEYS other than as a command's key */
    KW_SCRIPT_NODE_WIDE = 1 << 3,          /* call a command that acts on a whole node */
    KW_SCRIPT_COMPUTED_CALLS = 1 << 4,     /* call a command that is not one of its literals */
    KW_SCRIPT_HIDDEN_CALLS = 1 << 5,       /* make calls that are not listed */
    KW_SCRIPT_GLOBALS = 1 << 6,            /* reach the table of globals, or compile code */
    KW_SCRIPT_API = 1 << 7,                /* use more of `redis` than call() */
    KW_SCRIPT_UNKNOWN_API = 1 << 8,        /* use a field that is not in kw_script_harmless_fields */
    KW_SCRIPT_COUNTS_SUBSCRIBERS = 1 << 9, /* use the reply of PUBLISH */
    KW_SCRIPT_CATCHES = 1 << 10,           /* see the error of a call */
    /* These depend only on the names and strings in the text. */
    KW_SCRIPT_ENVIRONMENTS = 1 << 11, /* getfenv or setfenv */
    KW_SCRIPT_SERVER = 1 << 12,       /* Valkey's other name for `redis` */
    KW_SCRIPT_COROUTINES = 1 << 13,
    KW_SCRIPT_RANDOM = 1 << 14,
    KW_SCRIPT_RANDOMSEED = 1 << 15,
    KW_SCRIPT_NAMES_WRITE = 1 << 16, /* a command that writes or publishes */
    KW_SCRIPT_NAMES_PUBLISH = 1 << 17,
    KW_SCRIPT_NAMES_SPUBLISH = 1 << 18,
    KW_SCRIPT_UNPARSED = 1 << 19,  /* the parser gave up, so the text may close blocks that it has not opened */
    KW_SCRIPT_SETS_MODE = 1 << 20, /* setresp or set_repl, which last until the outermost script ends */
    KW_SCRIPT_NAMES_TIME = 1 << 21,
    /* Access other undeclared keys than a declared one with something appended: see `extended_keys`. */
    KW_SCRIPT_UNRELATED_KEYS = 1 << 22,
    KW_SCRIPT_CALLS_UNROUTED = 1 << 23, /* one of its calls has a `cmd` with KW_TRAIT_UNROUTED */
    KW_SCRIPT_METATABLES = 1 << 24,     /* change what an operator does */
    /* A string in the text is the name of a command that writes to a list or a stream. This is only a hint. */
    KW_SCRIPT_NAMES_QUEUE_WRITE = 1 << 25,
    KW_SCRIPT_NAMES_FLUSH = 1 << 26,          /* likewise for FLUSHALL and FLUSHDB */
    KW_SCRIPT_NAMES_EVENTS_CHANNEL = 1 << 27, /* likewise for KW_EVENTS_CHANNEL */
    /* It calls a command that Keyway may refuse, such as SELECT. Such a script also counts as using undeclared keys. */
    KW_SCRIPT_MAY_BE_REFUSED = 1 << 28,
    KW_SCRIPT_MEASURES = 1 << 29, /* the text has the name os, collectgarbage or gcinfo */

    KW_SCRIPT_EXTENDED_KEY = KW_SCRIPT_UNDECLARED_KEYS | KW_SCRIPT_USE_AFTER_DELETE | KW_SCRIPT_READS_KEYS,
    KW_SCRIPT_ANY_KEY = KW_SCRIPT_EXTENDED_KEY | KW_SCRIPT_UNRELATED_KEYS,
    KW_SCRIPT_ANY_COMMAND = KW_SCRIPT_ANY_KEY | KW_SCRIPT_NODE_WIDE | KW_SCRIPT_COMPUTED_CALLS,
    KW_SCRIPT_ANY_CALL = KW_SCRIPT_ANY_COMMAND | KW_SCRIPT_HIDDEN_CALLS | KW_SCRIPT_API | KW_SCRIPT_UNKNOWN_API |
                         KW_SCRIPT_COUNTS_SUBSCRIBERS | KW_SCRIPT_CATCHES,
};

enum { KW_SCRIPT_LITERALS_MAX = 64, KW_SCRIPT_POSITIONS_MAX = 64 };

/* A string in the text that is the name of a command. */
struct kw_script_literal {
    struct kw_arg text; /* borrowed from the script */
    const struct kw_command *cmd;
};

/* A place in the text that calls redis.call or redis.pcall, under any name. */
struct kw_script_call {
    uint64_t literals;            /* bit N is set if literal N can be its command; 0 if that is computed */
    const struct kw_command *cmd; /* its command or subcommand, if there is only one; otherwise NULL */
    size_t offset;                /* after the opening parenthesis */
    unsigned line;
    bool is_computed;
    bool is_statement; /* its result is unused */
    bool is_returned;  /* it directly follows `return` */
};

struct kw_script_insertion {
    size_t offset;
    const char *text; /* static */
};

/* The arrays are owned, and in the order of the text. */
struct kw_script_facts {
    unsigned flags;  /* enum kw_script_flag */
    uint64_t called; /* the literals of all calls */
    /* Bit N is set if KEYS[N + 1] is never the key of a command. The script may still use it as a value. */
    uint64_t unused_keys;
    /* Bit N is set if it may use a key that starts with KEYS[N + 1]. With all bits, that can be a later key too. */
    uint64_t extended_keys;
    uint8_t queue_effects[KW_SCRIPT_POSITIONS_MAX]; /* see kw_script_facts_queue_use() */
    /* A command that it calls and that Keyway rejects for keeping state on the connection, or NULL. */
    const struct kw_command *stateful;
    struct kw_script_refusal refusal;
    struct kw_script_literal *literals;
    struct kw_script_call *calls;
    struct kw_script_insertion *protections; /* see kw_script_facts_append_protected() */
    size_t literal_count, call_count, protection_count;
};

/* The fields of `redis` that run no commands, followed by NULL. A field that a newer server adds might. */
extern const char *const kw_script_harmless_fields[];

/*
 * Parses a script, or all functions of a library. The text may be any bytes, may start with a shebang, and must outlive
 * the facts. A function's declared keys are the first parameter of its callback.
 */
void kw_script_facts_init(struct kw_script_facts *facts, struct kw_arg text, bool is_library);
void kw_script_facts_deinit(struct kw_script_facts *facts);

/* Returns what the script may do to KEYS[index + 1]. */
static inline struct kw_queue_use kw_script_facts_queue_use(const struct kw_script_facts *facts, size_t index) {
    bool is_known = index < KW_SCRIPT_POSITIONS_MAX && !(facts->flags & KW_SCRIPT_UNDECLARED_KEYS);
    uint8_t effects = is_known ? facts->queue_effects[index] : KW_QUEUE_FEEDS | KW_QUEUE_DEPENDS | KW_QUEUE_REMOVES;
    return (struct kw_queue_use){.effects = effects, .appended = 1};
}

/*
 * Appends the text from the offset `from` on, changed so that it cannot assign to `redis`, its fields, or the other
 * globals that Keyway's wrappers replace with variables. Each such statement first assigns to another global, for which
 * the server raises its own read-only table error. Line numbers do not change.
 */
void kw_script_facts_append_protected(const struct kw_script_facts *facts, struct kw_arg text, size_t from,
                                      struct kw_str *out);
