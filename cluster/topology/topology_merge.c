/*
 * Merges the nodes' views into one topology. A node may be stale, partitioned, removed from its cluster, or part of
 * another cluster, so no single view is trusted.
 *
 *   1. Filtering. A node that knows only itself and no slots has lost its configuration, and is ignored if there are
 *      others. Views that share node IDs form a cluster. Only the current topology's cluster is used or, initially,
 *      the one with the most slots. A node that no other node lists has been removed, and is ignored.
 *   2. Slots. The claim with the highest configuration epoch wins, as in Redis Cluster, so a stale minority cannot
 *      undo a change. Ties go to the owner's own view, then to the most views, then to the smaller ID. A claim is
 *      void if the node itself denies it at the same or a later epoch. Without views from a majority of the current
 *      shards, claims older than the current topology are ignored, because the views may all be stale.
 *   3. Roles. A slot owner is a primary. For other nodes, the view with the highest epoch decides, preferring the
 *      node's own. A node that calls itself a replica is always believed, because it reports its primary's epoch,
 *      which may be lower than its earlier one.
 *   4. Failures. A node has failed if more than half of the primaries that list it flag it FAIL, or exactly half if
 *      it is also unreachable from here. In Redis, a minority cannot set FAIL. PFAIL is ignored.
 *   5. Open slots. Each primary reports its own.
 *
 * Scratch memory is freed before the merge returns. At most KW_TOPO_NODES_MAX IDs are used.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "cluster/topology/topology_internal.h"

enum { TABLE_SIZE = 8192, NONE = 0xffff };

static_assert(TABLE_SIZE >= 4 * KW_TOPO_NODES_MAX, "the id table stays sparse");
static_assert((int)NONE > (int)KW_TOPO_NODES_MAX, "NONE is no index");

/* A view, with its nodes mapped to merge indexes. */
struct entry {
    const struct kw_topology_view *view; /* borrowed */
    uint16_t *global;                    /* owned; maps view indexes to merge.nodes indexes, or NONE */
    /* Owned; epoch of each node in the view, contiguous to speed up the loop over all slots. */
    uint64_t *epoch;
    uint16_t self;
    bool used;
};

/* The merged state of one node ID. */
struct merge_node {
    const char *id;                                /* borrowed from a view */
    const struct entry *self_view;                 /* the node's own view, or NULL */
    const struct kw_topology_view_node *role_from; /* the view line that determines its role */
    const struct kw_topology_view_node *addr_from; /* the view line with its address, or NULL */
    const struct kw_topology_view_node *moved_to;  /* a view line that corrects the node's own address, or NULL */
    unsigned addr_votes;
    unsigned listed_by; /* number of other views in use that list it */
    uint16_t group;     /* the parent in a union-find forest */
    int out;            /* index in the topology, or -1 */
    bool owns, replaced;
    uint64_t claim_epoch; /* the highest epoch at which it owns a slot */
    uint64_t void_epoch;  /* see kw_topo_node */
};

struct merge {
    struct entry *entries;
    size_t entry_count;
    struct merge_node *nodes;
    unsigned node_count;
    uint16_t owner[KW_SLOT_COUNT];
    uint64_t owner_epoch[KW_SLOT_COUNT];
    uint16_t table[TABLE_SIZE]; /* open-addressing map from ID to node index */
};

/* Returns the index of an ID, or NONE. With `add`, inserts an unknown ID unless the table is full. */
static uint16_t lookup(struct merge *m, const char *id, bool add) {
    unsigned at = kw_hash(id, strlen(id)) & (TABLE_SIZE - 1);
    while (m->table[at] != NONE) {
        if (strcmp(m->nodes[m->table[at]].id, id) == 0) return m->table[at];
        at = (at + 1) & (TABLE_SIZE - 1);
    }
    if (!add || m->node_count == KW_TOPO_NODES_MAX) return NONE;
    uint16_t index = (uint16_t)m->node_count++;
    m->nodes[index] = (struct merge_node){.id = id, .group = index, .out = -1};
    m->table[at] = index;
    return index;
}

