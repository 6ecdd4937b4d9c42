/* Connection commands: PING, ECHO, HELLO, SELECT, RESET, QUIT, TIME, CLIENT SETNAME and CLIENT SETINFO. */

#include "base/alloc.h"
#include "base/clock.h"
#include "base/dialect.h"
#include "proxy/acl/auth.h"
#include "proxy/commands/monitor.h"
#include "proxy/core/outage.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/handler.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"
#include "proxy/tracking/tracking.h"

/* A subscriber that reconnected because of an error would lose the subscriptions that the proxy is going to restore. */
static bool must_report_outage(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    return !session->subscribed && kw_outage_fails_requests(worker->server, kw_worker_now_us(worker));
}

void kw_connection_cmd_ping(struct kw_command_call *call) {
    if (call->argc > 2) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'ping' command");
    } else if (must_report_outage(call->session)) {
        kw_str_resp_error(
            call->out,
            "CLUSTERDOWN This proxy cannot reach any shard, so commands fail. Run `keyway-cli status` for details.");
    } else if (call->session->subscribed && call->resp < 3) {
        kw_str_append_text(call->out, "*2\r\n$4\r\npong\r\n");
        kw_str_resp_bulk(call->out, call->argc == 2 ? call->argv[1].data : "", call->argc == 2 ? call->argv[1].len : 0);
    } else if (call->argc == 2) {
        kw_str_resp_bulk(call->out, call->argv[1].data, call->argv[1].len);
    } else {
        kw_str_append(call->out, "+PONG\r\n", 7);
    }
}

void kw_connection_cmd_echo(struct kw_command_call *call) {
    kw_str_resp_bulk(call->out, call->argv[1].data, call->argv[1].len);
}

void kw_connection_cmd_time(struct kw_command_call *call) {
    uint64_t now_us = kw_clock_wall_us();
    kw_str_resp_array(call->out, 2);
    kw_str_resp_count(call->out, now_us / 1000000);
    kw_str_resp_count(call->out, now_us % 1000000);
}

/* Handles SELECT outside a transaction. */
void kw_connection_cmd_select(struct kw_command_call *call) {
    unsigned database;
    if (!kw_handler_database_arg(call->session, &call->argv[1], &database, call->out)) return;
    kw_session_select(call->session, database);
    kw_tracking_follow_database(call->session);
    kw_str_resp_simple(call->out, "OK");
}

static void set_text(char **field, const struct kw_arg *value) {
    kw_free(*field);
    *field = value->len ? kw_strndup(value->data, value->len) : NULL;
}

/* Returns false after writing an error. */
static bool check_name(struct kw_command_call *call, const struct kw_arg *name) {
    if (kw_arg_is_visible(name)) return true;
    kw_str_resp_error(call->out, "ERR Client names cannot contain spaces, newlines or special characters.");
    return false;
}

void kw_connection_cmd_client_setname(struct kw_command_call *call) {
    if (!check_name(call, &call->argv[2])) return;
    set_text(&kw_session_cold(call->session)->name, &call->argv[2]);
    kw_str_resp_simple(call->out, "OK");
}

void kw_connection_cmd_client_setinfo(struct kw_command_call *call) {
    const struct kw_arg *attr = &call->argv[2];
    struct kw_session_cold *cold = kw_session_cold(call->session);
    bool is_name = kw_arg_is(attr, "lib-name");
    if (!is_name && !kw_arg_is(attr, "lib-ver")) {
        kw_str_resp_error(call->out, "ERR Unrecognized option '%.*s'", (int)(attr->len > 64 ? 64 : attr->len),
                          attr->data);
    } else if (!kw_arg_is_visible(&call->argv[3])) {
        kw_str_resp_error(call->out, "ERR %.*s cannot contain spaces, newlines or special characters.", (int)attr->len,
                          attr->data);
    } else {
        set_text(is_name ? &cold->lib_name : &cold->lib_version, &call->argv[3]);
        kw_str_resp_simple(call->out, "OK");
    }
}

