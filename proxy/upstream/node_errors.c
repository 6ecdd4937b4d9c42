/* Maps error prefixes of Redis 7.0 and Valkey 8 to warnings that explain the fix, and tracks outages and busy nodes. */
#include "proxy/upstream/node_errors.h"

#include <stdio.h>
#include <string.h>

#include "base/resp/value_reader.h"
#include "base/warning.h"
#include "cluster/nodes/server_module.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

static const struct {
    const char *prefix;
    const char *text;
} known_errors[] = {
    {"-OOM ",
     KW_WARNING_TEXT("Rejected because the node is out of memory (OOM). Raise its 'maxmemory', enable eviction "
                     "with 'maxmemory-policy', or add shards.")},
    {"-MISCONF ",
     KW_WARNING_TEXT("Rejected because the node cannot write to disk (MISCONF). Check its log, and check for a "
                     "full or read-only disk or missing permissions.")},
    {"-NOREPLICAS ",
     KW_WARNING_TEXT("Rejected because the node has too few replicas (NOREPLICAS). Start its replicas, or "
                     "lower its 'min-replicas-to-write'.")},
    {"-LOADING ",
     KW_WARNING_TEXT("Delayed because the node is loading its data or has no lease (LOADING). Run INFO persistence "
                     "keyway on the node to see which.")},
    {"-MASTERDOWN ",
     KW_WARNING_TEXT(
         "Delayed because the replica has lost its primary (MASTERDOWN). Start the primary, or promote a replica.")},
    {"-CLUSTERDOWN ",
     KW_WARNING_TEXT("Delayed because the node reports unavailable slots (CLUSTERDOWN). Run CLUSTER NODES "
                     "to find the failed nodes, then start them or promote their replicas.")},
    {"-BUSY ",
     KW_WARNING_TEXT("Rejected because a long-running script or function blocks the node (BUSY). Run SCRIPT KILL "
                     "or FUNCTION KILL on the node.")},
    {"-NOAUTH ", KW_WARNING_TEXT("Rejected because the node requires a password (NOAUTH). Set 'cluster-password'.")},
    {"-WRONGPASS ", KW_WARNING_TEXT("Rejected because Keyway's credentials are wrong (WRONGPASS). Correct "
                                    "'cluster-username' and 'cluster-password'.")},
    {"-NOPERM ", KW_WARNING_TEXT("Denied by the node's ACL (NOPERM). Check ACL LOG on the node and the permissions of "
                                 "'cluster-username' and 'cluster-client-username'.")},
    {"-ERR max number of clients",
     KW_WARNING_TEXT(
         "Rejected because the node has reached its connection limit. Raise its 'maxclients', or run CLIENT "
         "LIST there to see what uses its connections.")},
};
_Static_assert(KW_ARRAY_LEN(known_errors) <= KW_NODE_ERRORS_MAX, "struct kw_node_errors has too little room");

bool kw_node_errors_record(struct kw_node *node, const char *text, size_t len) {
    for (size_t i = 0; i < KW_ARRAY_LEN(known_errors); i++) {
        if (!kw_starts_with(text, len, known_errors[i].prefix)) continue;
        node->errors.counts[i]++;
        node->errors.all++;
        return true;
    }
    return false;
}

void kw_node_errors_report(struct kw_node *node, const char *line, size_t len) {
    char subject[320];
    if (kw_node_errors_record(node, line, len)) return;
    snprintf(subject, sizeof(subject), "node %s", node->addr);
    kw_warning(subject, 1,
               "A command that Keyway requires was rejected (%.*s). Check ACL LOG on the node and the permissions of "
               "'cluster-username'.",
               (int)len, line);
}

void kw_node_errors_tick(struct kw_node *node) {
    char subject[320];
    if (KW_LIKELY(node->errors.all == 0)) return;
    snprintf(subject, sizeof(subject), "commands to node %s", node->addr);
    for (size_t i = 0; i < KW_ARRAY_LEN(known_errors); i++) {
        if (node->errors.counts[i]) kw_warning(subject, node->errors.counts[i], "%s", known_errors[i].text);
    }
    node->errors = (struct kw_node_errors){0};
}

/* ---- Outages */

enum { OUTAGE_US = 500 * 1000 }; /* how long a rejection describes the node; waiting requests retry more often */

#define NOT_RUN ". Run `keyway-cli status` for details. The command did not run."

static const char no_lease[] = "has no lease, because it has restarted or has lost contact with its replicas. Start "
                               "its replicas and the metadata service";

static const char *recent_cause(const struct kw_node *node) {
    return kw_worker_now_us(node->worker) - node->outage.seen_us < OUTAGE_US ? node->outage.cause : NULL;
}

/*
 * In an attached cluster, the module drops the slots of a primary without a lease. The server then rejects some
 * commands itself: WATCH, and on Redis with atomic slot migration, all that have keys.
 */
static bool lacks_lease(const struct kw_node *node, const char *text, size_t len) {
    const struct kw_topology *topology = node->worker->topology;
    if (!kw_starts_with(text, len, "-CLUSTERDOWN Hash slot")) return kw_module_lacks_lease(text, len);
    return topology && topology->failover_disabled && kw_worker_has_module(node->worker);
}

