/* Commands about a whole database, and those that move keys to another one. Worker's thread. */
#ifndef KW_PROXY_COMMANDS_DATABASE_H
#define KW_PROXY_COMMANDS_DATABASE_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "cluster/catalog/command.h"

struct kw_node;
struct kw_session;
struct kw_worker;

/*
 * keyspace.c: the shard with this number; NULL when there are fewer. Shards are numbered by the lowest slot that they
 * own. *more is set when others follow.
 */
struct kw_node *kw_nth_shard(struct kw_worker *worker, unsigned wanted, bool *more);

/*
 * database.c: runs DBSIZE or FLUSHDB, for one database among others. False when there is only one, or for another
 * command: it goes to every shard as it is.
 */
bool kw_database_serves(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                        size_t argc);

/* keyspace.c: runs KEYS where families are configured. False otherwise: it goes to every shard as it is. */
bool kw_keys_serves(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/*
 * copy.c: whether COPY names another database than the client's. If so, it is run, or refused with an error. `argv` has
 * the client's own names.
 */
bool kw_copy_leaves_database(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc);

#endif