static void merge_init(struct merge *m, const struct kw_topology_view *const *views, size_t n) {
    memset(m->table, 0xff, sizeof(m->table));
    m->node_count = 0;
    m->entry_count = n;
    m->nodes = kw_calloc(KW_TOPO_NODES_MAX, sizeof(*m->nodes));
    m->entries = kw_calloc(n, sizeof(*m->entries));
    for (size_t i = 0; i < n; i++) {
        struct entry *e = &m->entries[i];
        KW_ASSERT(views[i]->self < views[i]->node_count);
        e->view = views[i];
        e->global = kw_calloc(views[i]->node_count, sizeof(*e->global));
        e->epoch = kw_calloc(views[i]->node_count, sizeof(*e->epoch));
        for (unsigned j = 0; j < views[i]->node_count; j++) {
            e->global[j] = lookup(m, views[i]->nodes[j].id, true);
            e->epoch[j] = views[i]->nodes[j].epoch;
            if (e->global[j] != NONE) m->nodes[e->global[j]].replaced |= views[i]->nodes[j].replaced;
        }
        e->self = e->global[views[i]->self];
        e->used = e->self != NONE;
    }
}

static void merge_deinit(struct merge *m) {
    for (size_t i = 0; i < m->entry_count; i++) {
        kw_free(m->entries[i].global);
        kw_free(m->entries[i].epoch);
    }
    kw_free(m->entries);
    kw_free(m->nodes);
}

/* ---- 1. filtering ---- */

static bool is_isolated(const struct entry *e) {
    return e->view->node_count == 1 && e->view->owned_slots == 0;
}

static void drop_isolated(struct merge *m) {
    bool has_others = false;
    for (size_t i = 0; i < m->entry_count; i++) has_others |= m->entries[i].used && !is_isolated(&m->entries[i]);
    for (size_t i = 0; has_others && i < m->entry_count; i++) {
        if (is_isolated(&m->entries[i])) m->entries[i].used = false;
    }
}

/* If a node is connected both by name and by address, keeps only the view with the later epoch. */
static void drop_duplicates(struct merge *m) {
    for (size_t i = 0; i < m->entry_count; i++) {
        struct entry *e = &m->entries[i];
        if (!e->used) continue;
        struct entry *other = (struct entry *)m->nodes[e->self].self_view;
        e->used = !other || e->epoch[e->view->self] > other->epoch[other->view->self];
        if (!e->used) continue;
        if (other) other->used = false;
        m->nodes[e->self].self_view = e;
    }
}

static uint16_t group_of(struct merge *m, uint16_t node) {
    while (m->nodes[node].group != node) {
        m->nodes[node].group = m->nodes[m->nodes[node].group].group;
        node = m->nodes[node].group;
    }
    return node;
}

static void join_groups(struct merge *m) {
    for (size_t i = 0; i < m->entry_count; i++) {
        const struct entry *e = &m->entries[i];
        for (unsigned j = 0; e->used && j < e->view->node_count; j++) {
            if (e->global[j] != NONE) m->nodes[group_of(m, e->global[j])].group = group_of(m, e->self);
        }
    }
}

/* Returns the cluster that shares the most nodes with the current topology, or NONE. */
static uint16_t group_of_current(struct merge *m, const struct kw_topology *current) {
    unsigned *shared = kw_calloc(m->node_count, sizeof(*shared));
    uint16_t best = NONE;
    for (unsigned i = 0; i < current->node_count; i++) {
        uint16_t node = lookup(m, current->nodes[i].id, false);
        if (node != NONE) shared[group_of(m, node)]++;
    }
    for (size_t i = 0; i < m->entry_count; i++) {
        if (!m->entries[i].used) continue;
        uint16_t group = group_of(m, m->entries[i].self);
        if (shared[group] > 0 && (best == NONE || shared[group] > shared[best])) best = group;
    }
    kw_free(shared);
    return best;
}

