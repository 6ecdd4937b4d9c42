/*
 * MOVE, and COPY to another database. The two databases may be on different shards, so these commands run as a script
 * in a cross-slot transaction.
 */

#include "base/resp/command.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "lua/scripts/embedded.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/dispatch/reserved_keys.h"
#include "proxy/families/mapping.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/order/gate.h"
#include "proxy/session/handler.h"
#include "proxy/session/transaction.h"
#include "proxy/txn/cross_slot.h"

/* Returns true and writes `error` if the name is not allowed in that database. */
static bool is_invalid_name(const struct kw_session *session, unsigned database, const struct kw_arg *name,
                            struct kw_str *error) {
    const struct kw_namespace *ns = kw_namespace_get(kw_namespace_number(database));
    if (database == 0 && kw_reserved_keys_reject_name(session, name, error)) return true;
    if (!ns || !ns->families) return false;
    if (kw_families_classify(ns->families, name->data, name->len) <= KW_FAMILY_TAGGED) return false;
    kw_families_append_error(ns->families, name, error);
    return true;
}

/* Returns the last DB option of COPY source destination [DB number] [REPLACE], or NULL. */
static const struct kw_arg *database_option(const struct kw_arg *argv, size_t argc) {
    const struct kw_arg *number = NULL;
    for (size_t i = 3; i + 1 < argc; i++) {
        if (kw_arg_is(&argv[i], "db")) number = &argv[++i];
    }
    return number;
}

bool kw_keyspace_copy_leaves_database(const struct kw_session *session, const struct kw_command *cmd,
                                      const struct kw_arg *argv, size_t argc) {
    if (!(cmd->traits & KW_TRAIT_DATABASE)) return false;
    if (cmd->serving->handler == KW_HANDLER_move) return true;
    const struct kw_arg *number = database_option(argv, argc);
    long long database;
    return number && !(kw_arg_int(number, &database) && database == session->pipeline.database);
}

/* Appends the two stored names. Returns false, with nothing to free, if it has written `error`. */
static bool parse_command(const struct kw_session *session, const struct kw_arg *argv, size_t argc, struct kw_str *from,
                          struct kw_str *to, struct kw_str *error) {
    unsigned source = session->pipeline.database, destination = source;
    bool moves = kw_arg_is(&argv[0], "move");
    if (moves && !kw_handler_database_arg(session, &argv[2], &destination, error)) return false;
    for (size_t i = 3; i < argc; i++) {
        if (kw_arg_is(&argv[i], "replace")) continue;
        if (!kw_arg_is(&argv[i], "db") || i + 1 == argc) {
            kw_str_resp_error(error, "ERR syntax error");
            return false;
        }
        if (!kw_handler_database_arg(session, &argv[++i], &destination, error)) return false;
    }
    if (destination == source) {
        kw_str_resp_error(error, "ERR source and destination objects are the same");
        return false;
    }
    const struct kw_arg *new_name = &argv[moves ? 1 : 2];
    if (is_invalid_name(session, source, &argv[1], error) || is_invalid_name(session, destination, new_name, error))
        return false;
    kw_namespace_append_stored(kw_namespace_get(kw_namespace_number(source)), &argv[1], from);
    kw_namespace_append_stored(kw_namespace_get(kw_namespace_number(destination)), new_name, to);
    return true;
}

bool kw_keyspace_copy_as_script(const struct kw_session *session, const struct kw_arg *argv, size_t argc,
                                struct kw_str *call, unsigned slots[2], struct kw_str *error) {
    struct kw_str from = {0}, to = {0};
    if (!parse_command(session, argv, argc, &from, &to, error)) return false;
    slots[0] = kw_slot_of_key(from.data, from.len);
    slots[1] = kw_slot_of_key(to.data, to.len);
    kw_resp_command_start(call, argc, "EVAL %s 2 %.*s %.*s", kw_lua_database_copy, KW_ARG(from), KW_ARG(to));
    kw_resp_command_append_args(call, argv, argc);
    kw_str_deinit(&from);
    kw_str_deinit(&to);
    return true;
}

/* Starts the command, or writes `error`. The client must have no other request in flight. */
static void run_copy(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                     struct kw_durability durability, struct kw_str *error) {
    struct kw_str call = {0};
    unsigned slots[2];
    if (!kw_keyspace_copy_as_script(session, argv, argc, &call, slots, error)) return;

    const struct kw_server *server = session->worker->server;
    if (server->may_lock_known && !server->may_lock) {
        kw_str_resp_error(error,
                          "ERR MOVE and COPY to another database need the metadata service, so nothing was changed. "
                          "Attach the cluster and set 'meta-nodes', or use DUMP and RESTORE.");
    } else {
        kw_cross_slot_run_copy(session, cmd, argv, argc, &call, durability);
    }
    kw_str_deinit(&call);
}

void kw_keyspace_copy_cmd_move(struct kw_command_call *call) {
    run_copy(call->session, call->cmd, call->argv, call->argc, call->durability, call->out);
}

bool kw_keyspace_copy_run(const struct kw_call *call) {
    struct kw_session *session = call->session;
    if (kw_order_gate_awaits_earlier(&session->pipeline)) return false;
    struct kw_str error = {0};
    run_copy(session, call->cmd, call->argv, call->argc, call->durability, &error);
    kw_handler_send_reply(session, &error);
    kw_str_deinit(&error);
    return true;
}

bool kw_keyspace_copy_run_renamed(struct kw_call *call) {
    struct kw_session *session = call->session;
    bool moves = call->cmd->serving->handler == KW_HANDLER_move;
    const struct kw_arg *database = moves ? &call->argv[2] : database_option(call->argv, call->argc);
    if ((moves || database) && kw_arg_is(database, "0"))
        kw_family_mapping_require_replicas(call, &call->argv[moves ? 1 : 2]); /* the destination */
    /* These two keys belong to different databases. FENCED does not support that, which map_copy() reports. */
    if (kw_name_rule(call->cmd) == KW_NAMES_COPY && !kw_transaction_is_fenced(session) &&
        kw_keyspace_copy_leaves_database(session, call->cmd, call->argv, call->argc))
        return session->transaction ? kw_dispatch_run_named(call) : kw_keyspace_copy_run(call);
    return kw_dispatch_run_renamed(call);
}