bool kw_node_outage_record(struct kw_node *node, const char *text, size_t len) {
    static const struct {
        const char *prefix, *cause;
    } causes[] = {
        {"-LOADING ", "is loading its data. Wait for it to finish"},
        {"-CLUSTERDOWN Hash slot", "has given up its slots. Start the shard's other nodes and the metadata service"},
        {"-CLUSTERDOWN ", "considers the cluster down. Start the failed nodes"},
        {"-MASTERDOWN ", "is a replica that has lost its primary. Start the primary"},
        {"-READONLY ", "has become a replica. Wait for the failover to finish"},
    };
    const char *cause = lacks_lease(node, text, len) ? no_lease : NULL;
    for (size_t i = 0; !cause && i < KW_ARRAY_LEN(causes); i++) {
        if (kw_starts_with(text, len, causes[i].prefix)) cause = causes[i].cause;
    }
    /* A node without a lease drops its slots, so its CLUSTERDOWN is only a symptom. */
    if (cause == no_lease || recent_cause(node) != no_lease || !kw_resp_is_error(text, len, "CLUSTERDOWN")) {
        node->outage.cause = cause;
        node->outage.seen_us = kw_worker_now_us(node->worker);
    }
    return cause != NULL;
}

static void on_probe_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    (void)req;
    if (text[0] == '-') (void)kw_node_outage_record(link->node, text, len);
}

void kw_node_outage_probe(struct kw_node *node) {
    static const struct kw_reply_handler handler = {.reply = on_probe_reply};
    uint64_t now_us = kw_worker_now_us(node->worker);
    if (now_us - node->outage.probed_us < OUTAGE_US / 4) return;
    node->outage.probed_us = now_us;
    struct kw_link *link = kw_link_pick(node, KW_LINK_SHARED, 0);
    /* Without this reply, a request that times out only gets a less specific error. */
    if (link) (void)kw_link_send_command(link, &handler, "DBSIZE");
}

bool kw_node_outage_explain(const struct kw_worker *worker, const struct kw_node *node, int slot,
                            struct kw_str *error) {
    if (!worker->topology || (!node && slot < 0)) return false;
    if (!node) {
        kw_str_resp_error(error, KW_NO_PRIMARY "no node owns slot %d. Start the node that owned it" NOT_RUN, slot);
    } else if (node->failed || node->failures > 0) {
        kw_str_resp_error(error,
                          KW_NO_PRIMARY "node %s is down or unreachable (%s), and no replica has replaced it. "
                                        "Restore it or an in-sync replica" NOT_RUN,
                          node->addr, node->last_error[0] ? node->last_error : "no response");
    } else if (recent_cause(node)) {
        kw_str_resp_error(error, KW_NO_PRIMARY "node %s %s" NOT_RUN, node->addr, recent_cause(node));
    } else {
        return false;
    }
    return true;
}

/* ---- Busy nodes */

/* Tracks how long a node has been busy, and rate-limits the requests that probe it. */

enum {
    PROBE_INTERVAL_US = 20 * 1000,
    STALE_US = 1000 * 1000, /* after this gap, the node may have been free in between */
};

/* Matches Redis 7.0 to 8 and Valkey 8: "-BUSY Redis is busy running a script. You can only call ...". */
bool kw_reply_is_node_busy(const char *text, size_t len) {
    static const char marker[] = " is busy running a ";
    return kw_resp_is_error(text, len, "BUSY") && memmem(text, len, marker, sizeof(marker) - 1);
}

static bool lasts_too_long(const struct kw_node *node, uint64_t now_us) {
    uint64_t threshold_us = kw_server_limits(node->worker->server)->busy_threshold_us;
    return now_us - node->busy.since_us >= threshold_us && now_us - node->busy.seen_us < STALE_US;
}

bool kw_node_busy_record(struct kw_node *node, const struct kw_request *req, const char *text, size_t len) {
    KW_ASSERT(kw_reply_is_node_busy(text, len));
    struct kw_node_busy *busy = &node->busy;
    uint64_t now_us = kw_worker_now_us(node->worker);
    if (!busy->since_us || now_us - busy->seen_us >= STALE_US) busy->since_us = now_us;
    /* The node was already busy before it reached its own threshold. */
    if (req->sent_us && req->sent_us < busy->since_us) busy->since_us = req->sent_us;
    busy->seen_us = now_us;
    busy->try_us = now_us + PROBE_INTERVAL_US;
    snprintf(busy->text, sizeof(busy->text), "%.*s", (int)kw_resp_line_len(text, len) - 1, text + 1);
    return !lasts_too_long(node, now_us) && now_us - req->start_us < kw_request_timeout_us(node->worker);
}

bool kw_node_busy_may_send(struct kw_node *node, const struct kw_request *req) {
    KW_ASSERT(node->busy.since_us);
    uint64_t now_us = kw_worker_now_us(node->worker);
    /* Commands such as SCRIPT KILL are allowed during a script. */
    if ((req->cmd && req->cmd->flags & KW_CMD_ALLOW_BUSY) || lasts_too_long(node, now_us)) return true;
    if (now_us < node->busy.try_us) return false;
    node->busy.try_us = now_us + PROBE_INTERVAL_US;
    return true;
}
