/* Marks writes as durable and reads as checked, and admits a write only while its node can confirm it. */
#include "proxy/request/durable/durable.h"

#include <sys/param.h>

#include "base/safety_times.h"
#include "proxy/core/features.h"
#include "proxy/core/pipeline.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/upstream/link.h"

/* After a failover, the topology lists a node's replicas slightly late. */
enum { SETTLED_US = 1000 * 1000 };

/* A replica that only this proxy cannot reach reports through its primary well within this time. */
enum { LATE_US = 500 * 1000 };

void kw_durable_mark(const struct kw_worker *worker, struct kw_request *req) {
    KW_ASSERT(req->pipeline);
    req->plan.durability = kw_durable_required(worker, req);
    if (kw_durability_is_set(req->plan.durability)) req->plan.flags |= KW_REQF_DURABLE;
}

/* Another module's command that has keys, and does not say that it only reads, may write. */
static KW_INLINE bool may_write(const struct kw_request *req) {
    const struct kw_command *cmd = req->plan.cmd;
    if (req->plan.flags & KW_REQF_READONLY) return false;
    return cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE) ||
           (cmd->origin == KW_COMMAND_LEARNED && req->plan.slot >= 0);
}

/* A transaction that writes has been marked already. Messages and commands such as INFO show no data. */
KW_INLINE void kw_durable_begin(const struct kw_worker *worker, struct kw_request *req) {
    struct kw_durability level = req->plan.durability = kw_durable_required(worker, req);
    uint32_t flags = req->plan.flags;
    if (!kw_durability_is_set(level) || flags & KW_REQF_DURABLE || kw_request_is_message(req)) return;
    if (may_write(req))
        req->plan.flags |= KW_REQF_DURABLE;
    else if (req->plan.cmd->flags & KW_CMD_READONLY || flags & KW_REQF_RUNS_SCRIPTS || req->plan.skipped_replies)
        req->plan.flags |= KW_REQF_CHECKED;
}

/* ---- A number of replicas */

/* A primary's replicas, according to the topology. */
struct replica_counts {
    unsigned live;       /* the cluster does not consider them down; the other counts are of these */
    unsigned running;    /* they respond to this proxy, or accept its connections, as a frozen one does */
    unsigned members;    /* they have not left the in-sync set */
    unsigned healthy;    /* they respond, and are members */
    uint64_t changed_us; /* when a live one last became unreachable or left the set */
};

static struct replica_counts count_replicas(const struct kw_node *node) {
    struct replica_counts counts = {0};
    for (unsigned i = 0; i < node->replica_count; i++) {
        const struct kw_node *replica = node->replicas[i];
        if (replica->failed) continue;
        counts.live++;
        bool is_reachable = !replica->outage.unreachable_us, is_member = replica->sync != KW_SYNC_OUT;
        counts.running += is_reachable || replica->failures == 0;
        counts.members += is_member;
        counts.healthy += is_reachable && is_member;
        counts.changed_us = MAX(counts.changed_us, replica->outage.unreachable_us);
        if (!is_member) counts.changed_us = MAX(counts.changed_us, replica->role.left_us);
    }
    return counts;
}

/*
 * Returns true if that many replicas are likely to confirm a write. The cluster takes long to declare a crashed replica
 * failed, and a write that ran in the meantime would be in doubt. But a replica outside the in-sync set, or one that
 * only this proxy cannot reach, may work. So it counts once it has confirmed a seal without writes.
 */
static bool ensure_replicas(struct kw_node *node, struct kw_durability durability) {
    struct replica_counts counts = count_replicas(node);
    if (counts.healthy >= durability.replicas) return true;
    if (counts.live < durability.replicas) return false;
    if (node->seals.shard.levels[durability.replicas].met_us > counts.changed_us) return true;

    if (node->failed) return false;
    kw_node_outage_probe(node); /* without its replica, the node may have no lease, which the client should be told */
    kw_link_seals_repeat(node);
    return false;
}

/* Returns true if a wait for that many replicas is pointless. */
static bool lacks_replicas(const struct kw_node *node, unsigned replicas) {
    struct replica_counts counts = count_replicas(node);
    if (counts.live < replicas) return true;
    if (counts.healthy >= replicas) return false;

    uint64_t lag_us = kw_order_confirm_lag_us(&node->seals.shard, replicas);
    if (counts.running < replicas) return lag_us >= LATE_US; /* it has probably crashed */

    /* One that has left the set may be catching up, so it gets a whole request-timeout. A diverged one never does. */
    return counts.members < replicas && lag_us >= kw_request_timeout_us(node->worker);
}

/* ---- What an explicit level needs */

/* Returns what keeps such a write from being protected, and sets the `fix`. Otherwise, returns NULL. */
static const char *find_missing(const struct kw_node *node, struct kw_durability durability, const char **fix) {
    const struct kw_server *server = node->worker->server;
    if (durability.in_sync && !server->meta_sync) {
        *fix = "Set 'meta-nodes' on this proxy.";
        return "the metadata service";
    }
    if (durability.in_sync && server->may_lock_known && !server->may_lock) {
        *fix = "Run `keyway-cli attach`.";
        return "a cluster that is attached to the metadata service";
    }
    if (kw_durability_is_explicit(durability) && node->module == KW_MODULE_ABSENT) {
        *fix = "Add 'loadmodule' for keyway.so to that node's configuration.";
        return "the Keyway module on the primary";
    }
    return NULL;
}

