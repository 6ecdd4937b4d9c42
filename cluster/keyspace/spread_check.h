/*
 * Finds the keys that a change of 'databases-spread' would hide. They keep their stored names, for which no proxy looks
 * afterward. Thread-safe.
 */
#pragma once

#include "base/base.h"

struct redisReply;

enum { KW_SPREAD_CHECK_ARGC_MAX = 6 };

/* A search on one node. `argv` is its next command, which ends with NULL and points into the struct. */
struct kw_spread_check {
    unsigned databases; /* bit mask of those whose keys it looks for */
    int slot;           /* the only one that can have such keys, or -1 */
    int argc;
    const char *argv[KW_SPREAD_CHECK_ARGC_MAX + 1];
    char number[24]; /* the slot or the cursor */
};

/* Prepares the check of the lowest added database in the bit mask, which must not be empty, and clears its bit. */
void kw_spread_check_init_added(struct kw_spread_check *check, unsigned *databases);
/* Prepares the check of all removed databases in the bit mask. */
void kw_spread_check_init_removed(struct kw_spread_check *check, unsigned databases);

/* Returns a database of which the reply to the command lists a key, or 0. `reply` may be NULL or an error. */
unsigned kw_spread_check_find_database(const struct kw_spread_check *check, const struct redisReply *reply);
/* Prepares the command that follows this reply. Returns false if the node has been searched. */
bool kw_spread_check_advance(struct kw_spread_check *check, const struct redisReply *reply);
