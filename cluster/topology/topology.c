/*
 * Allocates, searches and compares reference-counted topologies, and logs their changes. KW_TOPO_NODES_MAX bounds their
 * size, so an allocation failure is treated as fatal.
 */
#include "cluster/topology/topology.h"

#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "cluster/topology/topology_internal.h"

struct kw_topology *kw_topology_new(unsigned nodes) {
    KW_ASSERT(nodes <= INT16_MAX);
    struct kw_topology *topo = kw_calloc(1, sizeof(*topo));
    topo->nodes = kw_calloc(nodes, sizeof(*topo->nodes));
    topo->replicas = kw_calloc(nodes, sizeof(*topo->replicas));
    topo->node_count = nodes;
    memset(topo->owner, 0xff, sizeof(topo->owner));
    atomic_init(&topo->refs, 1);
    return topo;
}

struct kw_topology *kw_topology_ref(struct kw_topology *topo) {
    unsigned before = atomic_fetch_add_explicit(&topo->refs, 1, memory_order_relaxed);
    KW_ASSERT(before > 0);
    return topo;
}

void kw_topology_unref(struct kw_topology *topo) {
    if (!topo) return;
    unsigned before = atomic_fetch_sub_explicit(&topo->refs, 1, memory_order_acq_rel);
    KW_ASSERT(before > 0);
    if (before > 1) return;
    kw_free(topo->nodes);
    kw_free(topo->replicas);
    kw_free(topo);
}

struct kw_topology *kw_topology_clone(const struct kw_topology *topo) {
    struct kw_topology *copy = kw_topology_new(topo->node_count);
    struct kw_topo_node *nodes = copy->nodes;
    uint16_t *replicas = copy->replicas;

    memcpy(nodes, topo->nodes, topo->node_count * sizeof(*nodes));
    memcpy(replicas, topo->replicas, topo->node_count * sizeof(*replicas));
    memcpy(copy, topo, offsetof(struct kw_topology, refs));
    copy->nodes = nodes;
    copy->replicas = replicas;
    return copy;
}

static bool has_primary(const struct kw_topology *topo, const struct kw_topo_node *node) {
    return !node->primary && node->primary_index >= 0 && topo->nodes[node->primary_index].primary;
}

void kw_topology_index(struct kw_topology *topo) {
    KW_ASSERT(topo->owned_slots == 0 && topo->primary_count == 0); /* it is indexed only once */
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (topo->owner[slot] < 0) continue;
        KW_ASSERT((unsigned)topo->owner[slot] < topo->node_count);
        topo->nodes[topo->owner[slot]].slot_count++;
        topo->owned_slots++;
    }
    for (unsigned i = 0; i < topo->node_count; i++) {
        const struct kw_topo_node *node = &topo->nodes[i];
        if (has_primary(topo, node)) topo->nodes[node->primary_index].replica_count++;
    }
    unsigned used = 0;
    for (unsigned i = 0; i < topo->node_count; i++) {
        struct kw_topo_node *node = &topo->nodes[i];
        if (node->slot_count > 0) topo->primary_count++;
        node->replica_first = used;
        used += node->replica_count;
        node->replica_count = 0; /* recounted while the list is filled */
    }
    for (unsigned i = 0; i < topo->node_count; i++) {
        if (!has_primary(topo, &topo->nodes[i])) continue;
        struct kw_topo_node *primary = &topo->nodes[topo->nodes[i].primary_index];
        topo->replicas[primary->replica_first + primary->replica_count++] = (uint16_t)i;
    }
}

int kw_topology_replica(const struct kw_topology *topo, unsigned primary_index, unsigned nth) {
    KW_ASSERT(primary_index < topo->node_count);
    const struct kw_topo_node *node = &topo->nodes[primary_index];
    return nth < node->replica_count ? topo->replicas[node->replica_first + nth] : -1;
}

static int compare_id(const void *id, const void *node) {
    return strcmp(id, ((const struct kw_topo_node *)node)->id);
}

int kw_topology_find_id(const struct kw_topology *topo, const char *id) {
    const struct kw_topo_node *node = bsearch(id, topo->nodes, topo->node_count, sizeof(*node), compare_id);
    return node ? (int)(node - topo->nodes) : -1;
}

int kw_topology_find_addr(const struct kw_topology *topo, const char *host, unsigned port) {
    for (unsigned i = 0; i < topo->node_count; i++) {
        if (topo->nodes[i].port == port && strcmp(topo->nodes[i].host, host) == 0) return (int)i;
    }
    return -1;
}

