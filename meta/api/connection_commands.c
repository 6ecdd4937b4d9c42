/*
 * The connection commands: CLIENT, PING, ECHO, HELLO, AUTH, SELECT, RESET, QUIT and SHUTDOWN, with the same replies as
 * Redis 7.0.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/net/address.h"
#include "base/version.h"
#include "meta/api/api.h"
#include "meta/api/args.h"
#include "meta/api/reply.h"

/* ---- CLIENT */

static void set_text(char **field, const struct kw_arg *value) {
    kw_free(*field);
    *field = value->len ? kw_strndup(value->data, value->len) : NULL;
}

static void handle_client_id(struct kw_api_call *call) {
    kw_str_resp_int(call->out, (long long)call->session->id);
}

static void handle_client_getname(struct kw_api_call *call) {
    if (call->session->name) {
        kw_str_resp_text(call->out, call->session->name);
    } else {
        kw_str_resp_null(call->out, call->resp);
    }
}

/* Sets the name of the calling client. Returns false after writing an error. */
static bool set_client_name(struct kw_api_call *call, const struct kw_arg *name) {
    if (!kw_arg_is_visible(name))
        return KW_API_REJECT(call->out, "ERR Client names cannot contain spaces, newlines or special characters.");
    set_text(&call->session->name, name);
    return true;
}

static void handle_client_setname(struct kw_api_call *call) {
    if (set_client_name(call, &call->args[0])) kw_str_resp_simple(call->out, "OK");
}

static void handle_client_setinfo(struct kw_api_call *call) {
    const struct kw_arg *attribute = &call->argv[2];
    bool is_name = kw_arg_is(attribute, "lib-name");
    if (!is_name && !kw_arg_is(attribute, "lib-ver")) {
        kw_str_resp_error(call->out, "ERR Unrecognized option '%.*s'", kw_api_args_echo_len(attribute),
                          attribute->data);
    } else if (!kw_arg_is_visible(&call->argv[3])) {
        kw_str_resp_error(call->out, "ERR %s cannot contain spaces, newlines or special characters.",
                          is_name ? "lib-name" : "lib-ver");
    } else {
        set_text(is_name ? &call->session->lib_name : &call->session->lib_version, &call->argv[3]);
        kw_str_resp_simple(call->out, "OK");
    }
}

enum client_flag { NO_EVICT, NO_TOUCH };

static void handle_client_flag(struct kw_api_call *call) {
    bool on = kw_arg_is(&call->argv[2], "on");
    if (!on && !kw_arg_is(&call->argv[2], "off")) {
        kw_api_reply_syntax_error(call);
        return;
    }
    if (call->command->variant == NO_EVICT) call->session->no_evict = on; /* NO-TOUCH has no effect here */
    kw_str_resp_simple(call->out, "OK");
}

/* ---- CLIENT LIST, CLIENT INFO */

static void describe(const struct kw_api_session *session, struct kw_str *out) {
    struct sockaddr_storage peer = kw_stream_peer(&session->stream), local = kw_stream_local(&session->stream);
    int fd = kw_stream_fd(&session->stream);
    char peer_text[KW_ADDRESS_TEXT_SIZE], local_text[KW_ADDRESS_TEXT_SIZE];
    uint64_t now = kw_clock_loop_ms(session->api->loop);
    kw_address_print((const struct sockaddr *)&peer, peer_text, KW_ADDRESS_TEXT_SIZE);
    kw_address_print((const struct sockaddr *)&local, local_text, KW_ADDRESS_TEXT_SIZE);
    const char *flags = session->no_evict ? "e" : "N";
    if (session->watch.active) flags = session->no_evict ? "Pe" : "P";
    kw_str_printf(out, "id=%llu addr=%s laddr=%s fd=%d name=%s age=%llu idle=%llu flags=%s db=0 sub=%d psub=0 ssub=0 ",
                  (unsigned long long)session->id, peer_text, local_text, fd, session->name ? session->name : "",
                  (unsigned long long)(now - session->since_ms) / 1000,
                  (unsigned long long)(now - session->last_ms) / 1000, flags, session->watch.active);
    kw_str_printf(out,
                  "multi=-1 qbuf=%zu qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=%u omem=%zu tot-mem=%zu "
                  "events=%s cmd=%s user=default redir=-1 resp=%d lib-name=%s lib-ver=%s\n",
                  session->query_len, session->pending_count, kw_api_session_unread_bytes(session),
                  sizeof(*session) + session->query_cap + kw_api_session_unread_bytes(session),
                  session->stream.writing ? "rw" : "r", session->last ? session->last->name : "NULL", session->resp,
                  session->lib_name ? session->lib_name : "", session->lib_version ? session->lib_version : "");
}

static void handle_client_info(struct kw_api_call *call) {
    struct kw_str line = {0};
    describe(call->session, &line);
    kw_str_resp_verbatim(call->out, call->resp, line.data, line.len);
    kw_str_deinit(&line);
}

