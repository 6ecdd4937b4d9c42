/*
 * A table maps each error prefix to an action and a retry delay. The command did not run in any of these cases, so a
 * retry is safe. Invalid scripts are not retried. A parked request keeps the error that its client gets if it cannot be
 * retried in time or in order. That is never a redirect, which a standalone client could not follow.
 */
#include "proxy/request/redirect.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/module_version.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/namespace.h"
#include "lua/registry/script_calls.h"
#include "proxy/core/features.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/active_list.h"
#include "proxy/request/blocking.h"
#include "proxy/request/durable.h"
#include "proxy/request/function_repair.h"
#include "proxy/request/lock_retry.h"
#include "proxy/request/private_link.h"
#include "proxy/request/route.h"
#include "proxy/request/routing_table.h"
#include "proxy/request/script_denial.h"
#include "proxy/request/script_error.h"
#include "proxy/request/wait_queue.h"
#include "proxy/request/watch.h"
#include "proxy/request/watch_renewal.h"
#include "proxy/upstream/family_check.h"
#include "proxy/upstream/link_internal.h"
#include "proxy/upstream/script_preload.h"

enum action {
    ACT_MOVED,
    ACT_ASK,
    ACT_WAIT_OPEN,
    ACT_WAIT,
    ACT_WAIT_BUSY,
    ACT_NOAUTH,
    ACT_LOAD_SCRIPT,
    ACT_FORGET_SCRIPT,
    ACT_SHARE_FUNCTIONS,
    ACT_DENIED
};

enum { INTERRUPTED_US = 50 * 1000, LOADS_MAX = 8 };

struct error_rule {
    const char *prefix;
    enum action action;
    unsigned delay_ms;
};

/*
 * From Redis 7.0 and Valkey 8 (cluster_cmd.c, server.c). Scripts can return any text, so every error that causes a
 * retry also belongs in `rejections` in lua/client_scripts/script_facts.c.
 */
static const struct error_rule error_rules[] = {
    {"-MOVED ", ACT_MOVED, 0},
    {"-ASK ", ACT_ASK, 0},
    {"-TRYAGAIN Multiple keys request during rehashing of slot", ACT_WAIT_OPEN, 5},
    {"-TRYAGAIN Slot is being trimmed", ACT_WAIT, 20}, /* the node is still deleting the slot's old keys */
    {"-CLUSTERDOWN The cluster is down", ACT_WAIT, 20},
    {"-CLUSTERDOWN Hash slot not served", ACT_WAIT, 20},
    {"-LOADING Redis is loading the dataset in memory", ACT_WAIT, 20},
    {"-LOADING Valkey is loading the dataset in memory", ACT_WAIT, 20},
    {"-LOADING " KW_NO_LEASE, ACT_WAIT, 20},
    {"-BUSY ", ACT_WAIT_BUSY, 5}, /* node_busy.h limits the retries */
    {"-MASTERDOWN Link with MASTER is down", ACT_WAIT, 20},
    {"-READONLY You can't write against a read only replica", ACT_WAIT, 10},
    {"-ERR WAIT cannot be used with replica instances", ACT_WAIT, 10},
    {"-UNBLOCKED force unblock from blocking operation, instance state changed", ACT_WAIT, 5},
    {"-NOAUTH Authentication required", ACT_NOAUTH, 0},
    {"-NOSCRIPT No matching script", ACT_LOAD_SCRIPT, 0},
    {"-ERR Function not found\r", ACT_SHARE_FUNCTIONS, 0},
    {"-ERR The user executing the script can't run this command or subcommand", ACT_DENIED, 0},
    {"-ERR ACL failure in script: User ", ACT_DENIED, 0},
    {"-ERR Error compiling script (new function): user_script:", ACT_FORGET_SCRIPT, 0},
    {"-ERR Invalid script shebang", ACT_FORGET_SCRIPT, 0},
    {"-ERR Invalid engine in script shebang", ACT_FORGET_SCRIPT, 0},
    {"-ERR Unexpected engine in script shebang: ", ACT_FORGET_SCRIPT, 0},
    {"-ERR Unexpected flag in script shebang: ", ACT_FORGET_SCRIPT, 0},
    {"-ERR Unknown lua shebang option: ", ACT_FORGET_SCRIPT, 0},
};

static const struct error_rule *find_rule(const char *text, size_t len) {
    for (size_t i = 0; i < KW_ARRAY_LEN(error_rules); i++) {
        if (kw_starts_with(text, len, error_rules[i].prefix)) return &error_rules[i];
    }
    return NULL;
}

