/*
 * Finds out what an error means, and reports it to proxy/order/. An error is one of these, in this order:
 *
 *   - The loss of a stream on which the request was blocked.
 *   - Part of a feature's own exchange with the node, such as a blocked client's turn.
 *   - A lock's rejection: see lock_retry.h.
 *   - A missing script or function, which the proxy can supply.
 *   - The server's refusal to serve the slot now: see order/redirect.h.
 *   - The command's own error. That includes anything that a script has raised or returned, because it may have
 * written.
 */
#include "proxy/request/retry/rejection.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/resp/resp.h"
#include "cluster/node_error.h"
#include "lua/client_scripts/script.h"
#include "lua/registry/script_calls.h"
#include "proxy/core/features.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/durable/confirmation.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/retry/lock_retry.h"
#include "proxy/request/route/route.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/request/scripts/script_denial.h"
#include "proxy/request/scripts/script_error.h"
#include "proxy/request/watch/watch_renewal.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/function_preload.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/script_preload.h"

/* ---- Redirects */

/*
 * With 'cluster-preferred-endpoint-type unknown-endpoint', a redirect has only a port, which all nodes may share. A
 * node without a host name is "?" with the type 'hostname'. Only the topology can then name the node: the importer for
 * an ASK, and the new owner once it has been refreshed.
 */
static struct kw_node *find_importer(struct kw_worker *worker, int slot, const char *port) {
    const struct kw_topology *topology = worker->topology;
    if (slot < 0 || !topology || !topology->importer[slot]) return NULL;
    const struct kw_topo_node *importer = &topology->nodes[topology->importer[slot] - 1];
    if (strtoul(port, NULL, 10) != importer->port) return NULL;
    return kw_node_find(worker, importer->addr, strlen(importer->addr));
}

/*
 * Parses "-MOVED 3999 127.0.0.1:6381", and sets *node to that node, or to NULL if it is unknown. Returns false unless
 * the slot is the request's.
 */
static bool find_node(struct kw_link *link, const struct kw_request *req, const char *text, size_t len,
                      struct kw_node **node) {
    char line[400];
    snprintf(line, sizeof(line), "%.*s", (int)kw_resp_line_len(text, len), text);
    const char *slot_text = strchr(line, ' ');
    const char *addr = slot_text ? strchr(slot_text + 1, ' ') : NULL;
    if (!addr || !strchr(addr, ':')) return false;
    if (req->plan.slot >= 0 && strtol(slot_text + 1, NULL, 10) != req->plan.slot) return false;
    /* A node never redirects a script without keys, so that error is the script's own. */
    if (req->plan.slot < 0 && req->plan.flags & KW_REQF_SCRIPT) return false;
    addr++;
    const char *colon = strrchr(addr, ':');
    bool has_host = colon > addr && addr[0] != '?';
    if (has_host)
        *node = kw_node_find(link->worker, addr, strlen(addr));
    else
        *node = kw_resp_is_error(text, len, "ASK") ? find_importer(link->worker, req->plan.slot, colon + 1) : NULL;
    return true;
}

/* The node and the proxy disagree about the command's keys, so a retry would get the same redirect. */
static void reply_misrouted(struct kw_link *link, struct kw_request *req) {
    req->attempt.has_queue_error = false;
    kw_request_reply_error(link->worker, req,
                           "ERR Node %s expects the command's keys in another slot than the proxy does. The command "
                           "did not run. Check that all nodes have the same version and modules.",
                           link->node->addr);
}

static void update_routes(struct kw_worker *worker, int slot, const struct kw_order_redirect *redirect) {
    if (redirect->to) redirect->to->redirected_us = kw_worker_now_us(worker);
    /* Only the owner lists a migrating slot, and it is the first to know the next owner. */
    bool is_expected =
        redirect->kind == KW_REDIRECT_ASK && redirect->to && (slot < 0 || kw_routing_is_open(&worker->routes, slot));
    if (is_expected || redirect->kind == KW_REDIRECT_BUSY) return;
    if (slot >= 0) worker->server->redirected_slot = (unsigned)slot + 1;
    kw_server_refresh_topology(worker->server);
    if (redirect->kind == KW_REDIRECT_MOVED && redirect->to && slot >= 0)
        kw_routing_table_on_moved(worker, (unsigned)slot, redirect->to);
}

static bool resend_redirected(struct kw_link *link, struct kw_request *req, struct kw_order_redirect *redirect,
                              const char *text, size_t len) {
    struct kw_worker *worker = link->worker;
    bool names_node = redirect->kind == KW_REDIRECT_MOVED || redirect->kind == KW_REDIRECT_ASK;
    if (names_node && !find_node(link, req, text, len, &redirect->to)) {
        if (!(req->plan.flags & KW_REQF_SCRIPT)) reply_misrouted(link, req);
        return false;
    }
    if (redirect->kind == KW_REDIRECT_ASK && redirect->to) kw_request_confirmation_await_ask(link, req);
    update_routes(worker, req->plan.slot, redirect);
    worker->stats.redirects++;
    if (req->plan.flags & KW_REQF_UNBOUNDED)
        kw_blocking_prepare_retry(req, kw_worker_now_us(worker), kw_request_timeout_us(worker));
    if (req->plan.flags & KW_REQF_EXCLUSIVE) kw_private_link_finished(link, req);
    kw_order_redirect_resend(req, redirect);
    return true;
}