static void drop_foreign(struct merge *m, const struct kw_topology *current) {
    join_groups(m);
    uint16_t keep = current ? group_of_current(m, current) : NONE;
    const struct entry *best = NULL;
    for (size_t i = 0; keep == NONE && i < m->entry_count; i++) {
        const struct entry *e = &m->entries[i];
        if (e->used && (!best || e->view->owned_slots > best->view->owned_slots)) best = e;
    }
    if (best) keep = group_of(m, best->self);
    for (size_t i = 0; i < m->entry_count; i++) {
        if (m->entries[i].used && group_of(m, m->entries[i].self) != keep) m->entries[i].used = false;
    }
}

static void drop_forgotten(struct merge *m) {
    size_t known = 0;
    for (size_t i = 0; i < m->entry_count; i++) {
        const struct entry *e = &m->entries[i];
        for (unsigned j = 0; e->used && j < e->view->node_count; j++) {
            /* No node knows the source of the hint, so it vouches for itself. */
            if (e->global[j] != NONE && (e->global[j] != e->self || e->view->is_hint))
                m->nodes[e->global[j]].listed_by++;
        }
    }
    for (size_t i = 0; i < m->entry_count; i++)
        known += m->entries[i].used && m->nodes[m->entries[i].self].listed_by > 0;
    for (size_t i = 0; known > 0 && i < m->entry_count; i++) {
        struct entry *e = &m->entries[i];
        if (!e->used || m->nodes[e->self].listed_by > 0) continue;
        e->used = false;
        m->nodes[e->self].self_view = NULL;
    }
}

/* ---- 2. slots ---- */

/*
 * Returns true if the node's own view, at that epoch or later, denies owning the slot. The module unassigns slots whose
 * keys it still has: all of them without a lease, and some during a handover on a managed node. That is not a denial.
 * A primary that the slot map lists as replaced owns nothing, and neither does its claim count against another node.
 */
static bool denied(const struct merge *m, const struct merge_node *node, unsigned slot, uint64_t epoch) {
    const struct entry *own = node->self_view;
    if (node->replaced) return true;
    if (!own || !own->used || own->epoch[own->view->self] < epoch) return false;
    int16_t claimant = own->view->owner[slot];
    if (claimant >= 0)
        return own->global[claimant] != own->self &&
               (own->global[claimant] == NONE || !m->nodes[own->global[claimant]].replaced);
    const struct kw_topology_view_node *self = &own->view->nodes[own->view->self];
    return self->slot_count > 0 && !self->nofailover;
}

static unsigned claim_votes(const struct merge *m, unsigned slot, uint16_t node, uint64_t epoch) {
    unsigned votes = 0;
    for (size_t i = 0; i < m->entry_count; i++) {
        const struct entry *e = &m->entries[i];
        int16_t claimant = e->view->owner[slot];
        votes += e->used && claimant >= 0 && e->global[claimant] == node && e->epoch[claimant] == epoch;
    }
    return votes;
}

/* Returns true if `a` beats `b` when both claim the slot at the same epoch. */
static bool wins_tie(const struct merge *m, unsigned slot, uint16_t a, uint16_t b, uint64_t epoch) {
    /* The owner's own view confirms a claim that it has not denied, unless that view is older. */
    const struct entry *own_a = m->nodes[a].self_view, *own_b = m->nodes[b].self_view;
    bool confirmed_a = own_a && own_a->used && own_a->epoch[own_a->view->self] >= epoch;
    bool confirmed_b = own_b && own_b->used && own_b->epoch[own_b->view->self] >= epoch;
    if (confirmed_a != confirmed_b) return confirmed_a;
    unsigned votes_a = claim_votes(m, slot, a, epoch), votes_b = claim_votes(m, slot, b, epoch);
    if (votes_a != votes_b) return votes_a > votes_b;
    return strcmp(m->nodes[a].id, m->nodes[b].id) < 0;
}

