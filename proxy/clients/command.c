/* The CLIENT subcommands that concern only this connection. The others are in client_*.c, pause.c and tracking.c. */
#include "proxy/clients/handlers.h"
#include "proxy/session/session.h"

void kw_cmd_client_id(struct kw_command_call *call) {
    kw_str_resp_int(call->out, (long long)call->session->pipeline.id);
}

void kw_cmd_client_getname(struct kw_command_call *call) {
    const struct kw_session_rare *who = call->session->rare;
    if (who && who->name) {
        kw_str_resp_text(call->out, who->name);
    } else {
        kw_str_resp_null(call->out, call->resp);
    }
}

void kw_cmd_client_no_evict(struct kw_command_call *call) {
    bool on = kw_arg_is(&call->argv[2], "on");
    if (!on && !kw_arg_is(&call->argv[2], "off")) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    call->session->no_evict = on;
    kw_str_resp_simple(call->out, "OK");
}

/* Backend connections switch to this mode as needed: see kw_link_set_no_touch(). */
void kw_cmd_client_no_touch(struct kw_command_call *call) {
    bool on = kw_arg_is(&call->argv[2], "on");
    if (!on && !kw_arg_is(&call->argv[2], "off")) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    call->session->pipeline.no_touch = on;
    kw_str_resp_simple(call->out, "OK");
}

/* Like Valkey, ignores unknown capabilities. */
void kw_cmd_client_capa(struct kw_command_call *call) {
    for (size_t i = 2; i < call->argc; i++) call->session->capa_redirect |= kw_arg_is(&call->argv[i], "redirect");
    kw_str_resp_simple(call->out, "OK");
}

void kw_cmd_client_reply(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    if (kw_arg_is(&call->argv[2], "on")) {
        session->pipeline.reply_off = session->pipeline.reply_skip = false;
        kw_str_resp_simple(call->out, "OK");
    } else if (kw_arg_is(&call->argv[2], "off")) {
        session->pipeline.reply_off = true;
    } else if (kw_arg_is(&call->argv[2], "skip")) {
        session->reply_skip_next = !session->pipeline.reply_off;
    } else {
        kw_str_resp_error(call->out, "ERR syntax error");
    }
}
