/* Marks writes as durable, and admits them only while their node has enough replicas. */
#include "proxy/request/durable/durable.h"

#include <sys/param.h>

#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/order/queue.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/upstream/link.h"

/* After a failover, the topology lists a node's replicas slightly late. */
enum { SETTLED_US = 1000 * 1000 };

static bool writes(const struct kw_request *req) {
    return kw_request_is_write(req) && req->plan.cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE);
}

static void set_active(struct kw_worker *worker, bool is_active) {
    if (worker->routes.durable == is_active) return;
    worker->routes.durable = is_active;
    worker->routes.seq++;
}

void kw_durable_activate(struct kw_worker *worker) {
    set_active(worker, true);
}

void kw_durable_mark(const struct kw_worker *worker, struct kw_request *req) {
    KW_ASSERT(req->pipeline);
    req->plan.durability = kw_durable_required(worker, req);
    if (kw_durability_is_set(req->plan.durability)) req->plan.flags |= KW_REQF_DURABLE;
}

static bool has_durable_writes(const struct kw_worker *worker) {
    if (worker->routes.has_durable_user || kw_durability_is_set(kw_server_limits(worker->server)->durable)) return true;
    return kw_durability_is_set(kw_families_strictest(kw_namespace_families())->durable);
}

struct kw_link *kw_durable_begin(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_worker *worker = pipeline->worker;
    set_active(worker, has_durable_writes(worker));
    if (worker->routes.durable && writes(req)) kw_durable_mark(worker, req);
    struct kw_link *before = req->order.prev ? req->order.prev->attempt.link : NULL;
    if (!before || kw_link_is_durable(before)) return before;
    /* Private and admin links always wait for earlier requests. */
    if (req->plan.flags & KW_REQF_DURABLE && before->kind < KW_LINK_ADMIN) kw_order_queue_close_fast_path(pipeline);
    return NULL;
}

/* ---- A number of replicas */

/* A primary's replicas, according to the topology. */
struct replica_counts {
    unsigned live;       /* the cluster does not consider them down; the other counts are of these */
    unsigned reachable;  /* they respond to this proxy */
    unsigned members;    /* they have not left the in-sync set */
    unsigned healthy;    /* both are true */
    uint64_t changed_us; /* when a live one last became unreachable or left the set */
};

static struct replica_counts count_replicas(const struct kw_node *node) {
    struct replica_counts counts = {0};
    for (unsigned i = 0; i < node->replica_count; i++) {
        const struct kw_node *replica = node->replicas[i];
        if (replica->failed) continue;
        counts.live++;
        bool is_reachable = !replica->outage.unreachable_us, is_member = replica->sync != KW_SYNC_OUT;
        counts.reachable += is_reachable;
        counts.members += is_member;
        counts.healthy += is_reachable && is_member;
        counts.changed_us = MAX(counts.changed_us, replica->outage.unreachable_us);
        if (!is_member) counts.changed_us = MAX(counts.changed_us, replica->acks.left_us);
    }
    return counts;
}

/*
 * Returns true if that many replicas are likely to confirm a write. The cluster takes long to declare a crashed replica
 * failed, and a write that ran in the meantime would be in doubt. But a replica outside the in-sync set, or one that
 * only this proxy cannot reach, may work. So it counts once it has confirmed a round without writes.
 */
static bool ensure_replicas(struct kw_node *node, struct kw_durability durability) {
    struct replica_counts counts = count_replicas(node);
    if (counts.healthy >= durability.replicas) return true;
    if (counts.live < durability.replicas) return false;
    if (node->acks.confirmed_us[durability.replicas - 1] > counts.changed_us) return true;

    if (node->failed) return false;
    kw_node_outage_probe(node); /* without its replica, the node may have no lease, which the client should be told */
    struct kw_link *link = kw_link_pool_pick(node, KW_LINK_DURABLE, 0);
    if (link) kw_replica_acks_probe(link, (struct kw_durability){.replicas = durability.replicas});
    return false;
}

/* How long the replicas have failed to confirm the writes on any link to their primary. */
enum lag { LAG_NONE, LAG_UNKNOWN, LAG_LATE, LAG_TIMED_OUT };

