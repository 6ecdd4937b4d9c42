/*
 * The interface of command handlers, and their shared helpers. Each command that the proxy handles itself has a
 * function, such as kw_connection_cmd_ping(), which writes the reply or defers it. Worker thread only.
 *
 * To add one, add a row for it to cluster/catalog/serve_table.inc, and define the function in its feature's directory.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/command.h"
#include "lua/rewrite/script_plan.h"
#include "proxy/core/features.h"
#include "proxy/session/session.h"

struct kw_broadcast_options;

/* An admitted command on its way through dispatch/dispatch.c. The pointers are borrowed until that returns. */
struct kw_call {
    struct kw_session *session;
    const struct kw_command *cmd;
    const struct kw_frame_source *frame;
    const struct kw_arg *argv; /* worker->argv */
    size_t argc;
    /* These three are zero unless it calls one of the client's scripts or functions: see scripting/registry.h. */
    struct kw_script *script;
    struct kw_script *variant; /* what the command calls by now; NULL if the proxy does not have the script */
    struct kw_script_plan plan;
    struct kw_durability durability; /* that the families of its keys require */
    bool is_queued;                  /* a transaction has queued or rejected it */
    bool is_read_only_function;      /* set only during CLIENT PAUSE */
};

struct kw_command_call {
    struct kw_session *session;
    const struct kw_command *cmd;
    const struct kw_arg *argv; /* borrowed for the duration of the call */
    size_t argc;
    int resp;                        /* the client's RESP version, 2 or 3 */
    struct kw_str *out;              /* the reply; left empty if it is deferred */
    struct kw_durability durability; /* as in struct kw_call */
};

#define LOCAL(name, id, function, when, traits) kw_command_handler function;
#include "cluster/catalog/serve_table.inc"

/* Sends a locally generated reply, in pipeline order. Does nothing if `reply` is empty. */
void kw_handler_send_reply(struct kw_session *session, const struct kw_str *reply);

/* Sends a command on behalf of the client, and discards the reply. `args` are in RESP. A read may have `slot` -1. */
void kw_handler_send_silent(struct kw_session *session, int slot, const char *name, const struct kw_str *args,
                            size_t count);

/*
 * Returns true if the current command has set pipeline->lacks_shards. It is then retried after a PING, which is parked
 * until a shard is known or request-timeout expires. Admission cannot decide that, because it depends on the arguments.
 */
bool kw_handler_awaits_shards(struct kw_session *session);

/* Sends a command to the nodes that `options` selects, on behalf of `call`. See base/resp/command.h for the
 * format. */
void kw_handler_broadcast(struct kw_command_call *call, const struct kw_broadcast_options *options, const char *format,
                          ...) KW_PRINTF(3, 4);

/* Does the same with the client's own command. */
void kw_handler_broadcast_same(struct kw_command_call *call, const struct kw_broadcast_options *options);

/*
 * Parses the optional limit at argv[at] into `*count`, which keeps its value if there is none. -1 becomes SIZE_MAX.
 * Returns false after writing an error.
 */
bool kw_handler_count_arg(struct kw_command_call *call, size_t at, size_t *count);

/* Returns true, and writes Redis's error, if a subcommand has more words than it accepts. Its arity allows them. */
bool kw_handler_too_many_args(struct kw_command_call *call, size_t max_argc);

/* Returns true, and writes `error`, if the command is for cluster clients and this client is not one. */
bool kw_handler_rejects_cluster_command(const struct kw_session *session, const struct kw_command *cmd,
                                        struct kw_str *error);

/* Parses the number of a database that the client can select. Otherwise, writes `error` and returns false. */
bool kw_handler_database_arg(const struct kw_session *session, const struct kw_arg *arg, unsigned *database,
                             struct kw_str *error);