/* Writes the HELLO reply with the server name and version of the Redis nodes. */
static void hello_reply(struct kw_command_call *call) {
    static const struct kw_server_profile fallback = {.name = "redis", .version = "7.0.15"};
    const struct kw_topology *topology = call->session->worker->topology;
    const struct kw_server_profile *server = topology ? &topology->profile : &fallback;
    if (!server->name[0]) server = &fallback;
    int resp = kw_session_resp(call->session);
    kw_str_resp_map(call->out, resp, server->availability_zone[0] ? 8 : 7);
    kw_str_resp_named_text(call->out, "server", server->name);
    kw_str_resp_named_text(call->out, "version", server->version);
    kw_str_resp_named_int(call->out, "proto", resp);
    kw_str_resp_named_int(call->out, "id", (long long)call->session->pipeline.id);
    kw_str_resp_named_text(call->out, "mode", call->session->by_cluster_port ? "cluster" : "standalone");
    kw_str_resp_named_text(call->out, "role", "master");
    kw_str_resp_text(call->out, "modules");
    const char *modules = server->modules[resp == 3];
    kw_str_append_text(call->out, modules[0] ? modules : "*0\r\n");
    if (!server->availability_zone[0]) return;
    kw_str_resp_named_text(call->out, "availability_zone", server->availability_zone);
}

/*
 * Runs the option AUTH or SETNAME at argv[*i]. Where the dialect defers SETNAME, only sets `*name`. Returns false after
 * writing an error.
 */
static bool hello_option(struct kw_command_call *call, size_t *i, const struct kw_arg **name) {
    const struct kw_arg *option = &call->argv[*i];
    size_t remaining = call->argc - 1 - *i;
    if (kw_arg_is(option, "auth") && remaining >= 2) {
        if (!kw_auth_login(call->session, call->argv, option + 1, option + 2, call->out)) return false;
        *i += 2;
    } else if (kw_arg_is(option, "setname") && remaining >= 1) {
        if (!check_name(call, option + 1)) return false;
        *name = option + 1;
        if (!kw_dialect_has(KW_DIALECT_HELLO_AUTH_FIRST)) set_text(&kw_session_cold(call->session)->name, *name);
        *i += 1;
    } else {
        kw_str_resp_error(call->out, "ERR Syntax error in HELLO option '%.*s'",
                          (int)(option->len > 64 ? 64 : option->len), option->data);
        return false;
    }
    return true;
}

/* HELLO [protover [AUTH user password] [SETNAME name]] */
void kw_connection_cmd_hello(struct kw_command_call *call) {
    long long version = kw_session_resp(call->session);
    if (call->argc > 1 && !kw_arg_int(&call->argv[1], &version)) {
        kw_str_resp_error(call->out, "ERR Protocol version is not an integer or out of range");
        return;
    }
    if (version != 2 && version != 3) {
        kw_str_resp_error(call->out, "NOPROTO unsupported protocol version");
        return;
    }
    const struct kw_arg *name = NULL;
    for (size_t i = 2; i < call->argc; i++) {
        if (!hello_option(call, &i, &name)) return;
    }
    if (!call->session->authenticated) {
        kw_str_resp_error(call->out,
                          "NOAUTH HELLO must be called with the client already authenticated, otherwise the "
                          "HELLO %sAUTH <user> <pass> option can be used to authenticate the client and "
                          "select the RESP protocol version at the same time",
                          kw_dialect_has(KW_DIALECT_HELLO_AUTH_FIRST) ? "<proto> " : "");
        return;
    }
    if (name) set_text(&kw_session_cold(call->session)->name, name);
    call->session->pipeline.resp3 = version == 3;
    hello_reply(call);
}

void kw_connection_cmd_reset(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    kw_transaction_discard(session);
    kw_watch_release(&session->pipeline);
    kw_tracking_stop(session);
    kw_monitor_stop(session);
    session->pipeline.reply_off = session->reply_skip_next = false;
    if (session->cold) set_text(&session->cold->name, &(struct kw_arg){0});
    session->pipeline.resp3 = session->pipeline.no_touch = false;
    session->pipeline.opts_out_of_order = false;
    if (kw_dialect_has(KW_DIALECT_RESET_NO_EVICT)) session->no_evict = false;
    kw_session_select(session, 0);
    kw_session_user_login_default(session);
    kw_str_resp_simple(call->out, "RESET");
    kw_pubsub_reset(session, call->out);
}

void kw_connection_cmd_quit(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    struct kw_request *req = kw_request_new(session->worker);
    req->plan.flags |= KW_REQF_LOCAL | KW_REQF_EXCLUSIVE; /* later commands are ignored */
    req->delivery.closes_client = true;
    kw_request_enqueue(&session->pipeline, req);
    kw_request_reply_text(session->worker, req, "+OK\r\n", 5);
    kw_reply_queue_complete(session->worker, req);
}