/* Compares one view's claims with the best so far. */
static void weigh_claims(struct merge *m, const struct entry *e) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int16_t claimant = e->view->owner[slot];
        if (claimant < 0) continue;
        uint16_t node = e->global[claimant], best = m->owner[slot];
        uint64_t epoch = e->epoch[claimant], best_epoch = m->owner_epoch[slot];
        if (node == NONE || (node == best && epoch <= best_epoch) || (best != NONE && epoch < best_epoch)) continue;
        if (denied(m, &m->nodes[node], slot, epoch)) continue;
        if (best == NONE || epoch > best_epoch || wins_tie(m, slot, node, best, epoch)) {
            m->owner[slot] = node;
            m->owner_epoch[slot] = epoch;
        }
    }
}

static void assign_slots(struct merge *m) {
    memset(m->owner, 0xff, sizeof(m->owner));
    memset(m->owner_epoch, 0, sizeof(m->owner_epoch));
    for (size_t i = 0; i < m->entry_count; i++) {
        if (m->entries[i].used) weigh_claims(m, &m->entries[i]);
    }
}

/* Returns true if a majority of the current topology's shards provided a view. */
static bool has_majority(struct merge *m, const struct kw_topology *current) {
    unsigned reporting = 0;
    for (size_t i = 0; i < m->entry_count; i++) {
        if (!m->entries[i].used) continue;
        int index = kw_topology_find_id(current, m->nodes[m->entries[i].self].id);
        reporting += index >= 0 && current->nodes[index].slot_count > 0;
    }
    return 2 * reporting > current->primary_count;
}

/* Keeps a slot's current owner if its claim is newer than every claim in the views. */
static void keep_newer_owners(struct merge *m, const struct kw_topology *current) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (current->owner[slot] < 0) continue;
        const struct kw_topo_node *owner = &current->nodes[current->owner[slot]];
        uint16_t node = lookup(m, owner->id, false);
        if (node == NONE || node == m->owner[slot]) continue;
        if (m->owner[slot] != NONE && m->owner_epoch[slot] >= owner->config_epoch) continue;
        if (denied(m, &m->nodes[node], slot, owner->config_epoch)) continue;
        m->owner[slot] = node;
        m->owner_epoch[slot] = owner->config_epoch;
    }
}

static void mark_owners(struct merge *m) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (m->owner[slot] == NONE) continue;
        struct merge_node *node = &m->nodes[m->owner[slot]];
        node->owns = true;
        if (m->owner_epoch[slot] > node->claim_epoch) node->claim_epoch = m->owner_epoch[slot];
    }
}

/* ---- 3. roles and addresses ---- */

/* Finds a node's most reported address (Boyer-Moore majority vote). The node's own view takes priority. */
static void vote_address(struct merge_node *node, const struct kw_topology_view_node *line, bool own) {
    if (line->host[0] == '\0') return;
    if (own) {
        node->addr_from = line;
        node->addr_votes = UINT32_MAX / 2;
    } else if (node->addr_votes == 0) {
        node->addr_from = line;
        node->addr_votes = 1;
    } else if (node->addr_from->port == line->port && strcmp(node->addr_from->host, line->host) == 0) {
        node->addr_votes++;
    } else if (--node->addr_votes == 0) {
        node->addr_from = line; /* in a tie, a node's view beats the hint, which comes first */
    }
}

/*
 * A node that restarts at a new address keeps reporting its old one, unless it has cluster-announce-ip. Returns true if
 * another node's line shows that: it has the address at which the node responded, and the node's own line does not.
 */
static bool corrects_own_address(const struct merge_node *node, const struct entry *from,
                                 const struct kw_topology_view_node *line) {
    const struct entry *own = node->self_view;
    bool is_hint = from->view->nodes[from->view->self].host[0] == '\0';
    if (!own || !own->used || is_hint || line->host[0] == '\0') return false;
    const struct kw_topology_view_node *claim = &own->view->nodes[own->view->self];
    return line->port == claim->port && strcmp(line->host, own->view->reached_at) == 0 &&
           strcmp(line->host, claim->host) != 0;
}

