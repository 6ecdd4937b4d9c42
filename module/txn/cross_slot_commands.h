/*
 * Commands that no single node can run, written in terms of journaled calls. A handler returns its reply, and returns
 * at the first error, which includes KW_SUSPENDED. Its calls use RESP2, unless it returns their reply as it is.
 */
#pragma once

#include "module/txn/steps_internal.h"

#define KW_OK_REPLY     TEXT("+OK\r\n")
#define KW_SYNTAX_ERROR TEXT("-ERR syntax error\r\n")

typedef struct {
    kw_hop *hop;
    kw_arena *arena; /* lasts until the command ends */
    kw_text name;    /* in lowercase */
    kw_list argv;
    const kw_text *keys;
    const size_t *positions;
    size_t key_count;
    bool writes, is_top_level, is_resp3;
    bool has_visited_keys; /* see visit_keys() in cross_slot_copies.c */
} kw_emulation;

typedef kw_text kw_handler(kw_emulation *e);
/* Does the part of a command that concerns one key, and returns a reply. */
typedef kw_text kw_key_action(kw_emulation *e, kw_text key, size_t index, const void *data);

/* cross_slot_commands.c */

/* Runs a command on this node, as part of a call that has started. */
kw_text kw_emulate_send(kw_emulation *e, kw_list argv, unsigned flags);
/* Makes one call of the command, whose key is its first argument. */
kw_text kw_emulate_call(kw_emulation *e, bool writes, kw_list argv);
/* Makes one call for each key, in any order. Returns the first error or an empty text. `replies` may be NULL. */
kw_text kw_emulate_each(kw_emulation *e, kw_list keys, bool writes, kw_key_action *action, const void *data,
                        kw_text **replies);
/* Returns the items of `first`, followed by those of `second`. */
kw_list kw_concat(const kw_emulation *e, kw_list first, kw_list second);
kw_text kw_integer_reply(kw_emulation *e, long long integer);
kw_text kw_null_reply(const kw_emulation *e, bool is_array);
/* A string without bytes becomes a null. */
kw_text kw_array_reply(kw_emulation *e, kw_list strings);
/* Adds up integer replies. */
long long kw_sum(const kw_text *replies, size_t count);
/* Sets the types of the first two keys, and returns like kw_emulate_each(). Either shard can make progress. */
kw_text kw_find_types(kw_emulation *e, kw_text *source, kw_text *destination);

/* database_commands.c */

kw_handler kw_emulate_keys, kw_emulate_scan, kw_emulate_dbsize, kw_emulate_randomkey, kw_emulate_flush;
/* Returns the prefix of the numbered database that a stored name belongs to, or an empty text for database 0. */
kw_text kw_database_of(const kw_emulation *e, kw_text name);
/* Tells the proxies how to treat the next notifications (lua/scripts/event_markers.h). Returns true if "end" must
 * follow. */
bool kw_publish_marker(kw_emulation *e, kw_text marker);

/* cross_slot_copies.c */

kw_handler kw_emulate_rename, kw_emulate_copy, kw_emulate_store_range, kw_emulate_sort, kw_emulate_on_copies;
/* Runs the command on a temporary key instead of all its keys. Returns the server's error, or else `otherwise`. */
kw_text kw_check_arguments(kw_emulation *e, kw_text otherwise);
