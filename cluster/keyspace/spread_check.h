/*
 * Finds the keys that adding a database to 'databases-spread' would hide. They keep the stored names of a database in
 * one slot, for which no proxy looks afterward. Thread-safe.
 */
#pragma once

#include "base/base.h"

struct redisReply;

enum { KW_SPREAD_CHECK_ARGC = 4 };

/* The command that samples a database's slot. `argv` ends with NULL, and points into the struct. */
struct kw_spread_check {
    unsigned database, slot;
    const char *argv[KW_SPREAD_CHECK_ARGC + 1];
    char slot_text[8];
};

/* Prepares the check of the lowest database in the bit mask, which must not be empty, and removes it from the mask. */
void kw_spread_check_init_next(struct kw_spread_check *check, unsigned *databases);

/* Returns true if the reply to the command lists a key of the database. `reply` may be NULL or an error. */
bool kw_spread_check_finds_key(const struct kw_spread_check *check, const struct redisReply *reply);