/* Parses "-MOVED 3999 127.0.0.1:6381", whose slot must be the request's. Returns the node, or NULL if unknown. */
static struct kw_node *parse_redirect(struct kw_link *link, const struct kw_request *req, const char *text, size_t len,
                                      bool *valid) {
    char line[400];
    snprintf(line, sizeof(line), "%.*s", (int)kw_resp_line_len(text, len), text);
    char *slot_text = strchr(line, ' ');
    char *addr = slot_text ? strchr(slot_text + 1, ' ') : NULL;
    /* A node never redirects a script without keys, so that error is the script's own. */
    *valid = addr && strchr(addr, ':') &&
             (req->slot < 0 ? !(req->flags & KW_REQF_SCRIPT) : strtol(slot_text + 1, NULL, 10) == req->slot);
    if (!*valid) return NULL;
    addr++;
    if (addr[0] == ':') {
        /* The node does not know its own address, so use the host that the proxy connected to. */
        char full[320];
        int n = snprintf(full, sizeof(full), "%s%s", link->node->host, addr);
        return kw_node_find(link->worker, full, (size_t)n);
    }
    return kw_node_find(link->worker, addr, strlen(addr));
}

static uint64_t backoff_us(const struct kw_request *req, unsigned delay_ms) {
    /* Follow a redirect immediately, unless it keeps recurring. */
    if (delay_ms == 0 && req->attempts < 4) return 0;
    uint64_t ms = delay_ms ? delay_ms : 5;
    return (req->attempts > 16 ? ms * 4 : ms) * 1000;
}

/* Returns true for a script, which would miss the keys that have not migrated yet. */
static bool needs_entire_slot(const struct kw_request *req) {
    return req->guard || req->wrapped_script ||
           (req->flags & KW_REQF_SCRIPT && req->ns && kw_namespace_is_single_slot(kw_namespace_get(req->ns)));
}

/* The node and the proxy disagree about the command's keys, so a retry would get the same redirect. */
static void reply_misrouted(struct kw_link *link, struct kw_request *req) {
    req->flags &= ~(uint32_t)KW_REQF_QUEUE_ERROR;
    kw_request_reply_error(link->worker, req,
                           "ERR Node %s expects the command's keys in another slot than the proxy does. The command "
                           "did not run. Check that all nodes have the same version and modules.",
                           link->node->addr);
}

/*
 * A request waits for a slow write, and is then rejected, because the replica is too busy to renew the lease. Its retry
 * can meet the next slow write in the same way. The node responds in time at each attempt, so the waits do not add up.
 */
void kw_redirect_discount_stall(struct kw_worker *worker, struct kw_request *req) {
    enum { STALL_US = 1000 * 1000 };
    uint64_t waited_us = kw_worker_now_us(worker) - MAX(req->sent_us, req->start_us);
    bool is_blocking = req->flags & KW_REQF_UNBOUNDED; /* kw_blocking_prepare_retry() does the same */
    if (waited_us >= STALL_US && !is_blocking) req->start_us += waited_us;
}

static bool park_for_retry(struct kw_link *link, struct kw_request *req, const struct error_rule *row, const char *text,
                           size_t len) {
    struct kw_worker *worker = link->worker;
    bool valid = true;
    unsigned delay_ms = row->delay_ms;
    struct kw_node *node = NULL;
    if (row->action == ACT_MOVED || row->action == ACT_ASK) {
        node = parse_redirect(link, req, text, len, &valid);
        if (!valid && !(req->flags & KW_REQF_SCRIPT)) reply_misrouted(link, req);
        if (!valid) return false;
        if (!node) delay_ms = 5;
        if (node) node->redirected_us = kw_worker_now_us(worker);
    }
    /* ASKING applies only to the next command. So WATCH and transactions wait until the slot has migrated. */
    bool alone = !req->skip_total && !(req->flags & KW_REQF_WATCH);
    bool asking = row->action == ACT_ASK && node && alone && !needs_entire_slot(req);
    if (req->guard) req->guard = KW_GUARD_WANTED;
    if (row->action == ACT_ASK && !asking) delay_ms = 5;
    bool asks_again = asking && !kw_durable_may_ask(link, req);
    /* A broadcast part keeps its node. Other requests are routed again on each attempt. */
    if (!(req->flags & KW_REQF_ANY_SLOT)) {
        req->target = asks_again ? link->node : asking ? node : NULL;
        req->asking = asking && !asks_again;
    }
    /* Only the owner lists a migrating slot, and it is the first to know the next owner. */
    bool is_known = row->action == ACT_ASK && (req->slot < 0 || kw_routing_table_is_open(worker, (unsigned)req->slot));
    if (!is_known && row->action != ACT_WAIT_BUSY) {
        if (req->slot >= 0) worker->server->redirected_slot = (unsigned)req->slot + 1;
        kw_server_refresh_topology(worker->server);
    }
    if (row->action == ACT_MOVED && node && req->slot >= 0) {
        kw_routing_table_on_moved(worker, (unsigned)req->slot, node);
    } else if ((row->action == ACT_ASK || row->action == ACT_WAIT_OPEN) && req->slot >= 0) {
        kw_routing_table_mark_open(worker, (unsigned)req->slot);
    }
    if (row->action == ACT_MOVED || row->action == ACT_ASK || row->action == ACT_WAIT_OPEN) {
        req->flags &= ~(uint32_t)KW_REQF_QUEUE_ERROR;
        kw_request_reply_error(worker, req, KW_STILL_MIGRATING, req->slot);
    }
    worker->stats.redirects++;
    if (req->attempts < UINT8_MAX) req->attempts++;
    if (req->flags & KW_REQF_UNBOUNDED) {
        kw_blocking_prepare_retry(req, kw_worker_now_us(worker), kw_request_timeout_us(worker));
    }
    if (req->flags & KW_REQF_EXCLUSIVE) kw_private_link_finished(link, req);
    kw_active_list_park(req, backoff_us(req, delay_ms));
    return true;
}