static bool is_supported(const struct kw_node *node, struct kw_durability durability) {
    const char *fix;
    return find_missing(node, durability, &fix) == NULL;
}

/* ---- Admission */

static bool is_registered(const struct kw_worker *worker, struct kw_durability durability) {
    if (durability.in_sync && !worker->server->has_promised_in_sync) return false;
    return durability.replicas == 0 || kw_durable_is_recorded(worker, durability.replicas);
}

static KW_NOINLINE bool is_handing_over(const struct kw_node *node) {
    return node->leaving && kw_worker_now_us(node->worker) - node->role.leaving_us < KW_FAILOVER_LEAVING_MS * 1000ULL;
}

static bool is_stuck(const struct kw_node *node, struct kw_durability durability) {
    return kw_order_confirm_is_stuck(&node->seals.shard, durability, kw_worker_now_us(node->worker));
}

static KW_NOINLINE bool may_send_explicit(struct kw_node *node, struct kw_durability durability) {
    if (!is_registered(node->worker, durability) || !is_supported(node, durability)) return false;
    if (!ensure_replicas(node, durability)) return false;
    if (!is_stuck(node, durability)) return true;
    kw_node_outage_probe(node);
    kw_link_seals_repeat(node);
    return false;
}

KW_INLINE bool kw_durable_may_send(struct kw_node *node, struct kw_durability durability) {
    if (KW_UNLIKELY(node->leaving) && is_handing_over(node)) return false;
    return KW_LIKELY(!kw_durability_is_explicit(durability)) || may_send_explicit(node, durability);
}

static bool has_durable_write(const struct kw_request *list) {
    while (list && !(list->plan.flags & KW_REQF_DURABLE && list->pipeline)) list = list->attempt.link_next;
    return list != NULL;
}

/*
 * Returns true if no client waits for a durable write on the link. A blocked one is unblocked, and then waits for the
 * successor. Otherwise, it could return just before the node is paused, which would be too late for its seal.
 */
static bool settle_link(const struct kw_link *link) {
    if (has_durable_write(link->seals.unsealed.head) || has_durable_write(link->seals.numbered.head)) return false;
    if (!has_durable_write(link->head)) return true;

    struct kw_request *req = link->head;
    while (req->plan.flags & KW_REQF_INTERNAL) req = req->attempt.link_next;
    if (!kw_request_is_blocking(req)) return false;
    if (req == link->head && !link->node_client_id) return true; /* the node has denied CLIENT ID */

    kw_unblock_silently(req);
    return false;
}

bool kw_durable_is_handing_over(const struct kw_worker *worker) {
    const struct kw_node *node = worker->routes.leaving;
    return node && is_handing_over(node);
}

/*
 * Each new leader starts its time limits over, and can outlast the hold. If a gap between two writes counted as settled
 * then, it would pause the node with the next one in flight. Without the report, it cancels the failover.
 */
bool kw_durable_settle(const struct kw_worker *worker) {
    const struct kw_node *node = worker->routes.leaving;
    if (!node) return true;
    if (!is_handing_over(node)) return false;
    bool is_settled = node->seals.steps == 0 && !kw_features.needs_leaving_node(worker);
    for (const struct kw_link *link = node->all; link; link = link->next) is_settled &= settle_link(link);
    return is_settled;
}

/* During a planned failover, the new primary has no replica until the old one follows it, however long that takes. */
static bool are_replicas_known(struct kw_worker *worker) {
    return kw_worker_now_us(worker) - worker->routes.topology_us >= SETTLED_US && !worker->routes.leaving;
}

bool kw_durable_must_reject(const struct kw_node *node, struct kw_durability durability) {
    /* A redirect's target may still be listed as a replica, so its own replicas are not known yet. */
    if (!node || !node->serves_slots || node->failed) return false;
    if (!is_supported(node, durability)) return true;
    return lacks_replicas(node, durability.replicas) && are_replicas_known(node->worker);
}

bool kw_durable_explain(const struct kw_node *node, struct kw_durability durability, const char *outcome,
                        struct kw_str *text) {
    if (!node || node->failed) return false;
    const char *fix = NULL, *missing = find_missing(node, durability, &fix);
    unsigned replicas = durability.replicas, live = count_replicas(node).live;
    if (missing) {
        kw_str_printf(text, "NOREPLICAS Cannot write to node %s, because 'durable %s' requires %s. %s %s", node->addr,
                      kw_durability_names[durability.in_sync ? KW_DURABLE_IN_SYNC : replicas], missing, outcome, fix);
    } else if (live < replicas) {
        kw_str_printf(text, "NOREPLICAS Node %s has %u of the %u replicas that 'durable' requires. %s", node->addr,
                      live, replicas, outcome);
    } else if (!is_registered(node->worker, durability)) {
        kw_str_printf(text,
                      "NOREPLICAS This proxy cannot register 'durable' with the metadata service. %s Start a majority "
                      "of the metadata nodes.",
                      outcome);
    } else if (is_stuck(node, (struct kw_durability){.in_sync = durability.in_sync})) {
        kw_str_printf(text,
                      "NOREPLICAS An in-sync replica of node %s does not confirm writes, and the metadata service has "
                      "not removed it from the in-sync set. %s Run `keyway-cli status`.",
                      node->addr, outcome);
    } else if (replicas > 0 && node->seals.shard.levels[replicas].pending) {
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
