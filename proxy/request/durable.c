/* Marks writes as durable, and admits them only while their node has enough replicas. */
#include "proxy/request/durable.h"

#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/order/queue.h"
#include "proxy/upstream/link.h"

/* After a failover, the topology lists a node's replicas slightly late. */
enum { SETTLED_US = 1000 * 1000 };

static bool writes(const struct kw_request *req) {
    return kw_request_is_write(req) && req->plan.cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE);
}

void kw_durable_mark(const struct kw_worker *worker, struct kw_request *req, unsigned replicas) {
    unsigned global = kw_server_limits(worker->server)->durable;
    req->plan.replicas = (uint8_t)(replicas > global ? replicas : global);
    if (req->plan.replicas) req->plan.flags |= KW_REQF_DURABLE;
}

struct kw_link *kw_durable_begin(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_worker *worker = pipeline->worker;
    unsigned global = kw_server_limits(worker->server)->durable;
    unsigned family_max = (unsigned)kw_families_strictest(kw_namespace_families())->durable;
    unsigned wanted = family_max > global ? family_max : global;
    if (wanted != worker->routes.durable) {
        worker->routes.durable = wanted;
        worker->routes.seq++;
    }
    if (wanted && writes(req)) kw_durable_mark(worker, req, req->plan.replicas);
    struct kw_link *before = req->order.prev ? req->order.prev->attempt.link : NULL;
    if (!before || kw_link_is_durable(before)) return before;
    /* Private and admin links always wait for earlier requests. */
    if (req->plan.flags & KW_REQF_DURABLE && before->kind < KW_LINK_ADMIN) kw_order_queue_close_fast_path(pipeline);
    return NULL;
}

/* ---- Too few replicas */

static unsigned live_replicas(const struct kw_node *node) {
    unsigned count = 0;
    for (unsigned i = 0; i < node->replica_count; i++) count += !node->replicas[i]->failed;
    return count;
}

static bool lacks_replicas(const struct kw_request *req, const struct kw_node *node) {
    return live_replicas(node) < req->plan.replicas;
}

bool kw_durable_may_send(const struct kw_request *req, const struct kw_node *node) {
    return !node->leaving && !lacks_replicas(req, node) && kw_durable_is_recorded(node->worker, req->plan.replicas);
}

/* Blocking commands, and those after them, do not count: they are resent after the failover. */
static bool has_pending_write(const struct kw_link *link) {
    const struct kw_replica_acks *confirm = &link->confirm;
    if (confirm->unconfirmed || confirm->due_us || confirm->sent_us) return true;
    const struct kw_request *req = link->head;
    while (req && req->plan.flags & KW_REQF_INTERNAL)
        req = req->attempt.link_next; /* such as the query before a watched EXEC */
    return req && req->plan.flags & KW_REQF_DURABLE && !kw_request_is_blocking(req);
}

const struct kw_node *kw_durable_leaving_node(const struct kw_worker *worker) {
    const struct kw_node *node = worker->nodes;
    while (node && !(node->leaving && node->in_topology)) node = node->next;
    return node;
}

bool kw_durable_is_settled(const struct kw_worker *worker) {
    const struct kw_node *node = kw_durable_leaving_node(worker);
    for (const struct kw_link *link = node ? node->all : NULL; link; link = link->next) {
        if (has_pending_write(link)) return false;
    }
    return true;
}

/* Returns true if a check has run out of time, or else with `or_pending`, if one is in flight. */
static bool replicas_are_lagging(const struct kw_node *node, bool or_pending) {
    for (const struct kw_link *link = node->all; link; link = link->next) {
        if (kw_link_is_durable(link) && (link->confirm.lacking || (or_pending && link->confirm.sent_us))) return true;
    }
    return false;
}

/* A replica that has left the in-sync set and missed a whole check, such as a diverged one, is not worth a wait. */
static bool lacks_members(const struct kw_request *req, const struct kw_node *node) {
    unsigned members = 0;
    for (unsigned i = 0; i < node->replica_count; i++) members += node->replicas[i]->sync != KW_SYNC_OUT;
    return members < req->plan.replicas && replicas_are_lagging(node, false);
}

/* During a planned failover, the new primary has no replica until the old one follows it, however long that takes. */
static bool are_replicas_known(struct kw_worker *worker) {
    return kw_worker_now_us(worker) - worker->routes.topology_us >= SETTLED_US && !kw_durable_leaving_node(worker);
}

bool kw_durable_must_reject(struct kw_worker *worker, const struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    /* A redirect's target may still be listed as a replica, so its own replicas are not known yet. */
    return node && node->serves_slots && !node->failed && (lacks_replicas(req, node) || lacks_members(req, node)) &&
           are_replicas_known(worker);
}

bool kw_durable_reply_noreplicas(struct kw_worker *worker, struct kw_request *req) {
    const struct kw_node *node = kw_request_node(worker, req);
    if (!node || node->failed) return false;
    if (lacks_replicas(req, node)) {
        kw_request_reply_error(
            worker, req,
            "NOREPLICAS Node %s has %u of the %u replicas that 'durable' requires. The command did not run.",
            node->addr, live_replicas(node), req->plan.replicas);
    } else if (!kw_durable_is_recorded(worker, req->plan.replicas)) {
        kw_request_reply_error(worker, req,
                               "NOREPLICAS This proxy cannot register 'durable' with the metadata service. The command "
                               "did not run. Start a majority of the metadata nodes.");
    } else if (replicas_are_lagging(node, true)) {
        kw_request_reply_error(
            worker, req,
            "NOREPLICAS Node %s has too few up-to-date replicas ('durable' requires %u). The command did not run.",
            node->addr, req->plan.replicas);
    } else {
        return false;
    }
    return true;
}

/* ---- Migrating slots */

bool kw_durable_may_ask(struct kw_link *link, const struct kw_request *req) {
    if (!(req->plan.flags & KW_REQF_DURABLE) || kw_request_is_blocking(req))
        return true; /* a pop creates no missing key */
    if (req->attempt.target != link->node || !kw_link_is_durable(link)) return false;
    for (struct kw_link *other = link->node->all; other; other = other->next) {
        bool is_pending = other->confirm.sent_us && other->confirm.sent_us < req->attempt.sent_us;
        if (kw_link_is_durable(other) && (is_pending || kw_replica_acks_is_stuck(other, req->plan.replicas)))
            return false;
    }
    return true;
}
