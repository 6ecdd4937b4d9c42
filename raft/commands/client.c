/* CLIENT: connection names, flags and the connection list, in the format of Redis 7.0. */
#include <netinet/in.h>
#include <stdio.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/net/address.h"
#include "raft/commands/connection.h"

enum { ADDR_MAX = 80 };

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

bool kw_api_set_client_name(struct kw_api_call *call, const struct kw_arg *name) {
    if (!kw_arg_is_visible(name))
        return KW_API_REJECT(call->out, "ERR Client names cannot contain spaces, newlines or special characters.");
    set_text(&call->session->name, name);
    return true;
}

static void handle_client_setname(struct kw_api_call *call) {
    if (kw_api_set_client_name(call, &call->args[0])) kw_str_resp_simple(call->out, "OK");
}

static void handle_client_setinfo(struct kw_api_call *call) {
    const struct kw_arg *attribute = &call->argv[2];
    bool is_name = kw_arg_is(attribute, "lib-name");
    if (!is_name && !kw_arg_is(attribute, "lib-ver")) {
        kw_str_resp_error(call->out, "ERR Unrecognized option '%.*s'", kw_api_echo_len(attribute), attribute->data);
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
        kw_api_syntax_error(call);
        return;
    }
    if (call->command->variant == NO_EVICT) call->session->no_evict = on; /* NO-TOUCH has no effect here */
    kw_str_resp_simple(call->out, "OK");
}

/* ---- LIST, INFO */

static void describe(const struct kw_api_session *session, struct kw_str *out) {
    struct sockaddr_storage peer = kw_stream_peer(&session->stream), local = kw_stream_local(&session->stream);
    int fd = kw_stream_fd(&session->stream);
    char peer_text[ADDR_MAX], local_text[ADDR_MAX], flags[4];
    uint64_t now = uv_now(session->api->loop);
    kw_address_print((const struct sockaddr *)&peer, peer_text, ADDR_MAX);
    kw_address_print((const struct sockaddr *)&local, local_text, ADDR_MAX);
    snprintf(flags, sizeof(flags), "%s%s",
             session->watch.active ? "P"
             : session->no_evict   ? ""
                                   : "N",
             session->no_evict ? "e" : "");
    kw_str_printf(out, "id=%llu addr=%s laddr=%s fd=%d name=%s age=%llu idle=%llu flags=%s db=0 sub=%d psub=0 ssub=0 ",
                  (unsigned long long)session->id, peer_text, local_text, fd, session->name ? session->name : "",
                  (unsigned long long)(now - session->since_ms) / 1000,
                  (unsigned long long)(now - session->last_ms) / 1000, flags, session->watch.active);
    kw_str_printf(out,
                  "multi=-1 qbuf=%zu qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=%u omem=%zu tot-mem=%zu "
                  "events=%s cmd=%s user=default redir=-1 resp=%d lib-name=%s lib-ver=%s\n",
                  session->query_len, session->pending_count, kw_api_unread_bytes(session),
                  sizeof(*session) + session->query_cap + kw_api_unread_bytes(session),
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
        *bad = *bad || !kw_api_u64(&call->argv[i], &wanted);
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
        kw_api_syntax_error(call);
        return;
    }
    bool pubsub = by_type && kw_arg_is(&call->argv[3], "pubsub");
    bool match_none = by_type && (kw_arg_is(&call->argv[3], "master") || kw_arg_is(&call->argv[3], "replica") ||
                                  kw_arg_is(&call->argv[3], "slave"));
    if (by_type && !pubsub && !match_none && !kw_arg_is(&call->argv[3], "normal")) {
        kw_str_resp_error(call->out, "ERR Unknown client type '%.*s'", kw_api_echo_len(&call->argv[3]),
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

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"client", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"client|getname", 2, KW_API_LOCAL, 0, handle_client_getname, 0, NULL, NULL},
    {"client|id", 2, KW_API_LOCAL, 0, handle_client_id, 0, NULL, NULL},
    {"client|info", 2, KW_API_LOCAL, 0, handle_client_info, 0, NULL, NULL},
    {"client|list", -2, KW_API_LOCAL, 0, handle_client_list, 0, NULL, NULL},
    {"client|no-evict", 3, KW_API_LOCAL, 0, handle_client_flag, NO_EVICT, NULL, NULL},
    {"client|no-touch", 3, KW_API_LOCAL, 0, handle_client_flag, NO_TOUCH, NULL, NULL},
    {"client|setinfo", 4, KW_API_LOCAL, 0, handle_client_setinfo, 0, NULL, NULL},
    {"client|setname", 3, KW_API_LOCAL, 0, handle_client_setname, 0, NULL, NULL},
};
/* clang-format on */
const struct kw_api_feature kw_client_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
