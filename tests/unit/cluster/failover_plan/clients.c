/*
 * Proxies, and a client of each that writes to every shard. A proxy believes the map and the nodes, whichever has the
 * later epoch. It leaves a fenced primary within the lease, late or early: it closes its links, so that an answer which
 * comes after that reaches no client.
 */
#include <string.h>

#include "cluster/topology/lease.h"
#include "sim_events.h"

static event_fn write_next;

static void look_around(struct proxy *proxy, int shard) {
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        const struct node *node = &sim.nodes[i];
        if (sim.processes[NODE(i)].state != RUNS || node->owner_epoch[shard] <= proxy->epoch[shard]) continue;
        proxy->owner[shard] = node->owner[shard];
        proxy->epoch[shard] = node->owner_epoch[shard];
    }
}

static void write_next(int nth, int shard, uint64_t b KW_UNUSED) {
    struct proxy *proxy = &sim.proxies[nth];
    int node = proxy->owner[shard];
    if (!sim.writes || proxy->waits_at[shard] != NOBODY) return;
    if (node == proxy->fenced || sim.processes[NODE(node)].state == DEAD) {
        look_around(proxy, shard);
        sim_post(NOBODY, 5 + sim_pick(40), write_next, nth, shard, 0);
        return;
    }
    proxy->waits_at[shard] = node;
    sim_post(NODE(node), sim_pick(2), node_write, node, nth, proxy->link[node]);
}

/* Its link to the node is gone: an answer that comes later is nobody's, and what was asked for is in doubt. */
void proxy_loses(int nth, int node, uint64_t b KW_UNUSED) {
    struct proxy *proxy = &sim.proxies[nth];
    int shard = sim.nodes[node].shard;
    proxy->link[node]++;
    if (proxy->waits_at[shard] != node) return;
    proxy->waits_at[shard] = NOBODY;
    sim_post(NOBODY, sim_pick(20), write_next, nth, shard, 0);
}

void client_hears(int nth, int from, uint64_t b) {
    struct proxy *proxy = &sim.proxies[nth];
    int node = from & 0xffff, shard = sim.nodes[node].shard;
    if (proxy->link[node] != (uint32_t)b || proxy->waits_at[shard] != node) return;
    proxy->waits_at[shard] = NOBODY;
    if (from >> 16) { /* MOVED, or CLUSTERDOWN */
        look_around(proxy, shard);
        sim_post(NOBODY, 1 + sim_pick(20), write_next, nth, shard, 0);
        return;
    }
    struct item *item = &sim.items[b >> 32];
    item->acked = true;
    judge_ack(item);
    sim_post(NOBODY, 3 + sim_pick(40), write_next, nth, shard, 0);
}

/* ---- fences */

static void report(int nth, int a KW_UNUSED, uint64_t version) {
    leader_fenced(nth, version);
}

/* `told`: which of the pushes it is, and in its lower half the operation's version. */
static void obey(int nth, int node, uint64_t told) {
    struct proxy *proxy = &sim.proxies[nth];
    if (told < proxy->told) return;
    proxy->told = told;
    if (node != NOBODY && proxy->fenced != node) proxy_loses(nth, node, 0);
    proxy->fenced = node;
    /* A planned failover only keeps durable writes away, of which there are none here. */
    if ((uint32_t)told && !sim_chance(sim.loss)) sim_post(NOBODY, sim_way(), report, nth, 0, (uint32_t)told);
}

static void take_map(int nth, int shard, uint64_t epoch) {
    struct proxy *proxy = &sim.proxies[nth];
    int owner = shard >> 8;
    shard &= 0xff;
    if (epoch < proxy->epoch[shard]) return;
    proxy->owner[shard] = owner;
    proxy->epoch[shard] = epoch;
}

static uint64_t slow(void) {
    if (sim_chance(sim.loss)) return sim_pick(kw_lease_ms(0) - 100);
    return sim_chance(50) ? sim_pick(1000) : 1 + sim_pick(8);
}

/* The map comes before the news that a fence is lifted, or a write would go to the old primary in between. */
void proxies_told(void) {
    bool fence = sim.op_version && sim.op.reason != KW_FAILOVER_PLANNED;
    uint64_t told = (uint64_t)++sim.pushes << 32 | sim.op_version;
    for (int nth = 0; nth < PROXIES; nth++) {
        uint64_t due = sim.now_ms + slow(), in_ms;
        if (due < sim.proxies[nth].hears_ms) due = sim.proxies[nth].hears_ms;
        sim.proxies[nth].hears_ms = due;
        in_ms = due - sim.now_ms;
        for (int shard = 0; shard < (int)sim.shards; shard++) {
            int index = kw_map_find(sim.map, sim.nodes[sim.primary[shard]].id);
            uint64_t epoch = sim.map->nodes[index].config_epoch;
            sim_post(NOBODY, in_ms, take_map, nth, shard | sim.primary[shard] << 8, epoch);
        }
        sim_post(NOBODY, in_ms, obey, nth, fence ? node_of(sim.op.from) : NOBODY, told);
    }
}

void clients_begin(void) {
    for (int nth = 0; nth < PROXIES; nth++) {
        struct proxy *proxy = &sim.proxies[nth];
        *proxy = (struct proxy){.fenced = NOBODY};
        for (int i = 0; i < NODES_MAX; i++) proxy->link[i] = 1;
        for (int shard = 0; shard < (int)sim.shards; shard++) {
            proxy->owner[shard] = sim.primary[shard];
            proxy->epoch[shard] = (uint64_t)shard + 1;
            proxy->waits_at[shard] = NOBODY;
            sim_post(NOBODY, sim_pick(40), write_next, nth, shard, 0);
        }
    }
}
