/* Checks the guarantee of the lease and the in-sync set (docs/concepts/consistency.md) while the simulation runs. */
#include <string.h>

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
    const kw_lease_rule *rule = sim.nodes[sim.primary[shard]].rule;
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

void note_copies(int shard) {
    bool intact = false;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        bool in_sync = sim.nodes[i].shard == shard && (i == sim.primary[shard] || is_member(i));
        intact |= in_sync && !sim.nodes[i].wiped;
    }
    sim.guarantees[shard].wiped |= !intact;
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
    uint64_t term = kw_rule_leads(node->rule) ? node->rule->order.term : 0; /* 0 while it steps down */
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