static bool node_equal(const struct kw_topo_node *a, const struct kw_topo_node *b) {
    return strcmp(a->id, b->id) == 0 && a->port == b->port && strcmp(a->host, b->host) == 0 &&
           strcmp(a->name, b->name) == 0 && a->primary == b->primary && a->failed == b->failed &&
           a->reachable == b->reachable && a->replaced == b->replaced && a->fenced == b->fenced &&
           a->leaving == b->leaving && a->suspect == b->suspect && a->has_open_slots == b->has_open_slots &&
           a->primary_index == b->primary_index && a->config_epoch == b->config_epoch && a->sync == b->sync &&
           a->has_peers == b->has_peers && a->void_epoch == b->void_epoch;
}

bool kw_topology_equal(const struct kw_topology *a, const struct kw_topology *b) {
    if (a == b) return true;
    if (a->node_count != b->node_count || a->cluster_epoch != b->cluster_epoch || a->omits_shard != b->omits_shard ||
        a->failover_disabled != b->failover_disabled || strcmp(a->server_name, b->server_name) != 0 ||
        strcmp(a->server_version, b->server_version) != 0 ||
        memcmp(&a->profile, &b->profile, sizeof(a->profile)) != 0 ||
        memcmp(a->owner, b->owner, sizeof(a->owner)) != 0 ||
        memcmp(a->open_slots, b->open_slots, sizeof(a->open_slots)) != 0 ||
        memcmp(a->importer, b->importer, sizeof(a->importer)) != 0) {
        return false;
    }
    for (unsigned i = 0; i < a->node_count; i++) {
        if (!node_equal(&a->nodes[i], &b->nodes[i])) return false;
    }
    return true;
}

enum kw_generation kw_topology_generation(const struct kw_topology *topo) {
    if (!topo) return KW_REDIS_7_0;
    double version = strtod(topo->server_version, NULL); /* "7.0.15" is 7.0 */
    if (strcmp(topo->server_name, "valkey") != 0) return version > 7.35 ? KW_REDIS_7_4 : KW_REDIS_7_0;
    if (version < 7.95) return KW_REDIS_7_0;
    return version < 8.05 ? KW_VALKEY_8_0 : version < 8.95 ? KW_VALKEY_8_1 : KW_VALKEY_9_0;
}

bool kw_topology_is_degraded(const struct kw_topology *topo) {
    for (unsigned i = 0; i < topo->node_count; i++) {
        const struct kw_topo_node *node = &topo->nodes[i];
        if (node->slot_count > 0 && (node->failed || node->fenced || !node->reachable)) return true;
    }
    return topo->owned_slots < KW_SLOT_COUNT;
}

unsigned kw_topology_served_slots(const struct kw_topology *topo) {
    unsigned slots = 0;
    for (unsigned i = 0; topo && i < topo->node_count; i++) {
        if (kw_topo_node_is_up(&topo->nodes[i])) slots += topo->nodes[i].slot_count;
    }
    return slots;
}

/* ---- logging changes ---- */

/*
 * Logs a summary of the changes between two published topologies: totals, slots with a new owner, and nodes that
 * joined, left, failed or recovered. Each kind is limited to MAX_LINES lines.
 */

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

static const char *plural(unsigned count) {
    return count == 1 ? "" : "s";
}

static void log_move(const struct kw_topology *old, const struct kw_topology *fresh, const struct move *move) {
    KW_ASSERT(move->from >= 0 || move->to >= 0);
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

/* Groups the changed slots by their old and new owner. */
void kw_topology_log_moves(const struct kw_topology *old, const struct kw_topology *fresh) {
    struct move moves[MAX_LINES];
    unsigned count = 0;
    bool has_more = false;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int from = old->owner[slot], to = fresh->owner[slot];
        if (same_node(old, from, fresh, to)) continue;
        unsigned i = 0;
        while (i < count && !(moves[i].from == from && moves[i].to == to)) i++;
        has_more |= i == MAX_LINES;
        if (i == MAX_LINES) continue;
        if (i == count) moves[count++] = (struct move){from, to, 0};
        moves[i].slots++;
    }
    for (unsigned i = 0; i < count; i++) log_move(old, fresh, &moves[i]);
    if (has_more) kw_log(KW_LOG_NOTICE, "More slots changed owner than are listed above.");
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

void kw_topology_log_change(const struct kw_topology *old, const struct kw_topology *fresh) {
    bool unchanged =
        old && old->node_count == fresh->node_count && memcmp(old->owner, fresh->owner, sizeof(old->owner)) == 0;
    kw_log(unchanged ? KW_LOG_VERBOSE : KW_LOG_NOTICE, "Topology version %llu: %u shard%s, %u node%s, %u slot%s.",
           (unsigned long long)fresh->version, fresh->primary_count, plural(fresh->primary_count), fresh->node_count,
           plural(fresh->node_count), fresh->owned_slots, plural(fresh->owned_slots));
    if (old) log_nodes(old, fresh);
}
