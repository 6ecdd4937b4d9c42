/*
 * Logs a summary of the changes between two published topologies: totals, slots with a new owner, and nodes that
 * joined, left, failed or recovered. Each kind is limited to MAX_LINES lines.
 */
#include <string.h>

#include "base/log.h"
#include "cluster/topology/topology.h"

enum { MAX_LINES = 8 };

/* Slots that moved from one node to another. -1 means no owner. */
struct move {
    int from; /* index in the old topology */
    int to;   /* index in the new one */
    unsigned slots;
};

static bool same_node(const struct kw_topology *old, int from, const struct kw_topology *fresh, int to) {
    if (from < 0 || to < 0) return from == to;
    return strcmp(old->nodes[from].id, fresh->nodes[to].id) == 0;
}

/*
 * Groups changed slots by old and new owner, storing up to `max` groups. Returns their count, or max + 1 on overflow.
 */
static unsigned collect_moves(const struct kw_topology *old, const struct kw_topology *fresh, struct move *moves,
                              unsigned max) {
    unsigned count = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int from = old->owner[slot], to = fresh->owner[slot];
        if (same_node(old, from, fresh, to)) continue;
        unsigned i = 0;
        while (i < count && i < max && !(moves[i].from == from && moves[i].to == to)) i++;
        if (i == max) {
            count = max + 1;
        } else if (i == count) {
            moves[count++] = (struct move){from, to, 1};
        } else {
            moves[i].slots++;
        }
    }
    return count;
}

static const char *plural(unsigned count) {
    return count == 1 ? "" : "s";
}

static void log_move(const struct kw_topology *old, const struct kw_topology *fresh, const struct move *move) {
    if (move->from < 0) {
        kw_log(KW_LOG_NOTICE, "Node %s now serves %u previously unassigned slot%s.", fresh->nodes[move->to].addr,
               move->slots, plural(move->slots));
    } else if (move->to < 0) {
        kw_log(KW_LOG_WARNING,
               "No node serves %u slot%s previously served by %s. Affected commands wait, then fail. Start that node, "
               "or promote one of its replicas.",
               move->slots, plural(move->slots), old->nodes[move->from].addr);
    } else if (move->slots == old->nodes[move->from].slot_count && old->nodes[move->from].slot_count > 0) {
        kw_log(KW_LOG_NOTICE, "All slots of %s are now served by %s (%u slot%s).", old->nodes[move->from].addr,
               fresh->nodes[move->to].addr, move->slots, plural(move->slots));
    } else {
        kw_log(KW_LOG_NOTICE, "%u slot%s migrated from %s to %s.", move->slots, plural(move->slots),
               old->nodes[move->from].addr, fresh->nodes[move->to].addr);
    }
}

static void log_moves(const struct kw_topology *old, const struct kw_topology *fresh) {
    struct move moves[MAX_LINES];
    unsigned count = collect_moves(old, fresh, moves, MAX_LINES);
    for (unsigned i = 0; i < count && i < MAX_LINES; i++) log_move(old, fresh, &moves[i]);
    if (count > MAX_LINES) kw_log(KW_LOG_NOTICE, "More slots changed owner than are listed above.");
}

static void log_nodes(const struct kw_topology *old, const struct kw_topology *fresh) {
    unsigned lines = 0;
    for (unsigned i = 0; i < fresh->node_count && lines < MAX_LINES; i++) {
        const struct kw_topo_node *now = &fresh->nodes[i];
        int was_index = kw_topology_find_id(old, now->id);
        const struct kw_topo_node *was = was_index >= 0 ? &old->nodes[was_index] : NULL;
        lines++;
        if (!was) {
            kw_log(KW_LOG_NOTICE, "Node %s (%.8s) joined the cluster.", now->addr, now->id);
        } else if (strcmp(was->addr, now->addr) != 0) {
            kw_log(KW_LOG_NOTICE, "Node %.8s changed its address from %s to %s.", now->id, was->addr, now->addr);
        } else if (was->failed != now->failed) {
            kw_log(now->failed ? KW_LOG_WARNING : KW_LOG_NOTICE, "Node %s is %s.", now->addr,
                   now->failed ? "marked as failed by the cluster. Check its host and its log"
                               : "no longer marked as failed");
        } else if (was->reachable != now->reachable) {
            kw_log(now->reachable ? KW_LOG_NOTICE : KW_LOG_WARNING, "Node %s is %s.", now->addr,
                   now->reachable ? "reachable" : "unreachable. Check its host and the network");
        } else {
            lines--;
        }
    }
    for (unsigned i = 0; i < old->node_count && lines < MAX_LINES; i++) {
        if (kw_topology_find_id(fresh, old->nodes[i].id) >= 0) continue;
        kw_log(KW_LOG_NOTICE, "Node %s (%.8s) left the cluster.", old->nodes[i].addr, old->nodes[i].id);
        lines++;
    }
}

static bool totals_equal(const struct kw_topology *a, const struct kw_topology *b) {
    return a->primary_count == b->primary_count && a->node_count == b->node_count && a->owned_slots == b->owned_slots &&
           memcmp(a->owner, b->owner, sizeof(a->owner)) == 0;
}

void kw_topology_log_change(const struct kw_topology *old, const struct kw_topology *fresh) {
    bool unchanged = old && totals_equal(old, fresh);
    kw_log(unchanged ? KW_LOG_VERBOSE : KW_LOG_NOTICE, "Topology version %llu: %u shard%s, %u node%s, %u slot%s%s.",
           (unsigned long long)fresh->version, fresh->primary_count, plural(fresh->primary_count), fresh->node_count,
           plural(fresh->node_count), fresh->owned_slots, plural(fresh->owned_slots),
           fresh->standalone ? " (standalone Redis, cluster mode disabled)" : "");
    if (!old) return;
    log_moves(old, fresh);
    log_nodes(old, fresh);
}
