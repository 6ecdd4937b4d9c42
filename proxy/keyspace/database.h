/* Commands about a whole database, and those that move keys to another one. Worker's thread. */
#ifndef KW_PROXY_KEYSPACE_DATABASE_H
#define KW_PROXY_KEYSPACE_DATABASE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "cluster/catalog/command.h"

struct kw_node;
struct kw_session;
struct kw_worker;

/*
 * scan.c: the shard with this number; NULL when there are fewer. Shards are numbered by the lowest slot that they
 * own. *more is set when others follow.
 */
struct kw_node *kw_nth_shard(struct kw_worker *worker, unsigned wanted, bool *more);

/*
 * database.c: runs DBSIZE or FLUSHDB, for one database among others. False when there is only one, or for another
 * command: it goes to every shard as it is.
 */
bool kw_database_serves(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                        size_t argc);

/* scan.c: runs KEYS where families are configured. False otherwise: it goes to every shard as it is. */
bool kw_keys_serves(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* copy.c: MOVE, and COPY to another database. In these functions, `argv` has the client's own key names. */

/* Returns true for MOVE, and for a COPY whose DB option is not the client's database. */
bool kw_copy_leaves_database(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc);

/* Runs or rejects such a command outside MULTI. Returns false if it must wait for the client's earlier commands. */
bool kw_copy_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/*
 * Appends an EVAL with the effect of such a command to `call`, in RESP, and sets the slots of its source and its
 * destination. If the command is invalid, writes `error` instead and returns false.
 */
bool kw_copy_as_script(const struct kw_session *session, const struct kw_arg *argv, size_t argc, struct kw_str *call,
                       unsigned slots[2], struct kw_str *error);

#endif
