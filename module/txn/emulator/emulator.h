/*
 * Commands that no single node can run, written in terms of journaled calls. A handler returns its reply, and returns
 * at the first error, which includes KW_SUSPENDED. Its calls use RESP2, unless it returns their reply as it is.
 */
#pragma once

#include "module/txn/hop/hop.h"
#include "module/txn/hop/journal_call.h"
#include "module/txn/step/command.h"
#include "module/txn/step/notification.h"

#define KW_OK_REPLY     TEXT("+OK\r\n")
#define KW_SYNTAX_ERROR TEXT("-ERR syntax error\r\n")

struct kw_emulator {
    struct kw_hop *hop;
    struct kw_arena *arena; /* lasts until the command ends */
    struct kw_text name;    /* in lowercase */
    struct kw_text_list argv;
    const struct kw_text *keys;
    const size_t *positions;
    size_t key_count;
    bool writes, is_top_level, is_resp3;
    bool has_visited_keys; /* see visit_keys() in payload.c */
};

typedef struct kw_text kw_emulator_fn(struct kw_emulator *e);
/* Does the part of a command that concerns one key, and returns a reply. */
typedef struct kw_text kw_emulator_key_fn(struct kw_emulator *e, struct kw_text key, size_t index, const void *data);

/* See kw_txn_notification_mark(). */
static inline bool kw_emulator_mark(struct kw_emulator *e, struct kw_text marker) {
    return kw_txn_notification_mark(e->hop->step->server, e->arena, marker);
}

/* ---- command.c */

/* Returns true if a node would reject or misinterpret the command although its keys share a slot. */
bool kw_emulator_command_is_needed(struct kw_text_list argv, const struct kw_server_command *command);
/* Runs a command as journaled calls, and returns its reply. `is_top_level` is false for the call of a script. */
struct kw_text kw_emulator_command_run(struct kw_hop *h, struct kw_text_list argv, struct kw_step_keys keys,
                                       bool writes, bool is_top_level);

/* ---- emulator.c */

/* Runs a command on this node, as part of a call that has started. */
struct kw_text kw_emulator_send(struct kw_emulator *e, struct kw_text_list argv, unsigned flags);
/* Runs one of the module's own reads on this node, without the client's permissions or the journal. */
struct kw_text kw_emulator_query_node(struct kw_emulator *e, struct kw_text_list argv);
/* Starts a call on one key. Returns like kw_journal_call_start(). */
bool kw_emulator_start_on(struct kw_emulator *e, const struct kw_text *key, bool writes, struct kw_text *reply);
/* Makes one call of the command, whose key is its first argument. */
struct kw_text kw_emulator_call(struct kw_emulator *e, bool writes, struct kw_text_list argv);
/* Makes one call for each key, in any order. Returns the first error or an empty text. `replies` may be NULL. */
struct kw_text kw_emulator_each(struct kw_emulator *e, struct kw_text_list keys, bool writes,
                                kw_emulator_key_fn *action, const void *data, struct kw_text **replies);
/* An action that runs the command in `data`, a string, on the key. */
kw_emulator_key_fn kw_emulator_run_on_key;
/* Returns the items of `first`, followed by those of `second`. */
struct kw_text_list kw_emulator_concat(const struct kw_emulator *e, struct kw_text_list first,
                                       struct kw_text_list second);
struct kw_text kw_emulator_integer_reply(struct kw_emulator *e, long long integer);
struct kw_text kw_emulator_null_reply(const struct kw_emulator *e, bool is_array);
/* A string without data becomes a null. */
struct kw_text kw_emulator_array_reply(struct kw_emulator *e, struct kw_text_list strings);
/* Adds up integer replies. */
long long kw_emulator_sum(const struct kw_text *replies, size_t count);
/* Sets the types of the first two keys, and returns like kw_emulator_each(). Either shard can make progress. */
struct kw_text kw_emulator_find_types(struct kw_emulator *e, struct kw_text *source, struct kw_text *destination);

/* ---- database.c */

enum { KW_EMULATOR_PAGE_KEYS = 10000 };

/* Returns the prefix of the numbered database that a stored name belongs to, or an empty text for database 0. */
struct kw_text kw_emulator_database_of(const struct kw_emulator *e, struct kw_text name);
/* Does the same outside of an emulated command. */
struct kw_text kw_emulator_database_prefix(const struct kw_hop *h, struct kw_text name);
/* Returns the length of a prefix such as "{db3x}" or "<db3x>" at the start of the text, or 0. */
size_t kw_emulator_database_prefix_length(struct kw_text text);
/* Returns true for a stored key that no client may see. */
bool kw_emulator_database_is_hidden(const struct kw_emulator *e, struct kw_text name);
/* Returns the selector (base/database_selector.h) of the database with that prefix. */
struct kw_text kw_emulator_database_selector(struct kw_emulator *e, struct kw_text prefix);
/* Sets the node's next selected names, and advances the cursor. Returns an error or an empty text. */
struct kw_text kw_emulator_database_scan_page(struct kw_emulator *e, struct kw_text selector, struct kw_text *cursor,
                                              struct kw_text_list *names);

/* ---- The handlers that are not in command.c */

kw_emulator_fn kw_emulator_database_keys, kw_emulator_database_scan, kw_emulator_database_dbsize,
    kw_emulator_database_randomkey;
kw_emulator_fn kw_emulator_flush;
kw_emulator_fn kw_emulator_transfer_rename, kw_emulator_transfer_copy;
kw_emulator_fn kw_emulator_combine_store_range, kw_emulator_combine_on_copies;
kw_emulator_fn kw_emulator_sort;
