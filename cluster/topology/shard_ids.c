/*
 * Assigns shard IDs. The registry is text: a line with the highest ID ever issued, then "NODE SHARD ROLE" for each
 * node, sorted by node ID. Malformed lines are ignored.
 *
 * Each primary claims an ID, and its replicas share it. Primaries that own slots claim first, so a replaced primary
 * that returns without slots cannot take its shard's ID back. A node keeps its line while it is outside any shard,
 * because a replica that is being promoted can appear as a primary before it appears with its slots.
 */
#include "cluster/topology/shard_ids.h"

#include "base/alloc.h"

enum { SHARD_ID_MAX = 999999999 };

struct member {
    unsigned last_shard; /* from the registry; 0 if it is not listed */
    bool was_primary;    /* of that shard */
    bool has_slots;
};

struct assignment {
    const struct kw_shard_layout *layout;
    struct member *members; /* owned; by node index */
    unsigned *ids;          /* by node index; set for replicas only at the end */
    unsigned highest;       /* ever issued */
};

static bool is_primary(const struct assignment *a, unsigned node) {
    return a->layout->nodes[node].primary_index == (int)node;
}

/* A registry that lists none of the nodes belongs to another cluster, so the numbering starts over. */
static void read_registry(struct assignment *a, struct kw_arg rest) {
    uint64_t highest, shard;
    unsigned node = 0;
    if (rest.len == 0 || !kw_arg_uint(kw_arg_cut(&rest, '\n'), SHARD_ID_MAX, &highest)) return;
    while (rest.len > 0) {
        struct kw_arg line = kw_arg_cut(&rest, '\n'), id = kw_arg_cut(&line, ' ');
        if (id.len != KW_TOPO_ID_LEN || !kw_arg_uint(kw_arg_cut(&line, ' '), highest, &shard)) continue;
        while (node < a->layout->node_count && strncmp(a->layout->nodes[node].id, id.data, id.len) < 0) node++;
        if (node == a->layout->node_count || !kw_arg_equals(id, a->layout->nodes[node].id)) continue;
        a->members[node].last_shard = (unsigned)shard;
        a->members[node].was_primary = kw_arg_equals(line, "primary");
        a->highest = (unsigned)highest;
    }
}

static void write_registry(const struct assignment *a, struct kw_str *out) {
    kw_str_printf(out, "%u\n", a->highest);
    for (unsigned i = 0; i < a->layout->node_count; i++) {
        unsigned shard = a->ids[i] ? a->ids[i] : a->members[i].last_shard;
        const char *role = !a->ids[i] ? "former" : is_primary(a, i) ? "primary" : "replica";
        if (shard) kw_str_printf(out, "%s %u %s\n", a->layout->nodes[i].id, shard, role);
    }
}

/* Gives `shard` to the primary, unless it already has an ID or another primary has this one. */
static void claim(struct assignment *a, unsigned primary, unsigned shard) {
    if (shard == 0 || a->ids[primary] != 0) return;
    for (unsigned i = 0; i < a->layout->node_count; i++) {
        if (a->ids[i] == shard) return;
    }
    a->ids[primary] = shard;
}

/* Lets the primaries with slots, or those without, claim their previous IDs. Previous primaries take precedence. */
static void claim_own_ids(struct assignment *a, bool has_slots) {
    for (int was_primary = 1; was_primary >= 0; was_primary--) {
        for (unsigned i = 0; i < a->layout->node_count; i++) {
            const struct member *member = &a->members[i];
            if (is_primary(a, i) && member->has_slots == has_slots && member->was_primary == was_primary)
                claim(a, i, member->last_shard);
        }
    }
}

/* A node may have joined a shard and become its primary since the registry was written. */
static void claim_ids_of_replicas(struct assignment *a) {
    for (unsigned i = 0; i < a->layout->node_count; i++) {
        int primary = a->layout->nodes[i].primary_index;
        if (primary >= 0 && a->members[primary].has_slots) claim(a, (unsigned)primary, a->members[i].last_shard);
    }
}

/* Only slots earn a new ID, because every node joins the cluster as an empty primary, even a future replica. */
static void issue_new_ids(struct assignment *a) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int owner = a->layout->owner[slot];
        if (owner >= 0 && a->ids[owner] == 0) a->ids[owner] = ++a->highest;
    }
}

unsigned *kw_shard_ids_assign(const struct kw_shard_layout *layout, struct kw_arg registry, struct kw_str *updated) {
    struct assignment a = {.layout = layout};
    a.members = kw_calloc(layout->node_count + 1, sizeof(*a.members));
    a.ids = kw_calloc(layout->node_count + 1, sizeof(*a.ids));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (layout->owner[slot] >= 0) a.members[layout->owner[slot]].has_slots = true;
    }
    read_registry(&a, registry);
    claim_own_ids(&a, true);
    claim_ids_of_replicas(&a);
    claim_own_ids(&a, false);
    issue_new_ids(&a);
    for (unsigned i = 0; i < layout->node_count; i++) {
        if (layout->nodes[i].primary_index >= 0) a.ids[i] = a.ids[layout->nodes[i].primary_index];
    }
    if (updated) write_registry(&a, updated);
    kw_free(a.members);
    return a.ids;
}

unsigned *kw_shard_ids_of_topology(const struct kw_topology *topo, struct kw_arg registry) {
    struct kw_shard_node *nodes = kw_calloc(topo->node_count + 1, sizeof(*nodes));
    for (unsigned i = 0; i < topo->node_count; i++)
        nodes[i] = (struct kw_shard_node){topo->nodes[i].id, topo->nodes[i].primary_index};
    unsigned *ids =
        kw_shard_ids_assign(&(struct kw_shard_layout){nodes, topo->node_count, topo->owner}, registry, NULL);
    kw_free(nodes);
    return ids;
}

int kw_shard_ids_next_primary(const struct kw_topology *topo, const unsigned *shard_ids, unsigned after) {
    int next = -1;
    for (unsigned i = 0; i < topo->node_count; i++) {
        if (topo->nodes[i].slot_count == 0 || shard_ids[i] <= after) continue;
        if (next < 0 || shard_ids[i] < shard_ids[next]) next = (int)i;
    }
    return next;
}