/* Returns false for a BUSY that the client must get, such as that of SCRIPT KILL while a function runs. */
static bool note_busy(struct kw_link *link, const struct kw_request *req, const char *text, size_t len) {
    if (!kw_node_busy_matches(text, len)) return false;
    if (req->plan.cmd && req->plan.cmd->flags & KW_CMD_ALLOW_BUSY) return false;
    return kw_node_busy_record(link->node, req, text, len);
}

static bool handle_redirect(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_order_redirect redirect;
    if (KW_LIKELY(!kw_order_redirect_parse(text, len, &redirect))) return false;
    enum kw_order_verdict verdict = kw_order_outcome_judge(req, KW_OUTCOME_REDIRECTED);
    if (redirect.kind == KW_REDIRECT_BUSY) {
        if (!note_busy(link, req, text, len) || verdict == KW_VERDICT_FAIL) return false;
    }
    bool is_outage = kw_node_outage_record(link->node, text, len);
    if (is_outage) kw_order_deadline_discount_stall(req, kw_worker_now_us(link->worker));
    if (verdict == KW_VERDICT_RESEND) return resend_redirected(link, req, &redirect, text, len);
    if (verdict == KW_VERDICT_RENEW_WATCH) return kw_watch_renewal_retry(link, req, false);
    KW_ASSERT(verdict == KW_VERDICT_FAIL && req->attempt.is_streamed);
    if (is_outage && kw_route_reply_outage(link->worker, req)) return false;
    kw_request_reply_error(link->worker, req,
                           "TRYAGAIN The slot migrated while a large value was being sent. The command did not run.");
    return false;
}

/* ---- Scripts */

static bool starts_with_any(const char *text, size_t len, const char *const *prefixes) {
    while (*prefixes && !kw_starts_with(text, len, *prefixes)) prefixes++;
    return *prefixes != NULL;
}

static bool is_invalid_script(const char *text, size_t len) {
    static const char *const prefixes[] = {
        "-ERR Error compiling script (new function): user_script:",
        "-ERR Invalid script shebang",
        "-ERR Invalid engine in script shebang",
        "-ERR Unexpected engine in script shebang: ",
        "-ERR Unexpected flag in script shebang: ",
        "-ERR Unknown lua shebang option: ",
        NULL,
    };
    return starts_with_any(text, len, prefixes);
}

static bool is_denied_call(const char *text, size_t len) {
    static const char *const prefixes[] = {
        "-ERR The user executing the script can't run this command or subcommand",
        "-ERR ACL failure in script: User ",
        NULL,
    };
    return starts_with_any(text, len, prefixes);
}

static void forget_script(struct kw_worker *worker, const struct kw_request *req) {
    struct kw_arg frame = kw_frame_chunk(&req->frame);
    if (frame.len == 0 || req->frame.rest.bytes) return;
    struct kw_arg text = kw_script_calls_first_text(frame.data, frame.len);
    if (text.data) kw_features.forget_script(worker, text);
}

/* Loads the script on the node and retries the request. Returns false if the proxy does not have the script. */
static bool load_script(struct kw_link *link, struct kw_request *req) {
    bool has_digest = req->plan.cmd->traits & KW_TRAIT_SCRIPT_DIGEST || req->plan.flags & KW_REQF_WRAPPED_SCRIPT;
    if (!has_digest || !kw_order_retry_may_repair(req)) return false;
    struct kw_arg sha1 = kw_request_arg(req, 1);
    if (!sha1.data || !kw_script_preload_send(link, sha1.data, sha1.len, req->plan.script_sequence)) return false;
    kw_script_preload_note_missing(link);
    kw_order_retry_resend(req, KW_RETRY_REPAIRED);
    return true;
}

/*
 * Resends a call for which the node has lacked the function runner or the library. If that happens again, the node
 * cannot load them, for example above maxmemory. The call is then replayed, and runs as a script.
 */
static bool load_function(struct kw_link *link, struct kw_request *req) {
    enum { RUNNER_RETRY_US = 1000 * 1000 };
    struct kw_worker *worker = link->worker;
    if (!(req->plan.flags & KW_REQF_FCALL) || req->plan.skipped_replies) return false;
    req->attempt.has_run = false;
    kw_function_preload_forget(link);
    kw_request_reply_error(worker, req, "TRYAGAIN The node had lost the function's code. The function did not run.");
    if (!req->pipeline || !kw_order_retry_may_repair(req)) return false;
    if (req->order.retries > 0) {
        worker->scripts.runner_retry_us = kw_worker_now_us(worker) + RUNNER_RETRY_US;
        kw_order_queue_mark_outdated(req->pipeline);
    }
    kw_order_retry_resend(req, KW_RETRY_REPAIRED);
    return true;
}

