/*
 * What the files of recipes share:
 *   request.c    requests as bytes
 *   prefix.c     which names are served
 *   store.c      keys as records of their table: what is there, what is over, what was there before
 *   element.c    the elements of hashes and sorted sets
 *   commands.c   the table of commands; those about any key, and strings
 *   sets.c       commands about hashes and sorted sets
 *   script.c     EVAL and EVALSHA: a script's life, its budget, its text
 *   sandbox.c    what a script finds there
 *   meter.c      the work limit of commands and scripts
 *   arena.c      the heap of a script
 *   quota.c      storage quotas
 *   convert.c    values of Lua as replies, and back
 *   apply.c      what a record does; answers, taking back, cleaning up
 */
#ifndef KW_RAFT_STATE_EMULATION_INTERNAL_H
#define KW_RAFT_STATE_EMULATION_INTERNAL_H

#include "raft/state/emulation/emulation.h"
#include "raft/state/state_internal.h"

struct lua_State;

/* One record of the table of answers, under a key of its own. */
struct kw_recipe_head {
    uint64_t clock_ms;
    uint64_t first, last; /* answers that are there; last < first: none */
    uint64_t answer_bytes;
    uint64_t key_bytes;
    uint64_t mortal; /* keys that will be over some day */
    uint64_t cursor; /* where cleaning up goes on */
};

/* A command that is being carried out. */
struct kw_recipe_run {
    const struct kw_meta_state *state;
    struct kw_meta_state *to; /* the same; NULL: this is a look, nothing is written */
    struct kw_recipe_head head;
    uint64_t now_ms;
    uint64_t version; /* of all that it writes; 0: nothing yet */
    unsigned db;
    struct kw_arg user;     /* borrowed from the request */
    uint64_t work;          /* units used so far */
    bool metered;           /* KW_RECIPE_WORK_MAX applies */
    bool scripted;          /* the command comes from a script */
    bool blind;             /* the reply does not depend on the value of a key, so it cannot confirm a grant */
    bool changes;           /* it has written, or would have */
    bool gives, takes;      /* something new is there; something was taken away */
    struct kw_str refusal;  /* why all of it is refused; empty: it is not */
    struct kw_str before;   /* what the changed keys were (store.c) */
    struct kw_str messages; /* as in struct kw_recipe_answer */
    unsigned message_count;
    struct kw_str edit; /* a value that is being made */
};

/* ---- store.c */
enum kw_recipe_type { KW_RECIPE_NONE, KW_RECIPE_STRING, KW_RECIPE_HASH, KW_RECIPE_ZSET };

struct kw_recipe_value {
    unsigned type;         /* enum kw_recipe_type */
    uint64_t deadline_ms;  /* it is over when the clock is beyond; 0: never */
    struct kw_arg content; /* borrowed until the next change */
    struct kw_arg owner;   /* the user who is charged for it, or empty; ignored by kw_recipe_put */
};

/* What `lock-prefix` says; borrowed. */
struct kw_arg kw_recipe_prefixes(const struct kw_recipe_run *run);
/* False, and type NONE: there is no such key. */
bool kw_recipe_get(struct kw_recipe_run *run, const struct kw_arg *name, struct kw_recipe_value *value);
void kw_recipe_put(struct kw_recipe_run *run, const struct kw_arg *name, const struct kw_recipe_value *value);
/* False: it was not there. */
bool kw_recipe_delete(struct kw_recipe_run *run, const struct kw_arg *name);
/* Everything is refused, for the first reason that is given. */
void kw_recipe_refuse(struct kw_recipe_run *run, const char *fmt, ...) KW_PRINTF(2, 3);
/* Puts back what the keys were, as `before` says; with `since`, only those that have that version still. How many. */
unsigned kw_recipe_put_back(struct kw_recipe_run *run, const struct kw_arg *before, uint64_t since);
/* Marks the keys that this run changed as provisional. The next command that reads such a key clears the mark. */
void kw_recipe_mark_provisional(struct kw_recipe_run *run);
/* Returns true if every key in `before` is still provisional and has that version. */
bool kw_recipe_is_provisional(const struct kw_recipe_run *run, const struct kw_arg *before, uint64_t version);
/* Looks at the next `count` keys, and removes those that are over. */
void kw_recipe_clean(struct kw_recipe_run *run, unsigned count);
/* Whether the keys of a loaded snapshot can have come about; adds up what the head counts. */
bool kw_recipe_keys_valid(const struct kw_meta_state *state, uint64_t *bytes, uint64_t *mortal);

/* ---- element.c: u64 number, u16 length, name; of a hash the number is an integer, of a sorted set the bits of the
 * score, and the elements are in its order */
struct kw_recipe_element {
    uint64_t number;
    struct kw_arg name;
    size_t at, size; /* in the content */
};
/* `*at` starts at 0. False at the end. */
bool kw_recipe_element_next(const struct kw_arg *content, size_t *at, struct kw_recipe_element *element);
bool kw_recipe_element_find(const struct kw_arg *content, const struct kw_arg *name, struct kw_recipe_element *element);
void kw_recipe_element_append(struct kw_str *out, uint64_t number, const struct kw_arg *name);
size_t kw_recipe_element_count(const struct kw_arg *content);
bool kw_recipe_elements_valid(unsigned type, const struct kw_arg *content);
double kw_recipe_score(uint64_t number);
uint64_t kw_recipe_score_bits(double score);
/* By score, then by name. */
bool kw_recipe_comes_first(const struct kw_recipe_element *one, const struct kw_recipe_element *other);

