/*
 * Declarations shared by the lock emulation files:
 *   emulation.c          encoding and applying requests; the reply cache and rollback
 *   emulation_name.c     matching key names against the lock prefix
 *   emulation_store.c    key storage, quotas, expiry and the undo log
 *   emulation_command.c  the command table; string and generic key commands
 *   emulation_sets.c     hashes and sorted sets
 *   emulation_script.c   EVAL and EVALSHA, the heap of a script, and the script cache
 *   emulation_sandbox.c  the Lua environment of scripts
 *   emulation_meter.c    the work limit of commands and scripts
 *   emulation_convert.c  conversion between Lua values and replies
 */
#pragma once

#include "meta/locks/prefix/state/emulation.h"
#include "meta/state/state_internal.h"

struct lua_State;

/* The header record, stored under a reserved key in the reply table. */
struct kw_emulation_header {
    uint64_t clock_ms;
    uint64_t first, last; /* range of cached replies; empty if last < first */
    uint64_t reply_bytes;
    uint64_t key_bytes;
    uint64_t expiring; /* number of keys with an expiry time */
    uint64_t cursor;   /* where the expiry scan resumes */
};

/* The execution context of one command. */
struct kw_emulation_run {
    const struct kw_meta_state *state;
    struct kw_meta_state *writable; /* same as `state`, or NULL in a dry run */
    struct kw_emulation_header head;
    uint64_t now_ms;
    uint64_t version; /* of all its writes; 0 before the first */
    unsigned db;
    struct kw_arg user;      /* borrowed from the request */
    uint64_t work;           /* units used so far */
    bool scripted;           /* the command comes from a script */
    bool blind;              /* the reply does not depend on the value of a key, so it cannot confirm a grant */
    bool changes;            /* it wrote, or would have in a dry run */
    bool acquires, releases; /* it added something; it removed something */
    struct kw_str rejection; /* why the command is rejected, or empty */
    struct kw_str undo;      /* previous values of the changed keys (emulation_store.c) */
    struct kw_str messages;  /* as in struct kw_emulation_reply */
    unsigned message_count;
    struct kw_str edit; /* scratch buffer for a new value */
};

/* ---- emulation.c */
/* Rejects the entire command. Only the first reason is kept. */
void kw_emulation_reject(struct kw_emulation_run *run, const char *fmt, ...) KW_PRINTF(2, 3);

/* ---- emulation_store.c */
enum kw_emulation_type { KW_EMULATION_NONE, KW_EMULATION_STRING, KW_EMULATION_HASH, KW_EMULATION_ZSET };

struct kw_emulation_value {
    unsigned type;         /* enum kw_emulation_type */
    uint64_t deadline_ms;  /* expires once the clock passes this; 0: never */
    struct kw_arg content; /* borrowed until the next change */
    struct kw_arg owner;   /* the user who is charged for it, or empty; ignored by kw_emulation_store_put */
};

/* Returns false and sets the type to NONE if the key does not exist. */
bool kw_emulation_store_get(struct kw_emulation_run *run, const struct kw_arg *name, struct kw_emulation_value *value);
void kw_emulation_store_put(struct kw_emulation_run *run, const struct kw_arg *name,
                            const struct kw_emulation_value *value);
/* Returns false if the key did not exist. */
bool kw_emulation_store_delete(struct kw_emulation_run *run, const struct kw_arg *name);
/* Restores the keys in `undo` and returns their count. If `since` is nonzero, skips keys that have another version. */
unsigned kw_emulation_store_undo(struct kw_emulation_run *run, const struct kw_arg *undo, uint64_t since);
/* Marks the keys that this run changed as provisional. The next command that reads such a key clears the mark. */
void kw_emulation_store_mark_provisional(struct kw_emulation_run *run);
/* Returns true if every key in `undo` is still provisional and has that version. */
bool kw_emulation_store_is_provisional(const struct kw_emulation_run *run, const struct kw_arg *undo, uint64_t version);
/* Scans the next `count` keys and deletes the expired ones. */
void kw_emulation_store_expire_keys(struct kw_emulation_run *run, unsigned count);
/* Validates an undo log of a loaded snapshot. */
bool kw_emulation_store_undo_is_valid(struct kw_arg undo);
/* Validates the keys of a loaded snapshot, and the totals in `head`. Charges the keys to their owners. */
bool kw_emulation_store_adopt(struct kw_meta_state *state, const struct kw_emulation_header *head);
uint64_t kw_emulation_store_total_bytes(const struct kw_meta_state *state, const struct kw_emulation_header *head);
/* Returns the current usage, in total and of the command's user. */
struct kw_emulation_usage kw_emulation_store_usage(const struct kw_emulation_run *run);
/* Rejects a finished command if it raised the usage from `before` to above a quota. */
void kw_emulation_store_check_quota(struct kw_emulation_run *run, const struct kw_emulation_usage *before,
                                    const struct kw_emulation_usage *quota);

