/*
 * Commands that the proxy answers itself. Each has a function kw_cmd_NAME(), which writes the reply or arranges that it
 * comes later.
 *
 * For a new command add a row ANSWERED("name", name, ...) to cluster/catalog/serve_table.inc, and its function to the
 * file with related commands.
 */
#ifndef KW_PROXY_COMMANDS_HANDLERS_H
#define KW_PROXY_COMMANDS_HANDLERS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

struct kw_session;
struct kw_worker;
struct kw_request;

/* A call of such a command. */
struct kw_command_call {
    struct kw_session *session;
    const struct kw_command *cmd;
    const struct kw_arg *argv; /* borrowed for the length of the call */
    size_t argc;
    int resp;           /* the client's RESP version, 2 or 3 */
    struct kw_str *out; /* the reply; left empty when it comes later */
};

typedef void kw_command_handler(struct kw_command_call *call);

/* Runs the command. Its reply keeps its place in the pipeline. */
void kw_command_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* run.c: sends a reply of the proxy, in its place in the pipeline. */
void kw_command_answer(struct kw_session *session, const struct kw_str *reply);

/* cluster.c: whether INFO and HELLO tell this client that it is connected to a cluster. */
bool kw_cluster_is_shown(const struct kw_session *session);
/*
 * cluster.c: whether the command is refused because it is for cluster clients and this client is none. `error` is then
 * the reply.
 */
bool kw_cluster_refuses(const struct kw_session *session, const struct kw_command *cmd, struct kw_str *error);

struct kw_local_address {
    char host[64];
    unsigned port;
};

/* cluster.c: returns the address that the client connected to. */
void kw_local_address_of(struct kw_session *session, struct kw_local_address *address);

/* Why a client is refused while the users are not final; behind the code of the error. */
#define KW_USERS_UNKNOWN                                                                                               \
    " Keyway has not loaded the users from the metadata service yet. The command did not run. Try again."

/* connection.c: whether the argument is the number of a database. If not, `error` is the reply. */
bool kw_database_number(const struct kw_session *session, const struct kw_arg *arg, unsigned *database,
                        struct kw_str *error);

/* The functions of all rows ANSWERED: kw_cmd_ping, kw_cmd_config_get... */
#define ANSWERED(name, function, when, traits) kw_command_handler kw_cmd_##function;
#include "cluster/catalog/serve_table.inc"

/* Parts of other commands. The first two write the error for too many arguments. */
kw_command_handler kw_client_too_many, kw_acl_too_many, kw_cmd_keyway_clients, kw_cmd_keyway_slowlog_get,
    kw_cmd_keyway_databases, kw_cmd_keyway_scripts, kw_cmd_keyway_family_set, kw_cmd_keyway_family_del,
    kw_cmd_keyway_family_stats, kw_cmd_keyway_family_list, kw_cmd_keyway_hotkeys, kw_cmd_keyway_hotslots;

#endif