/* ---- commands.c */
/* A command of the client or of its script. The reply is appended to `out`. */
struct kw_recipe_call {
    const struct kw_arg *words;
    unsigned count;
    struct kw_str *out;
};
typedef void kw_recipe_fn(struct kw_recipe_run *run, const struct kw_recipe_call *call);
void kw_recipe_perform(struct kw_recipe_run *run, const struct kw_arg *words, unsigned count, struct kw_str *out);
/* Parses the word at `index` as an integer. Returns false after writing an error. */
bool kw_recipe_int(const struct kw_recipe_call *call, unsigned index, long long *value);
/* The value of a key that must be of this type, or not be there. False after an error was written. */
bool kw_recipe_expect(struct kw_recipe_run *run, const struct kw_arg *name, unsigned type,
                      struct kw_recipe_value *value, struct kw_str *out);
extern const char kw_recipe_overflow[];

/* ---- sets.c */
kw_recipe_fn kw_recipe_hexists, kw_recipe_hincrby;
kw_recipe_fn kw_recipe_zadd, kw_recipe_zrem, kw_recipe_zcard, kw_recipe_zscore;
kw_recipe_fn kw_recipe_zrange_by_score, kw_recipe_zrevrange;

/* ---- script.c */
kw_recipe_fn kw_recipe_eval, kw_recipe_evalsha;

/* A script that runs. */
struct kw_recipe_script {
    struct kw_recipe_run *run;
    struct kw_arg text;
    const struct kw_arg *keys, *args;
    unsigned key_count, arg_count;
    struct kw_str *out;
    char sha1[41];
    long steps;           /* left; used only below KW_RECIPE_LIMITS_LEVEL */
    size_t arena_bytes;   /* used only from KW_RECIPE_LIMITS_LEVEL */
    size_t sandbox_bytes; /* the part of `used` that the sandbox and the compiled script need */
    size_t constant_work; /* surcharge per instruction for the script's constants */
    size_t used, total;   /* bytes that it has; bytes that it ever asked for */
    bool over;            /* it is being stopped */
    struct kw_str reply;  /* of its last command */
};
/* The script that runs in this state. */
struct kw_recipe_script *kw_recipe_script_of(struct lua_State *lua);
/* Takes steps away, or ends the script where there is no more to do: then it does not return. */
void kw_recipe_script_spend(struct lua_State *lua, long steps);

/* ---- meter.c */
/* Adds work units to the command, and refuses it if it exceeds the limit. Returns false if the caller should stop. */
bool kw_recipe_charge(struct kw_recipe_run *run, uint64_t work);
/* The same from inside a script. Raises a Lua error that pcall cannot catch if the script must stop. */
void kw_recipe_script_charge(struct lua_State *lua, double work);
/* Returns the work units for one table access or new string at the script's current heap size. */
double kw_recipe_access_work(struct lua_State *lua);
/* Charges in advance for compiling a script. Can raise a Lua error. */
void kw_recipe_charge_source(struct lua_State *lua, const struct kw_arg *source);
/* Installs the hook for a compiled script. `argument_bytes` is the heap that KEYS and ARGV use. */
void kw_recipe_meter_start(struct lua_State *lua, size_t argument_bytes);

/* ---- arena.c */
/* Like realloc, for a nonzero size. `used` starts at 0 for each script, which frees all blocks. NULL: it is full. */
void *kw_recipe_arena_resize(size_t *used, void *old, size_t old_size, size_t size);

/* ---- quota.c */
/* Adds a record of the key table to a user's usage, or subtracts it. Does nothing for an empty user. */
void kw_recipe_usage_update(struct kw_meta_state *state, const struct kw_arg *user, size_t record_bytes, bool add);
uint64_t kw_recipe_total_bytes(const struct kw_meta_state *state, const struct kw_recipe_head *head);
/* Returns the current usage, in total and of the command's user. */
struct kw_recipe_usage kw_recipe_usage_of(const struct kw_recipe_run *run);
/* Refuses a finished command if it raised the usage from `before` to above a quota. */
void kw_recipe_quota_check(struct kw_recipe_run *run, const struct kw_recipe_usage *before,
                           const struct kw_recipe_usage *quota);

/* ---- sandbox.c */
/* Pushes a table of all names that a script finds. */
void kw_recipe_sandbox_push(struct lua_State *lua);
/* Has the empty table at `env` show the names of that at `names`, and refuse writes and names that there are not. */
void kw_recipe_sandbox_lock(struct lua_State *lua, int env, int names);

/* ---- convert.c */
/* Pushes what a RESP2 reply is in Lua. */
void kw_recipe_push_reply(struct lua_State *lua, const struct kw_str *reply);
/* Pushes {err = text}: "-CODE text" as it is, otherwise the code is ERR. */
void kw_recipe_push_error(struct lua_State *lua, const char *text, size_t len);
/* Appends the value on the top as a reply. False: it is too deep, or too large. */
bool kw_recipe_write_reply(struct lua_State *lua, struct kw_str *out);

#endif
