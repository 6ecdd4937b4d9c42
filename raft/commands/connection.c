/* Commands about the connection itself, in Redis's words: PING, ECHO, HELLO, AUTH, SELECT, RESET, QUIT; SHUTDOWN. */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/log.h"
#include "raft/commands/connection.h"
#include "raft/commands/features.h"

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
    if (!kw_api_int(&call->argv[1], &db)) {
        kw_str_resp_error(call->out, "ERR value is not an integer or out of range");
    } else if (db != 0) {
        kw_str_resp_error(call->out, "ERR DB index is out of range");
    } else {
        kw_str_resp_simple(call->out, "OK");
    }
}

/* Takes the same time wherever the two differ. */
bool kw_api_same_secret(const char *secret, const struct kw_arg *given) {
    size_t len = strlen(secret);
    unsigned char differ = len != given->len;
    for (size_t i = 0; i < given->len; i++) {
        differ |= (unsigned char)(given->data[i] ^ (len ? secret[i % len] : 0));
    }
    return differ == 0;
}

bool kw_api_knows(const struct kw_api *api, const struct kw_arg *user, const struct kw_arg *password) {
    bool ok = user->len == 7 && memcmp(user->data, "default", 7) == 0;
    if (kw_api_needs_secret(api)) {
        const char *also = api->options.settings->secret_also;
        bool other = also && also[0] && kw_api_same_secret(also, password);
        ok = (kw_api_same_secret(api->options.settings->secret, password) || other) && ok;
    }
    return ok;
}

static bool login(struct kw_api_call *call, const struct kw_arg *user, const struct kw_arg *password) {
    if (!kw_api_knows(call->api, user, password)) {
        kw_api_denied(call->session);
        return KW_API_REJECT(call->out, "WRONGPASS invalid username-password pair or user is disabled.");
    }
    call->session->authenticated = true;
    return true;
}

static void handle_auth(struct kw_api_call *call) {
    static const struct kw_arg only_user = {"default", 7};
    if (call->argc > 3) {
        kw_api_syntax(call);
    } else if (call->argc == 2 && !kw_api_needs_secret(call->api)) {
        kw_str_resp_error(call->out, "ERR AUTH <password> called without any password configured for the default user. "
                                     "Are you sure your configuration is correct?");
    } else if (login(call, call->argc == 3 ? &call->argv[1] : &only_user, &call->argv[call->argc - 1])) {
        kw_str_resp_simple(call->out, "OK");
    }
}

static void hello_reply(struct kw_api_call *call) {
    int resp = call->session->resp;
    kw_str_resp_map(call->out, resp, 7);
    kw_api_pair_text(call->out, "server", "redis");
    kw_api_pair_text(call->out, "version", "7.0.15");
    kw_str_resp_named_int(call->out, "proto", resp);
    kw_str_resp_named_int(call->out, "id", (long long)call->session->id);
    kw_api_pair_text(call->out, "mode", "standalone");
    kw_api_pair_text(call->out, "role", "master");
    kw_str_resp_text(call->out, "modules");
    kw_str_resp_array(call->out, 0);
}

/* AUTH, SETNAME at argv[*i], done at once, as Redis does them; false after an error was written. */
static bool hello_option(struct kw_api_call *call, size_t *i) {
    const struct kw_arg *word = &call->argv[*i];
    size_t more = call->argc - 1 - *i;
    if (kw_arg_is(word, "auth") && more >= 2) {
        *i += 2;
        return login(call, word + 1, word + 2);
    }
    if (kw_arg_is(word, "setname") && more >= 1) {
        *i += 1;
        return kw_api_set_client_name(call, word + 1);
    }
    return KW_API_REJECT(call->out, "ERR Syntax error in HELLO option '%.*s'", kw_api_shown(word), word->data);
}

/* HELLO [protover [AUTH user password] [SETNAME name]] */
static void handle_hello(struct kw_api_call *call) {
    long long version = call->session->resp;
    if (call->argc > 1 && !kw_api_int(&call->argv[1], &version)) {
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
    call->session->ending = true;
}

static void handle_shutdown(struct kw_api_call *call) {
    for (size_t i = 1; i < call->argc; i++) {
        const struct kw_arg *word = &call->argv[i];
        if (kw_arg_is(word, "nosave") || kw_arg_is(word, "save") || kw_arg_is(word, "now")) continue;
        kw_api_syntax(call);
        return;
    }
    kw_log(KW_LOG_NOTICE, "Received SHUTDOWN from client id=%llu.", (unsigned long long)call->session->id);
    call->session->ending = true; /* as with Redis, the end of the connection is the answer */
    call->api->options.on_shutdown(call->api->options.ctx);
}

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"auth", -2, KW_API_LOCAL, KW_API_NO_AUTH | KW_API_IDLE, handle_auth, 0, NULL, NULL},
    {"echo", 2, KW_API_LOCAL, 0, handle_echo, 0, NULL, NULL},
    {"hello", -1, KW_API_LOCAL, KW_API_NO_AUTH | KW_API_IDLE, handle_hello, 0, NULL, NULL},
    {"keyway|events", 2, KW_API_LOCAL, 0, kw_api_events, 0, "", "Subscribe to lock events. Requires a tagged RESP3 connection."},
    {"keyway|tagged", 3, KW_API_LOCAL, KW_API_IDLE, kw_api_tagged, 0, "<name>", "Switch to tagged mode: each request starts with a number, and replies carry that number and can arrive out of order."},
    {"keyway|watch", -2, KW_API_LOCAL, KW_API_IDLE, kw_api_watch, 0, "[VERSION <version>]", "Subscribe to the slot map. It is pushed now and after every change."},
    {"ping", -1, KW_API_LOCAL, 0, handle_ping, 0, NULL, NULL},
    {"quit", -1, KW_API_LOCAL, KW_API_NO_AUTH | KW_API_IDLE, handle_quit, 0, NULL, NULL},
    {"reset", 1, KW_API_LOCAL, KW_API_NO_AUTH | KW_API_IDLE, handle_reset, 0, NULL, NULL},
    {"select", 2, KW_API_LOCAL, 0, handle_select, 0, NULL, NULL},
    {"shutdown", -1, KW_API_LOCAL, KW_API_IDLE, handle_shutdown, 0, NULL, NULL},
};
/* clang-format on */
const struct kw_api_feature kw_connection_feature = {rows, KW_ARRAY_LEN(rows), 0, {0}};
