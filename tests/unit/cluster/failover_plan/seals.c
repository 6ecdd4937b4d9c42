/*
 * A model of the seals (docs/internals/durability.md), as far as a failover depends on them. It takes the members and
 * the leader's cover from the node's real lease. The order simulator runs the code of the proxy and the module.
 *
 * A durable client has one request per shard in flight. Its reply waits until every member in the latest receipt has
 * the item, or the primary confirms it. Every read counts as dirty, because each client writes to all slots.
 */
#include "sim_events.h"

enum { REPEAT_MS = 10 };

struct held_reply {
    int node, item;
    unsigned replid; /* stands for the epoch */
    bool has_receipt, is_covered;
    unsigned members; /* a mask of nodes */
};

static struct held_reply held_replies[PROXIES][SHARDS_MAX];

static bool is_in_epoch(int nth, const struct held_reply *reply) {
    return sim.processes[NODE(nth)].state == RUNNING && !node_is_busy(nth) && sim.nodes[nth].replid == reply->replid;
}

/* Sends a seal. A primary that is fenced, or cannot record its append-only file, returns no useful receipt. */
static void take_receipt(struct held_reply *reply) {
    const struct node *primary = &sim.nodes[reply->node];
    if (!is_in_epoch(reply->node, reply) || !primary->primary) return;
    if (host_lacks_lease(reply->node) || primary->disk_is_full) return;

    reply->has_receipt = true;
    reply->is_covered = primary->rule->covered_offset >= sim.items[reply->item].offset;
    reply->members = 0;
    for (unsigned i = 0; i < primary->rule->member_count; i++)
        reply->members |= 1U << (unsigned)node_index(primary->rule->members[i].id.bytes);
}

/* A replica that has rejected a write reports nothing. */
static bool has_applied(int nth, const struct held_reply *reply) {
    const struct node *replica = &sim.nodes[nth];
    if (!is_in_epoch(nth, reply) || !replica->linked || replica->differs_ms != 0) return false;
    node_catch_up(nth);
    return history_contains(reply->item, replica->head);
}

static bool is_confirmed(const struct held_reply *reply) {
    if (!reply->has_receipt) return false;
    if (reply->is_covered || sim.defect == TRUSTS_ITS_COPY) return true;
    for (unsigned i = 0; i < sim.nodes_count; i++) {
        bool is_awaited = (reply->members >> i & 1U) != 0;
        if (is_awaited && !has_applied((int)i, reply)) return false;
    }
    return true;
}

static void poll_reply(int proxy, int node, uint64_t link) {
    int shard = sim.nodes[node].shard;
    struct held_reply *reply = &held_replies[proxy][shard];
    if (sim.proxies[proxy].link[node] != link) return; /* the outcome is in doubt */

    /* A node that has stepped down or restarted confirms nothing more, so the proxy gives the request up. */
    if (!is_confirmed(reply) && (!sim.nodes[node].primary || sim.nodes[node].replid != reply->replid)) {
        proxy_disconnect(proxy, node, 0);
        return;
    }
    take_receipt(reply);
    if (!is_confirmed(reply)) {
        sim_post(NONE, 1 + sim_pick(REPEAT_MS), poll_reply, proxy, node, link);
        return;
    }

    /* A primary without a lease promises nothing. */
    if (sim.nodes[node].rule->enabled) check_confirmation(reply->item);
    client_on_reply(proxy, node, link | (uint64_t)reply->item << 32U);
}

void seals_hold(int proxy, int node, uint64_t link) {
    if (sim.proxies[proxy].link[node] != link) return;
    struct held_reply *reply = &held_replies[proxy][sim.nodes[node].shard];
    *reply = (struct held_reply){.node = node, .item = sim.nodes[node].head, .replid = sim.nodes[node].replid};

    /* For the lease and the record of the append-only file, a seal has the effect of WAIT. */
    (void)server_accepts(node, true, (const char *[]){"WAIT", NULL});
    take_receipt(reply);
    sim_post(NONE, sim_pick(3), poll_reply, proxy, node, link);
}
