/*
 * See functions.h. Happy path:
 *
 *   FUNCTION DUMP at this node and at all other shards; FUNCTION RESTORE here of the longest; the calls go again
 *
 * A function may itself answer the words of the node's error. So a call is repeated only if the node had fewer
 * libraries than another one. Otherwise its client gets the error. When a link is lost meanwhile, the calls try again
 * after WAIT_US, and all begins anew.
 */
#include "proxy/request/functions.h"

#include <string.h>

#include "base/base.h"
#include "base/log.h"
#include "base/resp/command.h"
#include "base/resp/reader.h"
#include "base/str.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/active.h"
#include "proxy/upstream/link.h"

enum {
    WAIT_US = 1000 * 1000,
    BELIEVED_US = 1000 * 1000, /* how long a node counts as complete */
};

static const char missing[] = "-ERR Function not found";

/* The node that the command is about. It may have gone meanwhile: then any other in its place may get the libraries. */
static struct kw_node *subject_of(const struct kw_worker *worker, const struct kw_request *req) {
    return req->moment < worker->routes.node_table_size ? worker->routes.node_table[req->moment] : NULL;
}

static void on_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len);

/* Sends FUNCTION DUMP, or FUNCTION RESTORE if `dump`, a RESP bulk string, is not NULL. */
static void ask(struct kw_node *to, struct kw_node *subject, const struct kw_str *dump) {
    static const struct kw_reply_handler handler = {.reply = on_reply, .keeps_reply = true};
    struct kw_link *link = kw_link_pick(to, KW_LINK_ADMIN, 0);
    struct kw_resp_reader reader = kw_resp_reader_over(dump ? dump->data : "", dump ? dump->len : 0);
    struct kw_arg payload = kw_resp_take_string(&reader);
    if (!link) return;
    int err = dump ? kw_link_send_command(link, &handler, "FUNCTION RESTORE %.*s REPLACE", KW_ARG(payload))
                   : kw_link_send_command(link, &handler, "FUNCTION DUMP");
    if (err) return;
    link->tail->moment = subject->index;
    subject->functions.pending++;
}

static void begin(struct kw_node *node) {
    kw_str_deinit(&node->functions.best);
    node->functions = (struct kw_node_functions){.begun_us = kw_worker_now_us(node->worker)};
    for (struct kw_node *at = node->worker->nodes; at; at = at->next) {
        if (at == node || at->serves_slots) ask(at, node, NULL);
    }
}

static bool is_checking(const struct kw_node *node) {
    return node->functions.pending && kw_worker_now_us(node->worker) - node->functions.begun_us < WAIT_US;
}

static bool was_just_checked(const struct kw_node *node) {
    return node->functions.judged_us && kw_worker_now_us(node->worker) - node->functions.judged_us < BELIEVED_US;
}

/* ---- the calls that wait */

static bool waits_for(const struct kw_request *req, const struct kw_node *node) {
    char text[sizeof(missing) - 1];
    return req->state == KW_REQ_PARKED && req->flags & KW_REQF_SCRIPT && req->slot >= 0 &&
           kw_worker_owner(node->worker, (unsigned)req->slot) == node &&
           kw_outq_peek(&req->reply, text, sizeof(text)) == sizeof(text) && memcmp(text, missing, sizeof(text)) == 0;
}

/* All is answered: the calls are sent again, or their clients get the error. */
static void end(struct kw_node *node) {
    struct kw_worker *worker = node->worker;
    bool mended = node->functions.mended;
    node->functions.judged_us = kw_worker_now_us(worker);
    node->functions.complete = node->functions.own > 0;
    if (mended) {
        kw_log(KW_LOG_NOTICE, "Copied missing function libraries to node %s from another shard.", node->addr);
    }
    for (uint32_t at = 0; at < worker->dispatch.irregular_count; at++) {
        struct kw_pipeline *pipeline = worker->dispatch.irregular[at];
        for (struct kw_request *req = pipeline->active_head; req; req = req->active_next) {
            if (waits_for(req, node)) req->overtaken = !mended;
        }
        kw_dispatch_retry_now(pipeline);
    }
}

bool kw_functions_missing(struct kw_link *link, struct kw_request *req) {
    struct kw_node *node = link->node;
    bool calls_function = req->flags & KW_REQF_SCRIPT && !req->skip_total && req->slot >= 0 &&
                          !(req->cmd->traits & (KW_TRAIT_SCRIPT_TEXT | KW_TRAIT_SCRIPT_DIGEST));
    if (!calls_function || !node || !node->serves_slots) return false;
    if (!is_checking(node)) {
        if (was_just_checked(node)) return false;
        begin(node);
        if (!node->functions.pending) return false;
    }
    kw_dispatch_park(req, WAIT_US);
    return true;
}

bool kw_functions_ready(struct kw_node *node) {
    if (node->functions.complete || was_just_checked(node)) return true;
    if (!is_checking(node)) begin(node);
    return !node->functions.pending;
}

/* ---- the nodes' answers */

static void on_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len KW_UNUSED) {
    struct kw_node *node = subject_of(link->worker, req);
    if (!node || node->functions.pending == 0) return;
    struct kw_node_functions *functions = &node->functions;
    size_t bytes = req->reply.bytes;
    functions->pending--;
    if (text[0] == '+') {
        functions->mended = true;
    } else if (text[0] == '$' && link->node == node) {
        functions->own = bytes;
    } else if (text[0] == '$' && bytes > functions->best.len) {
        kw_str_deinit(&functions->best);
        functions->best = (struct kw_str){kw_request_copy_reply(req), bytes, bytes + 1};
    }
    if (functions->pending > 0) return;
    if (functions->own && functions->best.len > functions->own) ask(node, node, &functions->best);
    kw_str_deinit(&functions->best);
    if (functions->pending == 0) end(node);
}