/* ---- emulation_command.c */
/* A command from a client or a script. The reply is appended to `out`. */
struct kw_emulation_call {
    const struct kw_arg *argv;
    unsigned argc;
    struct kw_str *out;
};
typedef void kw_emulation_fn(struct kw_emulation_run *run, const struct kw_emulation_call *call);
void kw_emulation_command_execute(struct kw_emulation_run *run, const struct kw_arg *argv, unsigned count,
                                  struct kw_str *out);
/* Parses the argument at `index` as an integer. Returns false after writing an error. */
bool kw_emulation_command_parse_int(const struct kw_emulation_call *call, unsigned index, long long *value);
/* Reads a key that must be absent or have this type. Returns false after writing an error. */
bool kw_emulation_command_get_typed(struct kw_emulation_run *run, const struct kw_arg *name, unsigned type,
                                    struct kw_emulation_value *value, struct kw_str *out);
extern const char kw_emulation_overflow[];

/* ---- emulation_sets.c */
bool kw_emulation_sets_elements_valid(unsigned type, const struct kw_arg *content);
kw_emulation_fn kw_emulation_sets_hexists, kw_emulation_sets_hincrby;
kw_emulation_fn kw_emulation_sets_zadd, kw_emulation_sets_zrem, kw_emulation_sets_zcard, kw_emulation_sets_zscore;
kw_emulation_fn kw_emulation_sets_zrange_by_score, kw_emulation_sets_zrevrange;

/* ---- emulation_script.c */
kw_emulation_fn kw_emulation_script_eval, kw_emulation_script_evalsha;

/* A running script. */
struct kw_emulation_script {
    struct kw_emulation_run *run;
    struct kw_arg text;
    const struct kw_arg *keys, *args;
    unsigned key_count, arg_count;
    struct kw_str *out;
    char sha1[41];
    size_t arena_bytes;   /* taken from the arena */
    size_t sandbox_bytes; /* the part of `used` that the sandbox and the compiled script need */
    size_t constant_work; /* surcharge per instruction for the script's constants */
    size_t used, total;   /* bytes in use; cumulative bytes allocated */
    bool aborted;         /* the script is being aborted */
    struct kw_str reply;  /* of its last command */
};
/* Returns the script that owns the Lua state. */
struct kw_emulation_script *kw_emulation_script_of(struct lua_State *lua);
/* Raises a Lua error and does not return if the script must stop. */
void kw_emulation_script_check(struct lua_State *lua);

/* ---- emulation_meter.c */
/* Adds work units to the command, and rejects it if it exceeds the limit. Returns false if the caller should stop. */
bool kw_emulation_meter_charge(struct kw_emulation_run *run, uint64_t work);
/* The same from inside a script. Raises a Lua error that pcall cannot catch if the script must stop. */
void kw_emulation_meter_charge_script(struct lua_State *lua, double work);
/* Returns the work units for one table access or new string at the script's current heap size. */
double kw_emulation_meter_access_work(struct lua_State *lua);
/* Charges in advance for compiling a script. Can raise a Lua error. */
void kw_emulation_meter_charge_source(struct lua_State *lua, const struct kw_arg *source);
/* Installs the hook for a compiled script. `argument_bytes` is the heap that KEYS and ARGV use. */
void kw_emulation_meter_start(struct lua_State *lua, size_t argument_bytes);

/* ---- emulation_sandbox.c */
/* Pushes a table of the globals that scripts can use. */
void kw_emulation_sandbox_push(struct lua_State *lua);
/* Makes the empty table at `env` a read-only proxy for the table at `names`. Unknown globals raise an error. */
void kw_emulation_sandbox_lock(struct lua_State *lua, int env, int names);

/* ---- emulation_convert.c */
/* Pushes the RESP2 reply at `at` as a Lua value, and returns its end. It must be complete. */
const char *kw_emulation_convert_reply_to_lua(struct lua_State *lua, const char *at);
/* Pushes {err = text}. Keeps the code of "-CODE text", and otherwise uses ERR. */
void kw_emulation_convert_error_to_lua(struct lua_State *lua, const char *text, size_t len);
/* Appends the value on top of the stack as a reply. Returns false if it is too deep or too large. */
bool kw_emulation_convert_lua_to_reply(struct lua_State *lua, struct kw_str *out);