static enum lag find_lag(const struct kw_node *node, unsigned replicas) {
    enum lag worst = LAG_NONE;
    for (const struct kw_link *link = node->all; link; link = link->next) {
        const struct kw_replica_acks *confirm = &link->confirm;
        if (!kw_link_is_durable(link)) continue;
        enum lag lag = confirm->oldest.sent_us ? LAG_UNKNOWN : LAG_NONE;
        if (confirm->lacking.replicas > 0 && replicas >= confirm->lacking.replicas)
            lag = confirm->has_timed_out ? LAG_TIMED_OUT : LAG_LATE;
        worst = MAX(worst, lag);
    }
    return worst;
}

/* Returns true if a wait for that many replicas is pointless. */
static bool lacks_replicas(const struct kw_node *node, unsigned replicas) {
    struct replica_counts counts = count_replicas(node);
    if (counts.live < replicas) return true;
    if (counts.healthy >= replicas) return false;

    /* Neither this proxy nor the primary has a connection to a replica that has crashed. */
    enum lag lag = find_lag(node, replicas);
    bool has_crashed = counts.reachable < replicas && node->acks.online < replicas;
    if (has_crashed) return lag >= LAG_LATE;

    /* One that has left the set may be catching up, so it gets a whole request-timeout. A diverged one never does. */
    return counts.members < replicas && lag == LAG_TIMED_OUT;
}

/* ---- The in-sync set */

/* Returns what keeps failovers from protecting a write that the in-sync set has, and sets the `fix`. Otherwise, NULL.
 */
static const char *check_in_sync(const struct kw_node *node, const char **fix) {
    const struct kw_server *server = node->worker->server;
    if (!server->meta_sync) {
        *fix = "Set 'meta-nodes' on this proxy.";
        return "the metadata service";
    }
    if (server->may_lock_known && !server->may_lock) {
        *fix = "Run `keyway-cli attach`.";
        return "a cluster that is attached to the metadata service";
    }
    /* Without the module, its replicas would copy a primary that restarts without its data. */
    if (node->module == KW_MODULE_ABSENT) {
        *fix = "Add 'loadmodule' for keyway.so to that node's configuration.";
        return "the Keyway module on the primary";
    }
    return NULL;
}

static bool supports_in_sync(const struct kw_node *node) {
    const char *fix;
    return check_in_sync(node, &fix) == NULL;
}

/* ---- Admission */

static bool is_registered(const struct kw_worker *worker, struct kw_durability durability) {
    if (durability.in_sync && !worker->server->has_promised_in_sync) return false;
    return durability.replicas == 0 || kw_durable_is_recorded(worker, durability.replicas);
}

bool kw_durable_may_send(struct kw_node *node, struct kw_durability durability) {
    if (node->leaving || !is_registered(node->worker, durability)) return false;
    /* If only a redirect has shown this node's promotion so far, its in-sync set is unknown. */
    if (durability.in_sync && (node->role.is_replica || !supports_in_sync(node))) return false;
    return ensure_replicas(node, durability);
}

/*
 * Returns true if the link has no durable write in flight. A blocked one is unblocked, and then waits for the
 * successor. Otherwise, it could return just before the node is paused, which would be too late for its confirmation.
 */
static bool settle_link(const struct kw_link *link) {
    const struct kw_replica_acks *confirm = &link->confirm;
    if (confirm->unconfirmed || confirm->due_us || confirm->sent_us) return false;

    struct kw_request *req = link->head;
    while (req && req->plan.flags & KW_REQF_INTERNAL)
        req = req->attempt.link_next; /* such as the query before a watched EXEC */
    if (!req || !(req->plan.flags & KW_REQF_DURABLE)) return true;
    if (!kw_request_is_blocking(req)) return false;
    if (!req->pipeline) return true;                             /* its client has left, so it needs no confirmation */
    if (req == link->head && !link->node_client_id) return true; /* the node has denied CLIENT ID */

    kw_unblock_silently(req);
    return false;
}

