/* Helpers for command handlers: ordered replies, broadcasts, and argument checks with Redis's error messages. */
#include "proxy/session/handler.h"

#include <ctype.h>
#include <string.h>

#include "base/resp/command.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/gate.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/send/send.h"

/*
 * Adds a status reply to the one that is last in the queue, if any. Otherwise, each QUEUED behind a transaction would
 * count as a request in flight.
 */
static bool extend_last_status(struct kw_pipeline *pipeline, const struct kw_str *reply) {
    struct kw_request *last = pipeline->queue_tail;
    if (!last || last->plan.cmd || last->state != KW_REQ_DONE || last->reply_type != '+' || reply->data[0] != '+' ||
        pipeline->cold || !kw_outq_copy_try(&last->reply, pipeline->worker->pool, reply->data, reply->len, 256))
        return false;
    pipeline->held_bytes += reply->len;
    return true;
}

void kw_handler_send_reply(struct kw_session *session, const struct kw_str *reply) {
    struct kw_worker *worker = session->worker;
    if (!reply->len || KW_UNLIKELY(session->pipeline.reply_off || session->pipeline.reply_skip)) return;
    /* An error goes through the queue, which applies `on-outage`. */
    if (!session->pipeline.queue_head && reply->data[0] != '-' && !(session->cold && session->pipeline.cold->capture)) {
        if (kw_outq_copy_try(&session->pipeline.out, worker->pool, reply->data, reply->len, 4096)) {
            kw_session_mark_dirty(session);
        } else {
            kw_session_close(session);
        }
        return;
    }
    if (extend_last_status(&session->pipeline, reply)) return;
    struct kw_request *req = kw_request_new(worker);
    req->plan.flags |= KW_REQF_LOCAL;
    kw_request_enqueue(&session->pipeline, req);
    kw_request_reply_text(worker, req, reply->data, reply->len);
    kw_reply_queue_complete(worker, req);
}

void kw_handler_send_silent(struct kw_session *session, int slot, const char *name, const struct kw_str *args,
                            size_t count) {
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, count, "%s", name);
    if (count) kw_str_append(&frame, args->data, args->len);
    struct kw_request *req = kw_request_new(session->worker);
    req->plan.cmd = kw_command_lookup(name, strlen(name));
    req->plan.slot = (int16_t)slot;
    req->start_us = kw_worker_now_us(session->worker);
    if (slot < 0) req->plan.flags |= KW_REQF_READONLY;
    req->delivery.is_silent = true;
    kw_request_enqueue(&session->pipeline, req);
    kw_request_send(&session->pipeline, req, frame.data, frame.len);
    kw_str_deinit(&frame);
}

bool kw_handler_awaits_shards(struct kw_session *session) {
    struct kw_pipeline *pipeline = &session->pipeline;
    pipeline->awaited_shards = pipeline->lacks_shards;
    if (!pipeline->lacks_shards) return false;
    pipeline->lacks_shards = false;
    kw_handler_send_silent(session, -1, "PING", NULL, 0);
    (void)kw_order_gate_awaits_earlier(&session->pipeline);
    return true;
}

void kw_handler_broadcast(struct kw_command_call *call, const struct kw_broadcast_options *options, const char *format,
                          ...) {
    struct kw_str frame = {0};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&frame, 0, format, values);
    va_end(values);
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, options);
    kw_str_deinit(&frame);
}

void kw_handler_broadcast_same(struct kw_command_call *call, const struct kw_broadcast_options *options) {
    struct kw_str frame = {0};
    kw_resp_command_argv(&frame, call->argv, call->argc);
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, options);
    kw_str_deinit(&frame);
}

bool kw_handler_count_arg(struct kw_command_call *call, size_t at, size_t *count) {
    long long value;
    if (at >= call->argc) return true;
    if (!kw_arg_int(&call->argv[at], &value) || value < -1) {
        kw_str_resp_error(call->out, "ERR count should be greater than or equal to -1");
        return false;
    }
    *count = value < 0 ? SIZE_MAX : (size_t)value;
    return true;
}

bool kw_handler_too_many_args(struct kw_command_call *call, size_t max_argc) {
    if (call->argc <= max_argc) return false;
    const struct kw_arg *given = &call->argv[1];
    char container[16] = "";
    for (size_t i = 0; i < call->argv[0].len && i < sizeof(container) - 1; i++)
        container[i] = (char)toupper((unsigned char)call->argv[0].data[i]);
    kw_str_resp_error(call->out, "ERR unknown subcommand or wrong number of arguments for '%.*s'. Try %s HELP.",
                      (int)given->len, given->data, container);
    return true;
}

/* Returns true if the nodes' server version also accepts this command outside cluster mode. */
static bool works_standalone(const struct kw_session *session, const struct kw_command *cmd) {
    enum kw_generation servers = kw_topology_generation(session->worker->topology);
    return (cmd->traits & KW_TRAIT_PLAIN_SINCE_8 && servers >= KW_VALKEY_8_0) ||
           (cmd->traits & KW_TRAIT_PLAIN_SINCE_9 && servers >= KW_VALKEY_9_0);
}

bool kw_handler_rejects_cluster_command(const struct kw_session *session, const struct kw_command *cmd,
                                        struct kw_str *error) {
    if (!(cmd->traits & KW_TRAIT_CLUSTER) || session->by_cluster_port || works_standalone(session, cmd)) return false;
    kw_str_resp_error(error, "ERR This instance has cluster support disabled");
    return true;
}

bool kw_handler_database_arg(const struct kw_session *session, const struct kw_arg *arg, unsigned *database,
                             struct kw_str *error) {
    /* Cluster clients have one database, as in every cluster. */
    unsigned databases = session->by_cluster_port ? 1 : kw_server_limits(session->worker->server)->databases;
    long long number;
    if (!kw_arg_int(arg, &number)) {
        kw_str_resp_error(error, "ERR value is not an integer or out of range");
    } else if (number < 0 || number >= databases) {
        kw_str_resp_error(error, "ERR DB index is out of range");
    } else {
        *database = (unsigned)number;
        return true;
    }
    return false;
}