static bool matches_id(const struct kw_api_call *call, uint64_t id, bool *bad) {
    if (call->argc == 2) return true;
    bool found = false;
    for (size_t i = 3; i < call->argc; i++) {
        uint64_t wanted = 0;
        *bad = *bad || !kw_api_args_u64(&call->argv[i], &wanted);
        found = found || wanted == id;
    }
    return found;
}

/* CLIENT LIST [TYPE normal|pubsub|master|replica] [ID id ...], oldest first */
static void handle_client_list(struct kw_api_call *call) {
    bool by_type = call->argc == 4 && kw_arg_is(&call->argv[2], "type");
    bool by_id = call->argc > 3 && kw_arg_is(&call->argv[2], "id");
    bool bad = false;
    if (call->argc > 2 && !by_type && !by_id) {
        kw_api_reply_syntax_error(call);
        return;
    }
    bool pubsub = by_type && kw_arg_is(&call->argv[3], "pubsub");
    bool match_none = by_type && (kw_arg_is(&call->argv[3], "master") || kw_arg_is(&call->argv[3], "replica") ||
                                  kw_arg_is(&call->argv[3], "slave"));
    if (by_type && !pubsub && !match_none && !kw_arg_is(&call->argv[3], "normal")) {
        kw_str_resp_error(call->out, "ERR Unknown client type '%.*s'", kw_api_args_echo_len(&call->argv[3]),
                          call->argv[3].data);
        return;
    }
    struct kw_str text = {0};
    const struct kw_api_session *client;
    TAILQ_FOREACH_REVERSE (client, &call->api->sessions, kw_api_sessions, link) {
        bool wanted = by_type ? !match_none && client->watch.active == pubsub : matches_id(call, client->id, &bad);
        if (wanted) describe(client, &text);
    }
    if (bad) {
        kw_str_resp_error(call->out, "ERR Invalid client ID");
    } else {
        kw_str_resp_verbatim(call->out, call->resp, text.data ? text.data : "", text.len);
    }
    kw_str_deinit(&text);
}

/* ---- other commands */

static void handle_ping(struct kw_api_call *call) {
    if (call->argc > 2) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'ping' command");
    } else if (call->argc == 2) {
        kw_str_resp_bulk(call->out, call->argv[1].data, call->argv[1].len);
    } else {
        kw_str_resp_simple(call->out, "PONG");
    }
}

static void handle_echo(struct kw_api_call *call) {
    kw_str_resp_bulk(call->out, call->argv[1].data, call->argv[1].len);
}

static void handle_select(struct kw_api_call *call) {
    long long db;
    if (!kw_arg_int(&call->argv[1], &db)) {
        kw_str_resp_error(call->out, "ERR value is not an integer or out of range");
    } else if (db != 0) {
        kw_str_resp_error(call->out, "ERR DB index is out of range");
    } else {
        kw_str_resp_simple(call->out, "OK");
    }
}

static bool login(struct kw_api_call *call, const struct kw_arg *user, const struct kw_arg *password) {
    if (!kw_api_check_credentials(call->api, user, password)) {
        kw_api_session_auth_failed(call->session);
        return KW_API_REJECT(call->out, "WRONGPASS invalid username-password pair or user is disabled.");
    }
    call->session->authenticated = true;
    return true;
}

static void handle_auth(struct kw_api_call *call) {
    static const struct kw_arg default_user = {"default", 7};
    if (call->argc > 3) {
        kw_api_reply_syntax_error(call);
    } else if (call->argc == 2 && !kw_api_needs_secret(call->api)) {
        kw_str_resp_error(call->out, "ERR AUTH <password> called without any password configured for the default user. "
                                     "Are you sure your configuration is correct?");
    } else if (login(call, call->argc == 3 ? &call->argv[1] : &default_user, &call->argv[call->argc - 1])) {
        kw_str_resp_simple(call->out, "OK");
    }
}

static void hello_reply(struct kw_api_call *call) {
    int resp = call->session->resp;
    kw_str_resp_map(call->out, resp, 8);
    kw_str_resp_named_text(call->out, "server", "redis");
    kw_str_resp_named_text(call->out, "version", "7.0.15");
    kw_str_resp_named_int(call->out, "proto", resp);
    kw_str_resp_named_int(call->out, "id", (long long)call->session->id);
    kw_str_resp_named_text(call->out, "mode", "standalone");
    kw_str_resp_named_text(call->out, "role", "master");
    kw_str_resp_text(call->out, "modules");
    kw_str_resp_array(call->out, 0);
    kw_str_resp_named_int(call->out, "interface", KW_INTERFACE);
}

/* Applies the AUTH or SETNAME option at argv[*i] immediately, as Redis does. Returns false after writing an error. */
static bool hello_option(struct kw_api_call *call, size_t *i) {
    const struct kw_arg *arg = &call->argv[*i];
    size_t more = call->argc - 1 - *i;
    if (kw_arg_is(arg, "auth") && more >= 2) {
        *i += 2;
        return login(call, arg + 1, arg + 2);
    }
    if (kw_arg_is(arg, "setname") && more >= 1) {
        *i += 1;
        return set_client_name(call, arg + 1);
    }
    return KW_API_REJECT(call->out, "ERR Syntax error in HELLO option '%.*s'", kw_api_args_echo_len(arg), arg->data);
}

