/*
 * CLIENT subcommands that affect only the calling connection, and the entry point for those that other proxies pass on.
 * The tracking subcommands are in proxy/tracking/.
 */
#include "base/base.h"
#include "base/resp/reader.h"
#include "proxy/clients/handlers.h"
#include "proxy/tracking/tracking.h"

void kw_clients_answer(struct kw_server *server, uint64_t question_id, struct kw_arg question) {
    static const struct {
        const char *name;
        size_t min_argc;
        const struct kw_peer_command *command;
    } commands[] = {
        {"list", 2, &kw_client_list_command},       {"kill", 3, &kw_client_kill_command},
        {"unblock", 3, &kw_client_unblock_command}, {"pause", 3, &kw_client_pause_command},
        {"unpause", 2, &kw_client_unpause_command}, {"invalidate", 4, &kw_tracking_invalidate_command},
    };
    struct kw_resp_reader reader = kw_resp_reader_over(question.data, question.len);
    struct kw_args args = {0};
    for (size_t argc = kw_resp_take_array(&reader); argc > 0 && !reader.failed; argc--) {
        struct kw_arg arg = kw_resp_take_string(&reader);
        kw_args_add(&args, &arg, 1);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(commands) && !reader.failed; i++) {
        if (args.argc >= commands[i].min_argc && kw_arg_is(&args.argv[1], commands[i].name))
            kw_peers_answer(server, question_id, &args, commands[i].command);
    }
    kw_args_deinit(&args);
}

void kw_cmd_client_id(struct kw_command_call *call) {
    kw_str_resp_int(call->out, (long long)call->session->pipeline.id);
}

void kw_cmd_client_getname(struct kw_command_call *call) {
    const struct kw_session_cold *cold = call->session->cold;
    if (cold && cold->name) {
        kw_str_resp_text(call->out, cold->name);
    } else {
        kw_str_resp_null(call->out, call->resp);
    }
}

/* Parses ON or OFF and writes the reply. Returns the new value, which is `current` after an error. */
static bool parse_switch(struct kw_command_call *call, bool current) {
    bool on = kw_arg_is(&call->argv[2], "on");
    if (!on && !kw_arg_is(&call->argv[2], "off")) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return current;
    }
    kw_str_resp_simple(call->out, "OK");
    return on;
}

void kw_cmd_client_no_evict(struct kw_command_call *call) {
    call->session->no_evict = parse_switch(call, call->session->no_evict);
}

/* Backend connections switch to this mode as needed: see kw_link_set_no_touch(). */
void kw_cmd_client_no_touch(struct kw_command_call *call) {
    call->session->pipeline.no_touch = parse_switch(call, call->session->pipeline.no_touch);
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
