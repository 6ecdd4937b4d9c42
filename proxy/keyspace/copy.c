/*
 * MOVE, and COPY to another database. The two databases may be on different shards, so these commands run as a script
 * in a cross-slot transaction. If cross-slot writes are unavailable, the proxy transfers the value in three steps:
 *
 *   read     DUMP, with the expiration time
 *   write    RESTORE in the other database
 *   delete   MOVE only: delete the source if it is unchanged; otherwise, start over
 *
 * In that case, a moved key briefly exists in both databases.
 */
#include <string.h>

#include "base/alloc.h"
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
#include "proxy/request/async.h"
#include "proxy/request/fan_out.h"
#include "proxy/session/gather.h"
#include "proxy/session/handler.h"
#include "proxy/session/transaction.h"
#include "proxy/txn/cross_slot.h"

enum { TRIES_MAX = 20 };
enum step { READ, WRITE, DELETE };

struct copy {
    struct kw_async_steps steps;
    enum step step;
    struct kw_str from, to; /* stored names */
    struct kw_str frame;    /* the next step */
    char sha1[48];          /* of the value that was read */
    bool replace, moves;
    unsigned tries;
};

static void copy_free(void *context) {
    struct copy *copy = context;
    kw_str_deinit(&copy->from);
    kw_str_deinit(&copy->to);
    kw_str_deinit(&copy->frame);
    kw_free(copy);
}

static void build_read(struct copy *copy) {
    copy->step = READ;
    kw_str_clear(&copy->frame);
    kw_resp_command(&copy->frame, "EVAL %s 1 %.*s", kw_lua_database_copy_read, KW_ARG(copy->from));
}

static void build_write(struct copy *copy, const redisReply *value, long long expires_ms) {
    KW_ASSERT(copy->step == READ);
    copy->step = WRITE;
    kw_str_clear(&copy->frame);
    size_t extra_args = 3U + copy->replace;
    if (copy->moves) {
        kw_resp_command_start(&copy->frame, extra_args, "EVAL %s 1 %.*s move_to", kw_lua_database_copy_step,
                              KW_ARG(copy->to));
    } else {
        kw_resp_command_start(&copy->frame, extra_args, "EVAL %s 2 %.*s keyway:{%.*s}tmp:1 copy_to",
                              kw_lua_database_copy_step, KW_ARG(copy->to), (int)KW_SLOT_TAG_LEN,
                              kw_slot_tag(kw_slot_of_key(copy->to.data, copy->to.len)));
    }
    kw_str_resp_count(&copy->frame, expires_ms > 0 ? (unsigned long long)expires_ms : 0);
    kw_str_resp_bulk(&copy->frame, value->str, value->len);
    kw_str_resp_text(&copy->frame, "ABSTTL");
    if (copy->replace) kw_str_resp_text(&copy->frame, "REPLACE");
}

static void build_delete(struct copy *copy) {
    KW_ASSERT(copy->step == WRITE && copy->moves);
    copy->step = DELETE;
    kw_str_clear(&copy->frame);
    kw_resp_command(&copy->frame, "EVAL %s 1 %.*s move_from %s", kw_lua_database_copy_step, KW_ARG(copy->from),
                    copy->sha1);
}

static struct kw_broadcast_options options_of(const struct copy *copy) {
    const struct kw_str *key = copy->step == WRITE ? &copy->to : &copy->from;
    return (struct kw_broadcast_options){
        .by_slot = true,
        .slot = (uint16_t)kw_slot_of_key(key->data, key->len),
        .plain = true,
        .tolerant = true,
    };
}

static void send_step(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    struct copy *copy = parent->group->context;
    struct kw_broadcast_options options = options_of(copy);
    kw_fan_out_broadcast_more(parent, copy->frame.data, copy->frame.len, &options);
}

static bool reply_result(struct kw_worker *worker, struct kw_request *parent, int done) {
    kw_request_reply_text(worker, parent, done ? ":1\r\n" : ":0\r\n", 4);
    return true;
}

/* Handles the reply to READ: the value, its expiration time and its SHA-1, or null if the key does not exist. */
static bool on_read(struct kw_worker *worker, struct kw_request *parent, const redisReply *reply) {
    struct copy *copy = parent->group->context;
    const redisReply *value = kw_redis_reply_at_of(reply, 0, REDIS_REPLY_STRING);
    const redisReply *expires = kw_redis_reply_at_of(reply, 1, REDIS_REPLY_INTEGER);
    const redisReply *sha1 = kw_redis_reply_at_of(reply, 2, REDIS_REPLY_STRING);
    if (!value || !expires || !sha1) return reply_result(worker, parent, copy->tries > 0);
    snprintf(copy->sha1, sizeof(copy->sha1), "%s", sha1->str);
    build_write(copy, value, expires->integer);
    return kw_async_steps_continue(worker, parent);
}

static bool on_deleted(struct kw_worker *worker, struct kw_request *parent, const redisReply *reply) {
    struct copy *copy = parent->group->context;
    KW_ASSERT(copy->tries < TRIES_MAX);
    if (kw_redis_reply_int(reply, 0) == 1) return reply_result(worker, parent, 1);
    if (++copy->tries == TRIES_MAX) {
        kw_request_reply_error(
            worker, parent,
            "INDOUBT MOVE could not finish because the key keeps changing. The key now exists in both databases.");
        return true;
    }
    copy->replace = true; /* overwrite the stale copy */
    build_read(copy);
    return kw_async_steps_continue(worker, parent);
}

