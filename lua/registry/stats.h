/*
 * How often each script was called, and how long that took: the scripts and functions that the clients of one worker
 * call. A table of fixed size, in which a script takes the place of one that was not called for longer. One thread.
 *
 * A call remembers its row by a reference. When the row belongs to another script by the time of the reply, the call is
 * not counted.
 */
#ifndef KW_LUA_REGISTRY_STATS_H
#define KW_LUA_REGISTRY_STATS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/digest.h"

enum {
    KW_SCRIPT_NAME = 64,  /* of a function; a longer one is cut off */
    KW_SCRIPT_TIMES = 96, /* four for each power of two, from 8 us on */
};

struct kw_script_use {
    uint64_t key;             /* 0: the row is free */
    uint64_t known;           /* kw_scripts_changes() when the text was known; 0: never */
    uint64_t absent_until_us; /* the metadata service has just said that it does not have the text */
    uint64_t last_us;         /* when it was called last */
    uint64_t reported;        /* `calls` at the last report: see proxy/scripting/registry.c */
    uint16_t age;             /* grows when the row is given to another script */
    bool function;
    uint8_t reach;             /* see analysis.h; 0: not needed so far */
    char name[KW_SCRIPT_NAME]; /* SHA-1, or the function's name */
    uint64_t calls, errors, slow;
    uint64_t total_us, max_us;
    uint64_t shards; /* where it ran: a bit for each node's number, modulo 64 */
    uint32_t times[KW_SCRIPT_TIMES];
};

struct kw_script_uses;

struct kw_script_uses *kw_script_uses_new(void);
void kw_script_uses_free(struct kw_script_uses *uses);

/* The row of a script by its digest, in any case. NULL: that is none. Borrowed until the next call that may add one. */
struct kw_script_use *kw_script_use_of_digest(struct kw_script_uses *uses, const char *sha1, size_t len,
                                              uint64_t now_us);
/* The same of a function. */
struct kw_script_use *kw_script_use_of_function(struct kw_script_uses *uses, const struct kw_arg *name,
                                                uint64_t now_us);
/* The row of a text that kw_script_use_set_text() was called for. NULL: its digest has to be computed. */
struct kw_script_use *kw_script_use_of_text(struct kw_script_uses *uses, const struct kw_arg *text, uint64_t now_us);
void kw_script_use_set_text(struct kw_script_uses *uses, const struct kw_arg *text, const struct kw_script_use *use);

/* A reference, never 0, and back. NULL: the row belongs to another script now, or `ref` is 0. */
uint32_t kw_script_use_ref(const struct kw_script_uses *uses, const struct kw_script_use *use);
struct kw_script_use *kw_script_use_at(struct kw_script_uses *uses, uint32_t ref);

void kw_script_use_count(struct kw_script_use *use, uint64_t us, bool failed);
/* Adds `from` to `sum`. */
void kw_script_use_add(struct kw_script_use *sum, const struct kw_script_use *from);
/* The time, us, that this share of all calls did not exceed; 1 is the slowest. At most a fifth too much. */
uint64_t kw_script_use_quantile(const struct kw_script_use *use, double share);

/* Iterates over the rows in use: `*at` starts at 0. NULL at the end. */
struct kw_script_use *kw_script_uses_next(struct kw_script_uses *uses, size_t *at);
/* Sets all counters to 0. */
void kw_script_uses_reset(struct kw_script_uses *uses);

#endif
