/* Checks the guarantee of the lease and the in-sync set (docs/concepts/consistency.md) while the simulation runs. */
#include <string.h>

#include "base/safety_times.h"
#include "sim_events.h"

enum { LOSS_MAX_MS = 2000 };

bool is_member(int nth) {
    return sim.map->nodes[kw_map_find(sim.map, sim.nodes[nth].id)].sync == KW_SYNC_IN;
}

/* A frozen node counts, because it may thaw at any moment. */
void check_exclusion(int nth) {
    int shard = sim.nodes[nth].shard;
    if (sim.guarantees[shard].forced || !node_serves(nth)) return;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (i != nth && sim.nodes[i].shard == shard && node_serves(i)) sim_fail("a shard has two serving primaries");
    }
}

void check_fence(int nth) {
    if (!sim.guarantees[sim.nodes[nth].shard].disturbed) sim_fail("a primary was fenced in a healthy shard");
}

/* A restarted primary has no members, but no lease either. */
void check_members(int shard) {
    const struct kw_lease_rule *rule = sim.nodes[sim.primary[shard]].rule;
    if (rule->replica || !rule->started || sim.guarantees[shard].forced) return;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        bool listed = sim.nodes[i].shard != shard || !is_member(i);
        for (unsigned at = 0; !listed && at < rule->member_count; at++)
            listed = strcmp(rule->members[at].id.bytes, sim.nodes[i].id) == 0;
        if (!listed) sim_fail("a primary's lease does not depend on a member of the in-sync set");
        if (sim.nodes[i].shard != shard || !is_member(i) || !node_is_eligible(i)) continue;
        long long owed_offset = sim.map->nodes[kw_map_find(sim.map, sim.nodes[i].id)].owed_offset;
        if (node_offset(i) < rule->covered_offset && owed_offset <= rule->covered_offset)
            sim_fail("a member could be promoted without the writes of a confirmed transaction");
    }
}

/* Returns true if the shard has more than one replica. */
static bool has_several_replicas(int shard) {
    unsigned nodes = 0;
    for (unsigned i = 0; i < sim.nodes_count; i++) nodes += sim.nodes[i].shard == shard;
    return nodes > 2;
}

/*
 * Takes the primary's last write for the step of a transaction, from a proxy of release 0.2 whose map is as old as it
 * can be. That proxy asks the primary for its members only if it knows of none.
 */
static void note_skipped_replicas(int primary) {
    int shard = sim.nodes[primary].shard;
    bool asks_primary = !has_several_replicas(shard) && sim.defect != TRUSTS_AN_EMPTY_SET;
    if (asks_primary && sim.nodes[primary].rule->member_count > 0) return;
    for (struct node *node = sim.nodes; node < sim.nodes + sim.nodes_count; node++) {
        bool is_awaited = node->sync > KW_SYNC_OUT && sim.now_ms >= node->awaited_ms + KW_HEARTBEAT_OVERDUE_MS;
        if (node->shard != shard || is_awaited) continue;
        node->skipped_write = sim.nodes[primary].head;
        if (node->sync == KW_SYNC_IN && primary == sim.primary[shard])
            sim_fail("a transaction does not wait for a member");
    }
}

static void kill_behind_joiner(int shard, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    if (!sim.healed) node_kill(sim.primary[shard]);
}

void check_joins(void) {
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        struct node *node = &sim.nodes[i];
        enum kw_sync before = node->sync;
        node->sync = sim.map->nodes[kw_map_find(sim.map, node->id)].sync;
        if (before <= KW_SYNC_OUT) node->awaited_ms = sim.now_ms;
        if (before == KW_SYNC_IN || node->sync != KW_SYNC_IN) continue;
        if (sim.delays_joins && node->shard == 0) {
            sim.delays_joins = false;
            sim_post(NONE, 0, kill_behind_joiner, node->shard, 0, 0);
        }
        const struct item *skipped = &sim.items[node->skipped_write];
        if (node->linked && node->replid == skipped->replid && node_offset(i) < skipped->offset)
            sim_fail("a replica has joined the in-sync set without a committed transaction");
    }
}

void note_copies(int shard) {
    bool intact = false;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        bool in_sync = sim.nodes[i].shard == shard && (i == sim.primary[shard] || is_member(i));
        intact |= in_sync && !sim.nodes[i].wiped;
    }
    sim.guarantees[shard].wiped |= !intact;
}

/* Returns true if a primary whose newest item is `head` has lost a write up to the confirmed `item`. */
static bool lacks_confirmed(const struct guarantee *guarantee, int item, int head) {
    if (guarantee->forced || guarantee->wiped) return false;
    while (item >= 0 && !sim.items[item].write) item = sim.items[item].before;
    return item >= guarantee->waived && !history_contains(item, head);
}

/* A reply of a replaced primary may be released after its successor has started to serve. */
void check_confirmation(int item) {
    struct guarantee *guarantee = &sim.guarantees[sim.nodes[sim.items[item].node].shard];
    bool has_later_write = guarantee->last_write > item;
    if (has_later_write && lacks_confirmed(guarantee, item, guarantee->last_write))
        sim_fail("a client got a reply that a failover had taken back");
    if (item > guarantee->confirmed) guarantee->confirmed = item;
}

/*
 * Compares each lost write with the last one of the primary that ran it. A write's age does not include the time during
 * which that primary was frozen.
 */
void check_write(int nth) {
    struct node *node = &sim.nodes[nth];
    struct guarantee *guarantee = &sim.guarantees[node->shard];
    const struct item *last = &sim.items[guarantee->last_write];
    check_exclusion(nth);
    note_skipped_replicas(nth);
    if (lacks_confirmed(guarantee, guarantee->confirmed, node->head))
        sim_fail("a write was lost that a client had seen confirmed");
    if (guarantee->wiped) guarantee->waived = node->head;
    uint64_t term = kw_lease_rule_leads(node->rule) ? node->rule->order.term : 0; /* 0 while it steps down */
    bool same_term = term && guarantee->last_term == term;
    if (same_term && last->node != nth) sim_fail("two primaries ran writes in one term");
    if (same_term && guarantee->last_run == sim.processes[NODE(nth)].run &&
        !history_contains(guarantee->last_write, node->head))
        sim_fail("a running primary lost a write within its term");
    for (int at = guarantee->last_write; !guarantee->forced && !guarantee->wiped; at = sim.items[at].before) {
        const struct item *item = &sim.items[at];
        if (item->before < 0 || history_contains(at, node->head)) break;
        if (!item->write) continue;
        if (item->replid != last->replid) last = item;
        if (last->running_ms - item->running_ms > LOSS_MAX_MS) sim_fail("a write older than two seconds was lost");
    }
    if (sim.items[node->head].lacks_keys && !guarantee->forced && !guarantee->wiped)
        sim_fail("a primary serves slots whose keys were deleted");
    sim.items[node->head].lacks_keys = false;
    guarantee->last_write = node->head;
    guarantee->last_term = term;
    guarantee->last_run = sim.processes[NODE(nth)].run;
    guarantee->wiped = node->wiped = node->is_unproven = false;
}
