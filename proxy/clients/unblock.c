/*
 * CLIENT UNBLOCK. Searches each worker for the blocked client. A command that is blocked on a node must be unblocked
 * there, so that its reply has the right format: the proxy sends CLIENT UNBLOCK with the dedicated connection's client
 * ID and relays the node's reply. A command that waits in the proxy, for its node or for a lock, is completed locally.
 * If a new connection has no client ID yet, the search retries on that worker.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/command.h"
#include "proxy/clients/handlers.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/locks/lock.h"
#include "proxy/request/complete.h"
#include "proxy/request/send.h"
#include "proxy/request/visit.h"
#include "proxy/txn/blocking_wait.h"
#include "proxy/upstream/link.h"

enum { RETRY_MS = 2 };

struct search {
    uv_timer_t retry_timer;
    struct kw_worker *origin;
    struct kw_request *req; /* borrowed; asynchronous until the search returns to `origin` */
    unsigned next_worker;
    uint64_t id;
    bool error; /* ERROR was given, not TIMEOUT */
    bool done;  /* the proxy has unblocked the client */
    char *host; /* owned; the node on which the client is blocked */
    unsigned port;
    uint64_t node_client_id; /* 0 if it is not blocked on a node */
};

static void search_free(struct search *search) {
    kw_free(search->host);
    kw_free(search);
}

/* Returns the client's blocking command if it is at the head of the queue, otherwise NULL. */
static struct kw_request *blocked_request(struct kw_worker *worker, uint64_t id) {
    const uint32_t blocking = KW_REQF_EXCLUSIVE | KW_REQF_UNBOUNDED;
    struct kw_session *session = kw_session_find(worker, id);
    struct kw_request *req = session ? session->pipeline.queue_head : NULL;
    return req && (req->flags & blocking) == blocking ? req : NULL;
}

/* Completes a command that is waiting for its node to become available. */
static void unblock_parked(struct kw_worker *worker, struct kw_request *req, bool error) {
    struct kw_str reply = {0};
    if (error) {
        kw_str_resp_error(&reply, "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    } else {
        kw_str_resp_null_array(&reply, kw_request_resp(req));
    }
    kw_request_reply_text(worker, req, reply.data, reply.len);
    kw_str_deinit(&reply);
    kw_request_complete_active(worker, req);
}

/* Unblocks the request or records its node. Returns false if the client ID is unknown or the send is incomplete. */
static bool try_unblock(struct search *search, struct kw_request *req) {
    struct kw_link *link = req->link;
    if (kw_lock_unblock(kw_session_of(req->pipeline), search->error)) {
        search->done = true;
        return true;
    }
    if (req->state == KW_REQ_PARKED) {
        unblock_parked(req->pipeline->worker, req, search->error);
        search->done = true;
        return true;
    }
    if (req->state != KW_REQ_INFLIGHT || !link || !link->node) return true;
    if (!link->node_client_id || kw_link_sent_offset(link) < req->link_end) return false;
    search->host = kw_strndup(link->node->host, strlen(link->node->host));
    req->unblock_requested |= search->error;
    search->port = link->node->port;
    search->node_client_id = link->node_client_id;
    return true;
}

static kw_thread_fn search_step, search_finish;

static void search_continue(struct search *search) {
    struct kw_server *server = search->origin->server;
    bool found = search->done || search->node_client_id;
    while (!found && search->next_worker < server->worker_count) {
        if (kw_mailbox_call(&server->workers[search->next_worker].mailbox, search_step, search)) return;
        search->next_worker++;
    }
    bool posted = kw_mailbox_call(&search->origin->mailbox, search_finish, search);
    KW_ASSERT(posted); /* a worker does not exit while it has an asynchronous request */
}

static void on_retry_closed(uv_handle_t *handle) {
    search_continue(handle->data);
}

static void on_retry(uv_timer_t *timer) {
    uv_close((uv_handle_t *)timer, on_retry_closed);
}

static void search_step(struct kw_worker *worker, void *ctx) {
    struct search *search = ctx;
    struct kw_request *req = blocked_request(worker, search->id);
    if (req && !worker->stopping && !try_unblock(search, req)) {
        uv_timer_init(&worker->loop, &search->retry_timer);
        search->retry_timer.data = search;
        uv_timer_start(&search->retry_timer, on_retry, RETRY_MS, 0);
        return;
    }
    if (!req) search->done = kw_txn_unblock(worker, search->id, search->error);
    search->next_worker++;
    search_continue(search);
}

/* Converts the request into a regular CLIENT UNBLOCK for the node. */
static void forward_to_node(struct kw_worker *worker, struct search *search) {
    struct kw_request *req = search->req;
    struct kw_str text = {0};
    kw_resp_command(&text, "CLIENT UNBLOCK %llu %s", (unsigned long long)search->node_client_id,
                    search->error ? "ERROR" : "TIMEOUT");
    kw_request_end_async(worker, req);
    req->flags &= ~(uint32_t)KW_REQF_LOCAL;
    req->flags |= KW_REQF_ADMIN;
    kw_frame_clear(worker, &req->frame); /* the copy for SLOWLOG */
    req->has_call = false;
    req->target = kw_node_get(worker, search->host, search->port);
    kw_dispatch_new(req->pipeline, req, text.data, text.len);
    kw_str_deinit(&text);
}

static void search_finish(struct kw_worker *worker, void *ctx) {
    struct search *search = ctx;
    if (search->node_client_id && search->req->pipeline) {
        forward_to_node(worker, search);
    } else {
        struct kw_str reply = {0};
        kw_str_resp_int(&reply, search->done);
        kw_request_finish_async(worker, search->req, &reply);
        kw_str_deinit(&reply);
    }
    search_free(search);
}

void kw_cmd_client_unblock(struct kw_command_call *call) {
    long long id;
    bool error = false;
    if (call->argc > 4) {
        kw_command_too_many_args(call);
        return;
    }
    if (call->argc == 4) {
        error = kw_arg_is(&call->argv[3], "error");
        if (!error && !kw_arg_is(&call->argv[3], "timeout")) {
            kw_str_resp_error(call->out, "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
            return;
        }
    }
    if (!kw_arg_int(&call->argv[2], &id)) {
        kw_str_resp_error(call->out, "ERR value is not an integer or out of range");
        return;
    }
    struct search *search = kw_calloc(1, sizeof(*search));
    search->origin = call->session->worker;
    search->req = kw_request_new_async(&call->session->pipeline, call->cmd);
    search->id = (uint64_t)id;
    search->error = error;
    search_continue(search);
}
