/*
 * A RESP3 client opts in with CLIENT MAINT_NOTIFICATIONS. During a drain it gets the push `MOVING sequence seconds
 * endpoint`, opens a new connection, and switches to it without failing any command.
 *
 * Client libraries rebuild the new connection from their configuration, and silently lose any other state. So a
 * connection with such state gets no push, and one that got the push cannot acquire any.
 */
#include "proxy/drain/notification.h"

#include <arpa/inet.h>

#include "proxy/core/worker.h"
#include "proxy/drain/clients.h"
#include "proxy/session/handler.h"
#include "proxy/session/session.h"

static const struct {
    const char *name;
    enum kw_moving_endpoint endpoint;
} endpoint_types[] = {
    {"internal-ip", KW_MOVING_TO_ANY},    {"external-ip", KW_MOVING_TO_ANY}, {"internal-fqdn", KW_MOVING_TO_NAME},
    {"external-fqdn", KW_MOVING_TO_NAME}, {"none", KW_MOVING_TO_SAME},
};

/* Parses the arguments after the subcommand. Returns false if they are invalid. */
static bool parse_request(const struct kw_arg *argv, size_t argc, enum kw_moving_endpoint *endpoint) {
    bool on = kw_arg_is(&argv[0], "on");
    *endpoint = on ? KW_MOVING_TO_ANY : KW_MOVING_OFF;
    if (argc == 1) return on || kw_arg_is(&argv[0], "off");
    if (!on || argc != 3 || !kw_arg_is(&argv[1], "moving-endpoint-type")) return false;
    for (size_t i = 0; i < KW_ARRAY_LEN(endpoint_types); i++) {
        *endpoint = endpoint_types[i].endpoint;
        if (kw_arg_is(&argv[2], endpoint_types[i].name)) return true;
    }
    return false;
}

/* CLIENT MAINT_NOTIFICATIONS (ON [moving-endpoint-type type] | OFF) */
void kw_drain_notification_cmd(struct kw_command_call *call) {
    enum kw_moving_endpoint endpoint;
    if (!parse_request(call->argv + 2, call->argc - 2, &endpoint)) {
        kw_str_resp_error(call->out, "ERR syntax error");
    } else if (endpoint != KW_MOVING_OFF && call->resp < 3) {
        kw_str_resp_error(call->out, "ERR Maintenance notifications require RESP3. Send HELLO 3 first.");
    } else {
        call->session->moving_endpoint = endpoint;
        kw_str_resp_simple(call->out, "OK");
    }
}

/*
 * A database other than 0 counts, because the proxy cannot tell a configured one from one that the application selected
 * and the library restored after a reconnect. A blocked client would wait for its reply before it moves.
 */
static bool has_state(const struct kw_session *session) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    const struct kw_session_cold *cold = session->cold;
    return pipeline->database || session->transaction || session->has_watched || session->subscribed ||
           session->monitor || pipeline->tracking || pipeline->reply_off || pipeline->no_touch ||
           pipeline->opts_out_of_order || pipeline->order.has_exclusive || pipeline->blocked ||
           (cold && (cold->leases || cold->lock));
}

/* Appends the endpoint for this client. Returns false if the redirect does not suit it. */
static bool append_endpoint(const struct kw_session *session, const struct kw_seed *redirect, struct kw_str *out) {
    /* Only this type may get a null. node-redis terminates the application if any other does. */
    if (session->moving_endpoint == KW_MOVING_TO_SAME) {
        kw_str_resp_null(out, 3);
        return true;
    }
    struct in_addr ip;
    if (!redirect->host[0]) return false;
    /* The client asked for a name because it verifies the certificate against it. */
    if (session->moving_endpoint == KW_MOVING_TO_NAME && inet_pton(AF_INET, redirect->host, &ip) == 1) return false;
    /* One port cannot serve both protocols. It is the plaintext port if the proxy has one. */
    if (redirect->port && session->stream.tls && session->worker->server->info.port) return false;
    union kw_address local = kw_session_local_address(session);
    struct kw_str endpoint = {0};
    kw_str_printf(&endpoint, "%s:%u", redirect->host, redirect->port ? redirect->port : ntohs(local.in.sin_port));
    kw_str_resp_bulk(out, endpoint.data, endpoint.len);
    kw_str_deinit(&endpoint);
    return true;
}

bool kw_drain_notification_send(struct kw_session *session, const struct kw_drain_plan *plan) {
    if (session->moving_endpoint == KW_MOVING_OFF || !session->pipeline.resp3 || !plan->grace_s) return false;
    /* Cluster clients follow the slot map instead, and a Unix socket has no equivalent on another host. */
    if (session->by_cluster_port || session->by_unix_socket || has_state(session)) return false;
    struct kw_str push = {0};
    kw_str_resp_push(&push, 3, 4);
    kw_str_resp_text(&push, "MOVING");
    kw_str_resp_int(&push, plan->sequence);
    kw_str_resp_int(&push, plan->grace_s);
    session->moving = append_endpoint(session, &plan->redirect, &push) &&
                      kw_outq_copy_try(kw_session_push_queue(session), session->worker->pool, push.data, push.len, 0);
    kw_str_deinit(&push);
    return session->moving;
}

bool kw_drain_notification_rejects_state(const struct kw_session *session, struct kw_str *error) {
    if (!session->moving) return false;
    kw_str_resp_error(error, "TRYAGAIN This connection is moving to another proxy and would lose the command's effect. "
                             "Send the command again.");
    return true;
}
