/* Commands that act on an entire database or move keys to another one. Call on the worker's thread. */
#pragma once

#include "base/arg.h"
#include "cluster/catalog/command.h"
#include "proxy/session/handler.h"

struct kw_node;
struct kw_outq;
struct kw_worker;

/* scan.c: returns the primary of the shard with this index, or NULL. Sets *more if other shards follow. */
struct kw_node *kw_keyspace_scan_nth_shard(struct kw_worker *worker, unsigned index, bool *more);

/* scan.c: appends a pattern for the stored names of a namespace. It may match too much, so filter the reply again. */
void kw_keyspace_scan_put_pattern(struct kw_str *out, unsigned number, const struct kw_arg *pattern);

/*
 * database.c: writes the argument that limits a node's KEYS or SCAN to database 0 or a distributed one, in RESP. Writes
 * nothing unless the nodes are known to have the module, and there are several databases.
 */
void kw_keyspace_database_put_selector(struct kw_str *out, const struct kw_worker *worker, unsigned database);

kw_command_handler kw_keyspace_database_cmd_list;

enum { KW_CURSOR_SIZE = 24 };

/* database.c: takes a script's reply to one page, which is the next cursor, or returns false. */
bool kw_keyspace_database_take_cursor(struct kw_worker *worker, struct kw_outq *reply, char cursor[KW_CURSOR_SIZE]);

/* flush.c: runs a FLUSHALL or FLUSHDB with valid options. The client's later commands wait for its reply. */
void kw_keyspace_flush_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                           size_t argc);

/*
 * database.c: runs a flush, KEYS, or DBSIZE for one of several databases. Returns false for other commands.
 * The caller then broadcasts the command unchanged.
 */
bool kw_keyspace_database_try_run(const struct kw_call *call);

/* keys.c: runs KEYS in database 0 or a distributed database. */
void kw_keyspace_keys_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *pattern);

/* copy.c: MOVE, and COPY to another database. Here, `argv` has the client's own key names. */

/* Returns true for MOVE, and for a COPY whose DB option is not the client's database. */
bool kw_keyspace_copy_leaves_database(const struct kw_session *session, const struct kw_command *cmd,
                                      const struct kw_arg *argv, size_t argc);

/* Runs or rejects such a command outside MULTI. Returns false if it must wait for the client's earlier commands. */
bool kw_keyspace_copy_run(const struct kw_call *call);
/* Takes any MOVE or COPY while key names are mapped. */
kw_stage kw_keyspace_copy_run_renamed;

/*
 * Appends an EVAL with the effect of such a command to `call`, in RESP, and sets the slots of its source and its
 * destination. If the command is invalid, writes `error` instead and returns false.
 */
bool kw_keyspace_copy_as_script(const struct kw_session *session, const struct kw_arg *argv, size_t argc,
                                struct kw_str *call, unsigned slots[2], struct kw_str *error);