const struct kw_node *kw_durable_leaving_node(const struct kw_worker *worker) {
    const struct kw_node *node = worker->nodes;
    while (node && !(node->leaving && node->in_topology)) node = node->next;
    return node;
}

bool kw_durable_settle(const struct kw_worker *worker) {
    const struct kw_node *node = kw_durable_leaving_node(worker);
    bool is_settled = true;
    for (const struct kw_link *link = node ? node->all : NULL; link; link = link->next) is_settled &= settle_link(link);
    return is_settled;
}

/* During a planned failover, the new primary has no replica until the old one follows it, however long that takes. */
static bool are_replicas_known(struct kw_worker *worker) {
    return kw_worker_now_us(worker) - worker->routes.topology_us >= SETTLED_US && !kw_durable_leaving_node(worker);
}

bool kw_durable_must_reject(const struct kw_node *node, struct kw_durability durability) {
    /* A redirect's target may still be listed as a replica, so its own replicas are not known yet. */
    if (!node || !node->serves_slots || node->failed) return false;
    if (durability.in_sync && !supports_in_sync(node)) return true;
    return lacks_replicas(node, durability.replicas) && are_replicas_known(node->worker);
}

static bool members_lag(const struct kw_node *node) {
    for (const struct kw_link *link = node->all; link; link = link->next) {
        if (kw_link_is_durable(link) && link->confirm.lacking.in_sync) return true;
    }
    return false;
}

bool kw_durable_explain(const struct kw_node *node, struct kw_durability durability, const char *outcome,
                        struct kw_str *text) {
    if (!node || node->failed) return false;
    const char *fix = NULL, *missing = durability.in_sync ? check_in_sync(node, &fix) : NULL;
    unsigned replicas = durability.replicas, live = count_replicas(node).live;
    if (missing) {
        kw_str_printf(text, "NOREPLICAS Cannot write to node %s, because 'durable in-sync' requires %s. %s %s",
                      node->addr, missing, outcome, fix);
    } else if (live < replicas) {
        kw_str_printf(text, "NOREPLICAS Node %s has %u of the %u replicas that 'durable' requires. %s", node->addr,
                      live, replicas, outcome);
    } else if (!is_registered(node->worker, durability)) {
        kw_str_printf(text,
                      "NOREPLICAS This proxy cannot register 'durable' with the metadata service. %s Start a majority "
                      "of the metadata nodes.",
                      outcome);
    } else if (durability.in_sync && members_lag(node)) {
        kw_str_printf(text,
                      "NOREPLICAS An in-sync replica of node %s does not confirm writes, and the metadata service has "
                      "not removed it from the in-sync set. %s Run `keyway-cli status`.",
                      node->addr, outcome);
    } else if (replicas > 0 && find_lag(node, replicas) != LAG_NONE) {
        kw_str_printf(text, "NOREPLICAS Node %s has too few up-to-date replicas ('durable' requires %u). %s",
                      node->addr, replicas, outcome);
    } else {
        return false;
    }
    return true;
}

bool kw_durable_reply_noreplicas(struct kw_worker *worker, struct kw_request *req) {
    struct kw_str text = {0};
    bool is_cause =
        kw_durable_explain(kw_request_node(worker, req), req->plan.durability, "The command did not run.", &text);
    if (is_cause) kw_request_reply_error(worker, req, "%s", text.data);
    kw_str_deinit(&text);
    return is_cause;
}

/* ---- Migrating slots */

bool kw_durable_may_ask(struct kw_link *link, struct kw_request *req) {
    if (!(req->plan.flags & KW_REQF_DURABLE) || kw_request_is_blocking(req))
        return true; /* a pop creates no missing key */
    if (!kw_link_is_durable(link)) return false;
    if (req->attempt.target != link->node || !req->first_ask_us) {
        req->first_ask_us = kw_worker_now_us(link->worker);
        return false;
    }
    for (struct kw_link *other = link->node->all; other; other = other->next) {
        if (!kw_link_is_durable(other)) continue;
        if (kw_replica_acks_is_pending(&other->confirm, req->first_ask_us)) return false;
        if (kw_replica_acks_is_stuck(other, req->plan.durability)) return false;
    }
    req->first_ask_us = 0;
    return true;
}