static bool on_step_reply(struct kw_worker *worker, struct kw_request *parent) {
    struct copy *copy = parent->group->context;
    struct kw_request *part = parent->group->parts[0];
    redisReply *reply = kw_gather_parse_reply(&part->reply);
    bool complete = true;
    if (!reply) {
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node");
    } else if (kw_redis_reply_is_error(reply, "BUSYKEY")) {
        complete = reply_result(worker, parent, 0);
    } else if (strstr(kw_redis_reply_error(reply, ""), "payload version")) {
        kw_request_reply_error(worker, parent,
                               "ERR Cannot copy a value between shards whose DUMP formats differ. The command changed "
                               "nothing. Upgrade all shards to the same server version.");
    } else if (reply->type == REDIS_REPLY_ERROR) {
        kw_outq_splice(&parent->reply, &part->reply);
        parent->reply_type = '-';
    } else if (copy->step == READ) {
        complete = on_read(worker, parent, reply);
    } else if (copy->step == DELETE) {
        complete = on_deleted(worker, parent, reply);
    } else if (copy->moves) {
        build_delete(copy);
        complete = kw_async_steps_continue(worker, parent);
    } else {
        complete = reply_result(worker, parent, 1);
    }
    if (reply) freeReplyObject(reply);
    return complete;
}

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

static void start(struct kw_session *session, const struct kw_command *cmd, struct copy *copy,
                  struct kw_durability durability) {
    copy->steps.next = send_step;
    build_read(copy);
    struct kw_broadcast_options options = options_of(copy);
    options.merge = on_step_reply;
    options.context = copy;
    options.free_context = copy_free;
    options.durability = durability;
    kw_fan_out_broadcast(&session->pipeline, cmd, copy->frame.data, copy->frame.len, &options);
    session->pipeline.wait_idle = session->pipeline.queue_head != NULL; /* later commands must see the copy */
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

/* Sets the options and the stored names. Returns false, with nothing to free, if it has written `error`. */
static bool parse_command(const struct kw_session *session, const struct kw_arg *argv, size_t argc, struct copy *copy,
                          struct kw_str *error) {
    unsigned source = session->pipeline.database, destination = source;
    copy->moves = kw_arg_is(&argv[0], "move");
    if (copy->moves && !kw_handler_database_arg(session, &argv[2], &destination, error)) return false;
    for (size_t i = 3; i < argc; i++) {
        if (kw_arg_is(&argv[i], "replace")) {
            copy->replace = true;
        } else if (!kw_arg_is(&argv[i], "db") || i + 1 == argc) {
            kw_str_resp_error(error, "ERR syntax error");
            return false;
        } else if (!kw_handler_database_arg(session, &argv[++i], &destination, error)) {
            return false;
        }
    }
    if (destination == source) {
        kw_str_resp_error(error, "ERR source and destination objects are the same");
        return false;
    }
    const struct kw_arg *new_name = &argv[copy->moves ? 1 : 2];
    if (is_invalid_name(session, source, &argv[1], error) || is_invalid_name(session, destination, new_name, error))
        return false;
    kw_namespace_append_stored(kw_namespace_get(kw_namespace_number(source)), &argv[1], &copy->from);
    kw_namespace_append_stored(kw_namespace_get(kw_namespace_number(destination)), new_name, &copy->to);
    return true;
}

bool kw_keyspace_copy_as_script(const struct kw_session *session, const struct kw_arg *argv, size_t argc,
                                struct kw_str *call, unsigned slots[2], struct kw_str *error) {
    struct copy copy = {0};
    if (!parse_command(session, argv, argc, &copy, error)) return false;
    slots[0] = kw_slot_of_key(copy.from.data, copy.from.len);
    slots[1] = kw_slot_of_key(copy.to.data, copy.to.len);
    kw_resp_command_start(call, argc, "EVAL %s 2 %.*s %.*s", kw_lua_database_copy, KW_ARG(copy.from), KW_ARG(copy.to));
    kw_resp_command_append_args(call, argv, argc);
    kw_str_deinit(&copy.from);
    kw_str_deinit(&copy.to);
    return true;
}

/* Starts the command, or writes `error`. The client must have no other request in flight. */
static void run_copy(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                     struct kw_durability durability, struct kw_str *error) {
    if (session->worker->server->may_lock) {
        struct kw_str call = {0};
        unsigned slots[2];
        if (kw_keyspace_copy_as_script(session, argv, argc, &call, slots, error))
            kw_cross_slot_run_copy(session, cmd, argv, argc, &call, durability);
        kw_str_deinit(&call);
        return;
    }
    struct copy *copy = kw_calloc(1, sizeof(*copy));
    if (parse_command(session, argv, argc, copy, error)) {
        start(session, cmd, copy, durability);
    } else {
        copy_free(copy);
    }
}

void kw_keyspace_copy_cmd_move(struct kw_command_call *call) {
    run_copy(call->session, call->cmd, call->argv, call->argc, call->durability, call->out);
}

bool kw_keyspace_copy_run(const struct kw_call *call) {
    struct kw_session *session = call->session;
    if (kw_handler_awaits_earlier(session)) return false;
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
        kw_family_mapping_require_replicas(session->worker, call, &call->argv[moves ? 1 : 2]); /* the destination */
    /* These two keys belong to different databases. FENCED does not support that, which map_copy() reports. */
    if (kw_name_rule(call->cmd) == KW_NAMES_COPY && !kw_transaction_is_fenced(session) &&
        kw_keyspace_copy_leaves_database(session, call->cmd, call->argv, call->argc))
        return session->transaction ? kw_dispatch_run_named(call) : kw_keyspace_copy_run(call);
    return kw_dispatch_run_renamed(call);
}
