/*
 * CLIENT UNBLOCK. The client's proxy (meta/peer_task.c) searches each worker for it. A command that is blocked on a
 * node must be unblocked there, so that its reply has the right format: the worker sends CLIENT UNBLOCK with the
 * dedicated connection's client ID. A command that waits in the proxy, for its node or for a lock, is completed
 * locally. If a new connection has no client ID yet, the search retries on that worker.
 */
#include "proxy/clients/cmd.h"

#include "base/alloc.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/locks/relay.h"
#include "proxy/meta/peer_task.h"
#include "proxy/order/loss.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/txn/blocking/wait.h"
#include "proxy/upstream/internal_request.h"
#include "proxy/upstream/link_internal.h"

enum { RETRY_MS = 2 };

struct search {
    uv_timer_t retry_timer;
    struct kw_internal_call node_call;
    struct kw_peer_task *task; /* borrowed */
    unsigned next_worker;
    uint64_t id;
    bool error;   /* ERROR was given, not TIMEOUT */
    bool done;    /* the client has been unblocked */
    bool on_node; /* `node_call` has been sent, and its reply continues the search */
};

/* Returns the client's blocking command if it is at the head of the queue, otherwise NULL. */
static struct kw_request *blocked_request(struct kw_worker *worker, uint64_t id) {
    const uint32_t blocking = KW_REQF_EXCLUSIVE | KW_REQF_UNBOUNDED;
    struct kw_session *session = kw_session_find(worker, id);
    struct kw_request *req = session ? session->pipeline.queue_head : NULL;
    return req && (req->plan.flags & blocking) == blocking ? req : NULL;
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
    kw_reply_queue_complete_active(worker, req);
}

static void search_continue(struct search *search);

static void on_node_reply(struct kw_internal_call *call, char *text, size_t len) {
    struct search *search = KW_CONTAINER_OF(call, struct search, node_call);
    if (!kw_starts_with(text, len, ":")) kw_peer_task_doubt(search->task, "the client's node did not confirm it");
    search->done = kw_starts_with(text, len, ":1");
    kw_free(text);
    search_continue(search);
}

/* Unblocks the request or asks its node to. Returns false if the client ID is unknown or the send is incomplete. */
static bool try_unblock(struct search *search, struct kw_request *req) {
    struct kw_link *link = req->attempt.link;
    if (kw_lock_relay_unblock(kw_session_of(req->pipeline), search->error)) {
        search->done = true;
        return true;
    }
    if (kw_order_loss_needs_proof(req)) return true; /* it may have been served already */
    if (req->state == KW_REQ_PARKED) {
        unblock_parked(req->pipeline->worker, req, search->error);
        search->done = true;
        return true;
    }
    if (req->state != KW_REQ_INFLIGHT || !link || !link->node) return true;
    if (!link->node_client_id || kw_link_sent_offset(link) < req->attempt.link_end) return false;
    struct kw_link *admin = kw_link_pool_pick(link->node, KW_LINK_ADMIN, 0);
    req->blocking.unblocked_by_proxy |= search->error;
    search->on_node = admin && kw_internal_request_call(admin, &search->node_call, "CLIENT UNBLOCK %llu %s",
                                                        (unsigned long long)link->node_client_id,
                                                        search->error ? "ERROR" : "TIMEOUT") == 0;
    if (!search->on_node) kw_peer_task_doubt(search->task, "the client's node is unreachable");
    return true;
}

static kw_thread_fn search_step, search_finish;

static void search_continue(struct search *search) {
    struct kw_server *server = search->task->home->server;
    bool found = search->done || search->on_node;
    while (!found && search->next_worker < server->worker_count) {
        if (kw_mailbox_call(&server->workers[search->next_worker].mailbox, search_step, search)) return;
        search->next_worker++;
    }
    bool posted = kw_mailbox_call(&search->task->home->mailbox, search_finish, search);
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
    if (!req) search->done = kw_txn_wait_unblock(worker, search->id, search->error);
    search->next_worker++;
    if (!search->on_node) search_continue(search);
}

static void search_finish(struct kw_worker *home, void *ctx) {
    struct search *search = ctx;
    struct kw_peer_task *task = search->task;
    task->count = search->done;
    kw_free(search);
    kw_peer_task_done(home, task);
}

static bool start_search(struct kw_peer_task *task, struct kw_str *error) {
    const struct kw_arg *argv = task->args.argv;
    bool with_error = task->args.argc > 3 && kw_arg_is(&argv[3], "error");
    long long id;
    if (task->args.argc > 3 && !with_error && !kw_arg_is(&argv[3], "timeout")) {
        kw_str_resp_error(error, "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        return false;
    }
    if (!kw_arg_int(&argv[2], &id)) {
        kw_str_resp_error(error, "ERR value is not an integer or out of range");
        return false;
    }
    struct search *search = kw_malloc(sizeof(*search));
    *search = (struct search){
        .node_call = {.on_reply = on_node_reply}, .task = task, .id = (uint64_t)id, .error = with_error};
    task->is_single = true;
    task->id_count = 1;
    task->ids = kw_malloc(sizeof(*task->ids));
    task->ids[0] = search->id;
    search_continue(search);
    return true;
}

static void reply_count(const struct kw_peer_task *task, int resp KW_UNUSED, struct kw_str *out) {
    kw_str_resp_int(out, task->count > 0);
}

const struct kw_peer_command kw_client_unblock_command = {start_search, reply_count, .changes = true};

void kw_client_unblock_cmd(struct kw_command_call *call) {
    if (!kw_handler_too_many_args(call, 4)) kw_peer_task_run(call, &kw_client_unblock_command);
}
