/*
 * Simulated proxies, each with a client that writes to every shard. A proxy follows the slot map or the nodes,
 * whichever has the higher epoch, but ignores the claims of replaced primaries. It disconnects from a fenced primary,
 * but the request may reach it seconds late.
 *
 * Some clients are durable, and also read (seals.c). The others have opted out, and get their replies at once.
 */
#include <string.h>

#include "sim_events.h"

static event_fn write_next;

static void refresh_owner(struct proxy *proxy, int shard) {
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (sim.processes[NODE(i)].state != RUNNING || table_owner_epoch(i, shard) <= proxy->epoch[shard]) continue;
        if (proxy->replaced >> table_owner(i, shard) & 1) continue;
        proxy->owner[shard] = table_owner(i, shard);
        proxy->epoch[shard] = table_owner_epoch(i, shard);
    }
}

bool client_is_durable(int proxy, int shard) {
    return proxy == 0 && shard % 2 == 0;
}

static void write_next(int nth, int shard, uint64_t b KW_UNUSED) {
    struct proxy *proxy = &sim.proxies[nth];
    int node = proxy->owner[shard];
    if (!sim.writes || proxy->pending_node[shard] != NONE) return;
    if (node == proxy->fenced || sim.processes[NODE(node)].state == DEAD) {
        refresh_owner(proxy, shard);
        sim_post(NONE, 5 + sim_pick(40), write_next, nth, shard, 0);
        return;
    }
    proxy->pending_node[shard] = node;
    sim_post(NODE(node), sim_pick(2), node_write, node, nth, proxy->link[node]);
}

/* Drops the connection to the node. A late reply is discarded, and the pending write is in doubt. */
void proxy_disconnect(int nth, int node, uint64_t b KW_UNUSED) {
    struct proxy *proxy = &sim.proxies[nth];
    int shard = sim.nodes[node].shard;
    proxy->link[node]++;
    if (proxy->pending_node[shard] != node) return;
    proxy->pending_node[shard] = NONE;
    sim_post(NONE, sim_pick(20), write_next, nth, shard, 0);
}

void client_on_reply(int nth, int from, uint64_t b) {
    struct proxy *proxy = &sim.proxies[nth];
    int node = from & 0xffff, shard = sim.nodes[node].shard;
    if (proxy->link[node] != (uint32_t)b || proxy->pending_node[shard] != node) return;
    proxy->pending_node[shard] = NONE;
    if (from >> 16) { /* MOVED, or CLUSTERDOWN */
        refresh_owner(proxy, shard);
        sim_post(NONE, 1 + sim_pick(20), write_next, nth, shard, 0);
        return;
    }
    struct item *item = &sim.items[b >> 32];
    item->acked = true;
    check_ack(item);
    sim_post(NONE, 3 + sim_pick(40), write_next, nth, shard, 0);
}

/* ---- Fencing */

static void report_fenced(int nth, int a KW_UNUSED, uint64_t version) {
    leader_fenced(nth, version);
}

/* `push` has the push sequence number in its upper 32 bits and the operation's version in the lower 32. NODES_MAX is
 * added to a node that is only suspect. */
static void on_fence_push(int nth, int node, uint64_t push) {
    struct proxy *proxy = &sim.proxies[nth];
    if (push < proxy->last_push) return;
    proxy->last_push = push;
    bool is_suspect = node >= NODES_MAX;
    if (node != NONE && !is_suspect) proxy_disconnect(nth, node, 0);
    proxy->fenced = is_suspect ? node - NODES_MAX : node;
    /* A real proxy also finishes its durable writes before a planned failover. Safety must not depend on that. */
    if ((uint32_t)push && !sim_chance(sim.loss)) sim_post(NONE, sim_delay_ms(), report_fenced, nth, 0, (uint32_t)push);
}

static void on_replaced_push(int nth, int mask, uint64_t b KW_UNUSED) {
    sim.proxies[nth].replaced = (unsigned)mask;
}

static void on_map_push(int nth, int shard, uint64_t epoch) {
    struct proxy *proxy = &sim.proxies[nth];
    int owner = shard >> 8;
    shard &= 0xff;
    if (epoch < proxy->epoch[shard] && !(proxy->replaced >> proxy->owner[shard] & 1)) return;
    proxy->owner[shard] = owner;
    proxy->epoch[shard] = epoch;
}

static uint64_t push_delay_ms(void) {
    if (sim_chance(sim.loss)) return sim_pick(4000);
    return sim_chance(50) ? sim_pick(1000) : 1 + sim_pick(8);
}

/* The map must arrive before the fence is lifted, or a write could reach the old primary in between. */
void proxies_push(void) {
    bool fence = sim.op_version && sim.op.reason != KW_FAILOVER_PLANNED;
    uint64_t push = (uint64_t)++sim.pushes << 32 | sim.op_version;
    int replaced = 0;
    for (unsigned i = 0; i < sim.map->node_count; i++)
        replaced |= sim.map->nodes[i].replaced << node_index(sim.map->nodes[i].id);
    for (int nth = 0; nth < PROXIES; nth++) {
        uint64_t due = sim.now_ms + push_delay_ms(), in_ms;
        if (due < sim.proxies[nth].push_ms) due = sim.proxies[nth].push_ms;
        sim.proxies[nth].push_ms = due;
        in_ms = due - sim.now_ms;
        sim_post(NONE, in_ms, on_replaced_push, nth, replaced, 0);
        for (int shard = 0; shard < (int)sim.shards; shard++) {
            int index = kw_map_find(sim.map, sim.nodes[sim.primary[shard]].id);
            uint64_t epoch = sim.map->nodes[index].config_epoch;
            sim_post(NONE, in_ms, on_map_push, nth, shard | sim.primary[shard] << 8, epoch);
        }
        sim_post(NONE, in_ms, on_fence_push, nth,
                 fence ? node_index(sim.op.from) + NODES_MAX * (sim.op.step == KW_FAILOVER_FENCE) : NONE, push);
    }
}

void clients_start(void) {
    for (int nth = 0; nth < PROXIES; nth++) {
        struct proxy *proxy = &sim.proxies[nth];
        *proxy = (struct proxy){.fenced = NONE};
        for (int i = 0; i < NODES_MAX; i++) proxy->link[i] = 1;
        for (int shard = 0; shard < (int)sim.shards; shard++) {
            proxy->owner[shard] = sim.primary[shard];
            proxy->epoch[shard] = (uint64_t)shard + 1;
            proxy->pending_node[shard] = NONE;
            sim_post(NONE, sim_pick(40), write_next, nth, shard, 0);
        }
    }
}