/* HELLO [protover [AUTH user password] [SETNAME name]] */
static void handle_hello(struct kw_api_call *call) {
    long long version = call->session->resp;
    if (call->argc > 1 && !kw_arg_int(&call->argv[1], &version)) {
        kw_str_resp_error(call->out, "ERR Protocol version is not an integer or out of range");
        return;
    }
    if (version != 2 && version != 3) {
        kw_str_resp_error(call->out, "NOPROTO unsupported protocol version");
        return;
    }
    for (size_t i = 2; i < call->argc; i++) {
        if (!hello_option(call, &i)) return;
    }
    if (!call->session->authenticated) {
        kw_str_resp_error(call->out, "NOAUTH HELLO must be called with the client already authenticated, otherwise the "
                                     "HELLO AUTH <user> <pass> option can be used to authenticate the client and "
                                     "select the RESP protocol version at the same time");
        return;
    }
    call->session->resp = (int)version;
    hello_reply(call);
}

static void handle_reset(struct kw_api_call *call) {
    struct kw_api_session *session = call->session;
    kw_api_watch_stop(session);
    session->authenticated = !kw_api_needs_secret(call->api);
    session->resp = 2;
    session->no_evict = false;
    kw_free(session->name);
    session->name = NULL;
    kw_str_resp_simple(call->out, "RESET");
}

static void handle_quit(struct kw_api_call *call) {
    kw_str_resp_simple(call->out, "OK");
    call->session->close_after_reply = true;
}

static void handle_shutdown(struct kw_api_call *call) {
    for (size_t i = 1; i < call->argc; i++) {
        const struct kw_arg *arg = &call->argv[i];
        if (kw_arg_is(arg, "nosave") || kw_arg_is(arg, "save") || kw_arg_is(arg, "now")) continue;
        kw_api_reply_syntax_error(call);
        return;
    }
    kw_log(KW_LOG_NOTICE, "Received SHUTDOWN from client id=%llu.", (unsigned long long)call->session->id);
    call->session->close_after_reply = true; /* as in Redis, close without a reply */
    call->api->options.on_shutdown(call->api->options.ctx);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"auth", -2, KW_API_LOCAL, KW_API_NO_AUTH | KW_API_BARRIER, handle_auth, 0, NULL, NULL},
    {"client", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"client|getname", 2, KW_API_LOCAL, 0, handle_client_getname, 0, NULL, NULL},
    {"client|id", 2, KW_API_LOCAL, 0, handle_client_id, 0, NULL, NULL},
    {"client|info", 2, KW_API_LOCAL, 0, handle_client_info, 0, NULL, NULL},
    {"client|list", -2, KW_API_LOCAL, 0, handle_client_list, 0, NULL, NULL},
    {"client|no-evict", 3, KW_API_LOCAL, 0, handle_client_flag, NO_EVICT, NULL, NULL},
    {"client|no-touch", 3, KW_API_LOCAL, 0, handle_client_flag, NO_TOUCH, NULL, NULL},
    {"client|setinfo", 4, KW_API_LOCAL, 0, handle_client_setinfo, 0, NULL, NULL},
    {"client|setname", 3, KW_API_LOCAL, 0, handle_client_setname, 0, NULL, NULL},
    {"echo", 2, KW_API_LOCAL, 0, handle_echo, 0, NULL, NULL},
    {"hello", -1, KW_API_LOCAL, KW_API_NO_AUTH | KW_API_BARRIER, handle_hello, 0, NULL, NULL},
    {"keyway|events", 2, KW_API_LOCAL, 0, kw_api_watch_handle_events, 0, "", "Subscribe to lock events. Requires a tagged RESP3 connection."},
    {"keyway|tagged", 3, KW_API_LOCAL, KW_API_BARRIER, kw_api_pending_handle_tagged, 0, "<name>", "Switch to tagged mode: each request starts with a number, and replies carry that number and can arrive out of order."},
    {"keyway|watch", -2, KW_API_LOCAL, KW_API_BARRIER, kw_api_watch, 0, "[(VERSION <version> | LEADER)]", "Subscribe to the slot map. It is pushed now and after every change. With LEADER, return the ID of this node and push only heartbeats."},
    {"ping", -1, KW_API_LOCAL, 0, handle_ping, 0, NULL, NULL},
    {"quit", -1, KW_API_LOCAL, KW_API_NO_AUTH | KW_API_BARRIER, handle_quit, 0, NULL, NULL},
    {"reset", 1, KW_API_LOCAL, KW_API_NO_AUTH | KW_API_BARRIER, handle_reset, 0, NULL, NULL},
    {"select", 2, KW_API_LOCAL, 0, handle_select, 0, NULL, NULL},
    {"shutdown", -1, KW_API_LOCAL, KW_API_BARRIER, handle_shutdown, 0, NULL, NULL},
};
/* clang-format on */
const struct kw_api_feature kw_connection_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