static void describe_nodes(struct merge *m) {
    for (size_t i = 0; i < m->entry_count; i++) {
        const struct entry *e = &m->entries[i];
        for (unsigned j = 0; e->used && j < e->view->node_count; j++) {
            if (e->global[j] == NONE) continue;
            struct merge_node *node = &m->nodes[e->global[j]];
            const struct kw_topology_view_node *line = &e->view->nodes[j];
            bool own = e->global[j] == e->self;
            if (!node->role_from || line->epoch > node->role_from->epoch ||
                (own && line->epoch == node->role_from->epoch)) {
                node->role_from = line;
            }
            if (!node->owns && line->slot_count && line->epoch > node->void_epoch) node->void_epoch = line->epoch;
            if (corrects_own_address(node, e, line)) node->moved_to = line;
            vote_address(node, line, own);
        }
    }
    for (size_t i = 0; i < m->entry_count; i++) {
        const struct entry *e = &m->entries[i];
        const struct kw_topology_view_node *line = &e->view->nodes[e->view->self];
        if (e->used && !line->primary && !m->nodes[e->self].owns) m->nodes[e->self].role_from = line;
    }
}

/* ---- 4. failures ---- */

static void mark_failed(struct merge *m, struct kw_topology *topo) {
    unsigned *votes = kw_calloc(2 * (size_t)m->node_count, sizeof(*votes));
    unsigned *fails = votes + m->node_count;
    bool have_voters = false;
    for (size_t i = 0; i < m->entry_count; i++) have_voters |= m->entries[i].used && m->nodes[m->entries[i].self].owns;
    for (size_t i = 0; i < m->entry_count; i++) {
        const struct entry *e = &m->entries[i];
        if (!e->used || (have_voters && !m->nodes[e->self].owns)) continue;
        for (unsigned j = 0; j < e->view->node_count; j++) {
            if (e->global[j] == NONE || e->global[j] == e->self) continue;
            votes[e->global[j]]++;
            fails[e->global[j]] += e->view->nodes[j].fail;
        }
    }
    for (unsigned i = 0; i < m->node_count; i++) {
        if (m->nodes[i].out < 0 || fails[i] == 0) continue;
        struct kw_topo_node *node = &topo->nodes[m->nodes[i].out];
        node->failed = 2 * fails[i] > votes[i] || (2 * fails[i] == votes[i] && !node->reachable);
    }
    kw_free(votes);
}

/* ---- the topology ---- */

static int compare_ids(const void *a, const void *b) {
    return strcmp((*(struct merge_node *const *)a)->id, (*(struct merge_node *const *)b)->id);
}

/* Adds the nodes that have a role and an address to the topology, sorted by ID. */
static struct kw_topology *build_nodes(struct merge *m) {
    struct merge_node **sorted = kw_calloc(m->node_count, sizeof(struct merge_node *));
    unsigned count = 0;
    for (unsigned i = 0; i < m->node_count; i++) {
        if (m->nodes[i].role_from && m->nodes[i].addr_from) sorted[count++] = &m->nodes[i];
    }
    if (count > 0) qsort((void *)sorted, count, sizeof(struct merge_node *), compare_ids);

    struct kw_topology *topo = kw_topology_new(count);
    for (unsigned i = 0; i < count; i++) {
        struct merge_node *from = sorted[i];
        struct kw_topo_node *node = &topo->nodes[i];
        const struct kw_topology_view_node *address = from->moved_to ? from->moved_to : from->addr_from;
        memcpy(node->id, from->id, sizeof(node->id));
        snprintf(node->host, sizeof(node->host), "%s", address->host);
        node->port = address->port;
        snprintf(node->addr, sizeof(node->addr), "%s:%u", address->host, node->port & 0xffffU);
        memcpy(node->name, address->name, sizeof(node->name));
        node->primary = from->owns || from->role_from->primary;
        /* A replica is listed with its primary's epoch, which must not lend weight to its own old claim. */
        uint64_t listed_epoch = from->owns && !from->role_from->primary ? 0 : from->role_from->epoch;
        node->config_epoch = listed_epoch > from->claim_epoch ? listed_epoch : from->claim_epoch;
        node->reachable = from->self_view && from->self_view->used;
        node->replaced = from->replaced;
        node->void_epoch = from->void_epoch;
        from->out = (int)i;
        if (node->config_epoch > topo->cluster_epoch) topo->cluster_epoch = node->config_epoch;
    }
    kw_free((void *)sorted);
    return topo;
}