/* Returns true if the client gets a BUSY error: the request cannot be retried, or is SCRIPT KILL for a function. */
static bool forwards_busy(struct kw_link *link, const struct kw_request *req, const char *text, size_t len) {
    return !kw_node_busy_matches(text, len) || (req->cmd && req->cmd->flags & KW_CMD_ALLOW_BUSY) ||
           !kw_node_busy_record(link->node, req, text, len) || req->flags & KW_REQF_STREAMED;
}

/* Loads the script on the node and retries the request. Returns false if the proxy does not have the script. */
static bool load_script(struct kw_link *link, struct kw_request *req) {
    if (req->attempts >= LOADS_MAX || !(req->cmd->traits & KW_TRAIT_SCRIPT_DIGEST || req->wrapped_script)) return false;
    struct kw_arg sha1 = kw_request_arg(req, 1);
    if (!sha1.data || !kw_script_preload_send(link, sha1.data, sha1.len, req->logical_time)) return false;
    kw_script_preload_note_missing(link);
    req->attempts++;
    kw_active_list_park(req, 0);
    return true;
}

/* Parks a request that kw_unblock_silently() has unblocked, unless the client or a shutdown wanted that too. */
static bool park_interrupted(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_worker *worker = link->worker;
    if (req->unblock.by_proxy || req->flags & KW_REQF_CLOSE || !kw_resp_is_error(text, len, "UNBLOCKED")) return false;
    kw_blocking_prepare_retry(req, kw_worker_now_us(worker), kw_request_timeout_us(worker));
    kw_private_link_finished(link, req);
    req->unblock.by_restart = false;
    kw_active_list_park(req, INTERRUPTED_US);
    return true;
}

bool kw_redirect_handle(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT);
    if (kw_wait_queue_is_behind(req, text, len)) {
        kw_request_clear_reply(link->worker, req);
        kw_private_link_finished(link, req);
        kw_active_list_park(req, 0);
        return true;
    }
    if (kw_family_check_is_unsupported(link, req, text, len)) {
        kw_request_clear_reply(link->worker, req);
        kw_active_list_park(req, 0);
        return true;
    }
    if (req->unblock.by_restart && park_interrupted(link, req, text, len)) return true;
    if (req->unblock.has_blocked && kw_features.resume_wait(link, req, text, len)) return true;
    if (req->wrapped_script && kw_features.resume_script(req, text, len)) return true;
    bool is_own_error = kw_script_error_is_own(req);
    req->lua.has_run |= is_own_error;
    if (!req->lua.has_run && kw_lock_retry_applies(link, req, text, len))
        return kw_lock_retry_schedule(link, req, text, len);
    const struct error_rule *row = find_rule(text, len);
    if (KW_LIKELY(!row)) return false;
    if (row->action == ACT_FORGET_SCRIPT) {
        struct kw_arg frame = kw_frame_chunk(&req->frame);
        if (frame.len && !req->frame.rest.bytes)
            kw_script_calls_unregister(link->worker->server->scripts, frame.data, frame.len);
        return false;
    }
    if (row->action == ACT_DENIED) {
        req->lua.has_run = true;
        kw_script_denial_explain(link->worker, req, text, len);
        return false;
    }
    /* An error from inside a script may follow side effects, so it must not be retried. */
    if (is_own_error || (req->flags & KW_REQF_SCRIPT && memmem(text, len, "script: ", 8))) return false;
    if (row->action == ACT_LOAD_SCRIPT) return load_script(link, req);
    if (row->action == ACT_SHARE_FUNCTIONS) return kw_function_repair_start(link, req);
    /* Inside the reply to EXEC, only a missing script or function is an error of the node. */
    if (req->lua.has_run) return false;
    if (row->action == ACT_NOAUTH) {
        kw_request_reply_error(link->worker, req,
                               "ERR Node %s requires a password. Set 'cluster-password' on the proxy.",
                               link->node->addr);
        return false;
    }
    if (row->action == ACT_WAIT_BUSY && forwards_busy(link, req, text, len)) return false;
    bool is_outage = kw_node_outage_record(link->node, text, len);
    if (is_outage) kw_redirect_discount_stall(link->worker, req);
    if (kw_watch_is_exec(req)) {
        /* On another node, EXEC would run without the watches. */
        return kw_watch_renewal_retry(link, req, false);
    }
    if (req->flags & KW_REQF_STREAMED) {
        if (is_outage && kw_route_reply_outage(link->worker, req)) return false;
        kw_request_reply_error(
            link->worker, req,
            "TRYAGAIN The slot migrated while a large value was being sent. The command did not run.");
        return false;
    }
    return park_for_retry(link, req, row, text, len);
}