/* ---- Streams that disappear */

#define STREAM_IS_GONE "UNBLOCKED the stream key no longer exists"

/*
 * Redis 7.0 fails a blocked XREADGROUP when its stream is deleted, even if a migration has only moved the stream. The
 * proxy may not know of that migration yet, so it always sends the command again, as newer servers do internally.
 */
static bool resend_for_lost_stream(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    if (!kw_request_is_blocking(req) || !kw_starts_with(text, len, "-" STREAM_IS_GONE)) return false;
    if (req->blocking.unblocked_by_proxy || req->delivery.closes_client) return false;
    req->blocking.has_lost_stream = true;
    kw_blocking_prepare_retry(req, kw_worker_now_us(link->worker), kw_request_timeout_us(link->worker));
    kw_request_clear_reply(link->worker, req);
    kw_private_link_finished(link, req);
    kw_order_retry_resend(req, KW_RETRY_ELSEWHERE);
    return true;
}

/* Returns true if the resent command shows that a client has deleted or replaced the stream. */
static bool confirms_lost_stream(const struct kw_request *req, const char *text, size_t len) {
    if (!req->blocking.has_lost_stream) return false;
    return kw_starts_with(text, len, "-NOGROUP No such key") || kw_resp_is_error(text, len, "WRONGTYPE");
}

/* ---- Features */

/* Parks a request that kw_unblock_silently() has unblocked, unless the client or a shutdown wanted that too. */
static bool resend_interrupted(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_worker *worker = link->worker;
    if (req->blocking.unblocked_by_proxy || req->delivery.closes_client) return false;
    if (!kw_resp_is_error(text, len, "UNBLOCKED")) return false;
    kw_blocking_prepare_retry(req, kw_worker_now_us(worker), kw_request_timeout_us(worker));
    kw_private_link_finished(link, req);
    req->blocking.unblocked_silently = false;
    kw_order_retry_resend(req, KW_RETRY_INTERRUPTED);
    return true;
}

/* Returns true if a feature has expected this error, and has taken care of the request. */
static bool pass_to_feature(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    if (kw_wait_queue_is_behind(req, text, len)) {
        kw_request_clear_reply(link->worker, req);
        kw_private_link_finished(link, req);
        kw_order_retry_resend(req, KW_RETRY_AT_ONCE);
        return true;
    }
    if (kw_family_check_is_unsupported(link, req, text, len)) {
        kw_request_clear_reply(link->worker, req);
        kw_order_retry_resend(req, KW_RETRY_AT_ONCE);
        return true;
    }
    if (req->blocking.unblocked_silently && resend_interrupted(link, req, text, len)) return true;
    if (req->blocking.has_blocked && kw_features.resume_wait(link, req, text, len)) return true;
    return req->plan.flags & KW_REQF_WRAPPED_SCRIPT && kw_features.resume_script(req, text, len);
}

/* Scripts can return any text, so each error that causes a retry here needs a row in cluster/node_error.c. */
bool kw_request_rejection_handle(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT);
    if (resend_for_lost_stream(link, req, text, len)) return true;
    if (confirms_lost_stream(req, text, len)) {
        kw_request_reply_error(link->worker, req, STREAM_IS_GONE);
        return false;
    }
    if (pass_to_feature(link, req, text, len)) return true;
    bool is_own_error = kw_script_error_is_own(req);
    if (is_own_error) req->attempt.has_run = true;
    if (!req->attempt.has_run && kw_lock_retry_applies(link, req, text, len))
        return kw_lock_retry_schedule(link, req, text, len);
    if (is_invalid_script(text, len)) {
        forget_script(link->worker, req);
        return false;
    }
    if (is_denied_call(text, len)) {
        req->attempt.has_run = true;
        kw_script_denial_explain(link->worker, req, text, len);
        return false;
    }
    if (is_own_error || (req->plan.flags & KW_REQF_SCRIPT && kw_node_error_is_from_script(text, len))) return false;
    if (kw_starts_with(text, len, "-NOSCRIPT No matching script")) {
        req->attempt.has_run = false; /* even inside EXEC, so the reply waits for no replica */
        return load_script(link, req);
    }
    if (kw_starts_with(text, len, "-ERR Function not found\r")) return load_function(link, req);
    /* Inside the reply to EXEC, only a missing script or function is an error of the node. */
    if (req->attempt.has_run) return false;
    if (kw_starts_with(text, len, "-NOAUTH Authentication required")) {
        kw_request_reply_error(link->worker, req,
                               "ERR Node %s requires a password. Set 'cluster-password' on the proxy.",
                               link->node->addr);
        return false;
    }
    return handle_redirect(link, req, text, len);
}