/* Returns a node with slots that some view still lists as a replica of `primary`, or else `primary`. */
static const struct merge_node *successor_of(const struct merge *m, const struct merge_node *primary) {
    for (const struct entry *e = m->entries; !primary->owns && e < m->entries + m->entry_count; e++) {
        for (unsigned i = 0; e->used && i < e->view->node_count; i++) {
            if (e->global[i] != NONE && m->nodes[e->global[i]].owns &&
                strcmp(e->view->nodes[i].primary_id, primary->id) == 0)
                return &m->nodes[e->global[i]];
        }
    }
    return primary;
}

/*
 * While a failover propagates, a replica still follows the old primary. It belongs to the new one all the same, because
 * it can be promoted next, so transactions must wait for it.
 */
static int primary_of(struct merge *m, const struct kw_topology *topo, const struct merge_node *node) {
    for (int hops = 0; hops < 4; hops++) {
        if (node->out >= 0 && topo->nodes[node->out].primary) return hops ? successor_of(m, node)->out : node->out;
        uint16_t next = lookup(m, node->role_from->primary_id, false);
        if (next == NONE || !m->nodes[next].role_from) return -1;
        node = &m->nodes[next];
    }
    return -1;
}

static void note_imports(struct kw_topology *topo, int node, size_t word, uint64_t open_slots) {
    for (; open_slots; open_slots &= open_slots - 1) {
        size_t slot = word * 64 + (size_t)__builtin_ctzll(open_slots);
        if (topo->owner[slot] != node) topo->importer[slot] = (uint16_t)(node + 1);
    }
}

static void build_links(struct merge *m, struct kw_topology *topo) {
    for (unsigned i = 0; i < m->node_count; i++) {
        const struct merge_node *node = &m->nodes[i];
        if (node->out >= 0) topo->nodes[node->out].primary_index = primary_of(m, topo, node);
        if (node->out < 0 && node->owns) topo->omits_shard = true;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (m->owner[slot] != NONE) topo->owner[slot] = (int16_t)m->nodes[m->owner[slot]].out;
    }
    for (size_t i = 0; i < m->entry_count; i++) {
        const struct entry *e = &m->entries[i];
        if (!e->used || !e->view->nodes[e->view->self].primary) continue;
        int self = m->nodes[e->self].out;
        for (size_t word = 0; word < KW_ARRAY_LEN(topo->open_slots); word++) {
            topo->open_slots[word] |= e->view->open_slots[word];
            if (self < 0 || !e->view->open_slots[word]) continue;
            topo->nodes[self].has_open_slots = true;
            note_imports(topo, self, word, e->view->open_slots[word]);
        }
    }
}

/* Only primaries count, because operators also set the flag on individual replicas that must never be promoted. */
static bool is_failover_disabled(const struct merge *m) {
    for (size_t i = 0; i < m->entry_count; i++) {
        const struct kw_topology_view *view = m->entries[i].view;
        for (unsigned j = 0; m->entries[i].used && j < view->node_count; j++) {
            if (view->nodes[j].primary && view->nodes[j].nofailover) return true;
        }
    }
    return false;
}

struct kw_topology *kw_topology_merge(const struct kw_topology_view *const *views, size_t n,
                                      const struct kw_topology *current) {
    if (n == 0) return NULL;
    struct merge *m = kw_malloc(sizeof(*m));

    merge_init(m, views, n);
    drop_isolated(m);
    drop_duplicates(m);
    drop_foreign(m, current);
    drop_forgotten(m);
    assign_slots(m);
    if (current && !has_majority(m, current)) keep_newer_owners(m, current);
    mark_owners(m);
    describe_nodes(m);
    struct kw_topology *topo = build_nodes(m);
    build_links(m, topo);
    mark_failed(m, topo);
    topo->failover_disabled = is_failover_disabled(m);
    kw_topology_index(topo);
    merge_deinit(m);
    kw_free(m);
    return topo;
}
