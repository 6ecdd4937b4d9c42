/*
 * Commands of Redis that Keyway serves by a script of its own, because they concern a whole numbered database, which is
 * one slot among others at its node; or because a node in cluster mode refuses them (SORT BY). The script's arguments
 * are the client's own words, so that whoever looks at the request can tell what the client has sent.
 *
 *   EVAL_RO <script> 1 {db3q} KEYS user:*
 */
#ifndef KW_LUA_REWRITE_DATABASE_SCRIPTS_H
#define KW_LUA_REWRITE_DATABASE_SCRIPTS_H

#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

/* The script for the command; NULL: there is none. The last key that it expects is the name of the empty key. Any
 * thread. */
const char *kw_served_script(const struct kw_command *cmd);

/*
 * Where the client's own words begin in the command that is sent to the node; 0: it is no such command. Any thread.
 */
size_t kw_served_words(const struct kw_arg *argv, size_t argc);

struct kw_space;

/* Appends the script for SORT with patterns. Only a database in one slot needs its empty key as the last key. */
void kw_served_put_sort(const struct kw_space *space, struct kw_str *out);

/* Returns true if the options of this FLUSHDB command are valid. */
bool kw_served_flush_is_valid(const struct kw_arg *argv, size_t argc);

/*
 * Appends a call of a script that includes lua/scripts/shard/databases.lua, for database `own` or NULL for 0, followed
 * by `count` more arguments.
 */
void kw_served_put_0(struct kw_str *frame, const char *script, const struct kw_space *own, const struct kw_arg *more,
                     size_t count);

#endif
