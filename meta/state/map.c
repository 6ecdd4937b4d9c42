/*
 * Creates, validates and compares slot maps, and converts them from and to a topology. The creator holds the first
 * reference, and the last unref frees the map.
 */
#include "meta/state/map.h"

#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/log.h"
#include "meta/state/map_internal.h"

struct kw_map *kw_map_new_try(unsigned nodes) {
    struct kw_map *map = kw_calloc_try(1, sizeof(*map));
    struct kw_map_node *list = kw_calloc_try(nodes, sizeof(*list));
    if (!map || !list) {
        kw_free(map);
        kw_free(list);
        return NULL;
    }
    map->nodes = list;
    map->node_count = nodes;
    memset(map->owner, 0xff, sizeof(map->owner));
    atomic_init(&map->refs, 1);
    return map;
}

struct kw_map *kw_map_ref(struct kw_map *map) {
    unsigned before = atomic_fetch_add_explicit(&map->refs, 1, memory_order_relaxed);
    KW_ASSERT(before > 0);
    return map;
}

void kw_map_unref(struct kw_map *map) {
    if (!map) return;
    unsigned before = atomic_fetch_sub_explicit(&map->refs, 1, memory_order_acq_rel);
    KW_ASSERT(before > 0);
    if (before > 1) return;
    kw_free(map->nodes);
    kw_free(map);
}

struct kw_map *kw_map_empty(void) {
    struct kw_map *map = kw_map_new_try(0);
    KW_ASSERT(map);
    return map;
}

struct kw_map *kw_map_from_topology(const struct kw_topology *topo) {
    struct kw_map *map = kw_map_new_try(topo->node_count);
    KW_ASSERT(map);
    map->highest_epoch = topo->cluster_epoch;
    memcpy(map->owner, topo->owner, sizeof(map->owner));
    for (unsigned i = 0; i < topo->node_count; i++) {
        const struct kw_topo_node *from = &topo->nodes[i];
        struct kw_map_node *node = &map->nodes[i];
        memcpy(node->id, from->id, sizeof(node->id));
        memcpy(node->host, from->host, sizeof(node->host));
        node->port = from->port;
        node->primary = from->primary;
        node->failed = from->failed;
        node->sync = KW_SYNC_OUT;
        node->primary_index = from->primary_index;
        node->config_epoch = from->config_epoch;
        if (node->config_epoch > map->highest_epoch) map->highest_epoch = node->config_epoch;
    }
    return map;
}

bool kw_map_node_equal(const struct kw_map_node *a, const struct kw_map_node *b) {
    return strcmp(a->id, b->id) == 0 && strcmp(a->host, b->host) == 0 && a->port == b->port &&
           a->primary == b->primary && a->failed == b->failed && a->primary_index == b->primary_index &&
           a->config_epoch == b->config_epoch && a->history == b->history && a->left_ms == b->left_ms &&
           a->owed_offset == b->owed_offset && a->term == b->term && a->replaced == b->replaced &&
           (a->sync == b->sync || (a->sync <= KW_SYNC_OUT && b->sync <= KW_SYNC_OUT));
}

bool kw_map_equal(const struct kw_map *a, const struct kw_map *b) {
    if (a == b) return true;
    if (a->node_count != b->node_count || memcmp(a->owner, b->owner, sizeof(a->owner)) != 0) {
        return false;
    }
    for (unsigned i = 0; i < a->node_count; i++) {
        if (!kw_map_node_equal(&a->nodes[i], &b->nodes[i])) return false;
    }
    return true;
}

static bool id_valid(const char *id) {
    for (size_t i = 0; i < KW_TOPO_ID_LEN; i++) {
        char c = id[i];
        if (!((c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z'))) return false;
    }
    return id[KW_TOPO_ID_LEN] == '\0';
}

/* Returns true if the host can appear in a CLUSTER NODES line. */
static bool host_valid(const char *host) {
    for (const char *c = host; *c; c++) {
        if (*c <= ' ' || *c > '~' || *c == ',' || *c == '@') return false;
    }
    return host[0] != '\0';
}

static bool node_valid(const struct kw_map *map, unsigned index) {
    const struct kw_map_node *node = &map->nodes[index];
    if (!id_valid(node->id) || !host_valid(node->host) || node->port == 0 || node->port > UINT16_MAX) return false;
    if (index > 0 && strcmp(map->nodes[index - 1].id, node->id) >= 0) return false;
    if (node->primary) return node->primary_index == (int)index;
    if (node->primary_index == -1) return true;
    return node->primary_index >= 0 && node->primary_index < (int)map->node_count &&
           map->nodes[node->primary_index].primary;
}

bool kw_map_valid(const struct kw_map *map) {
    if (map->node_count > KW_TOPO_NODES_MAX) return false;
    for (unsigned i = 0; i < map->node_count; i++) {
        if (!node_valid(map, i)) return false;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int owner = map->owner[slot];
        if (owner < -1 || owner >= (int)map->node_count || (owner >= 0 && !map->nodes[owner].primary)) return false;
    }
    return true;
}

bool kw_map_shares_a_node(const struct kw_map *a, const struct kw_map *b) {
    for (unsigned i = 0; i < a->node_count; i++) {
        if (kw_map_find(b, a->nodes[i].id) >= 0) return true;
    }
    return false;
}

bool kw_map_owns_slots(const struct kw_map *map, int node) {
    for (unsigned slot = 0; node >= 0 && slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] == node) return true;
    }
    return false;
}

unsigned *kw_map_slot_counts(const struct kw_map *map) {
    unsigned *counts = kw_calloc(map->node_count + 1, sizeof(*counts));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] >= 0) counts[map->owner[slot]]++;
    }
    return counts;
}

size_t kw_map_ranges(const struct kw_map *map, struct kw_map_range *out) {
    size_t count = 0;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int owner = map->owner[slot];
        if (owner < 0) continue;
        if (count && out[count - 1].last == slot - 1 && out[count - 1].owner == owner) {
            out[count - 1].last = slot;
        } else {
            out[count++] = (struct kw_map_range){slot, slot, owner};
        }
    }
    return count;
}

static int compare_id(const void *id, const void *node) {
    return strcmp(id, ((const struct kw_map_node *)node)->id);
}

int kw_map_find(const struct kw_map *map, const char *id) {
    if (map->node_count == 0) return -1;
    const struct kw_map_node *node = bsearch(id, map->nodes, map->node_count, sizeof(*map->nodes), compare_id);
    return node ? (int)(node - map->nodes) : -1;
}

/* Returns a copy with version 0 whose highest epoch is at least `epoch`. */
static struct kw_map *copy_map(const struct kw_map *map, uint64_t epoch) {
    struct kw_map *fresh = kw_map_new_try(map->node_count);
    KW_ASSERT(fresh);
    fresh->highest_epoch = epoch > map->highest_epoch ? epoch : map->highest_epoch;
    memcpy(fresh->owner, map->owner, sizeof(fresh->owner));
    memcpy(fresh->nodes, map->nodes, map->node_count * sizeof(*fresh->nodes));
    return fresh;
}

struct kw_map *kw_map_clone(const struct kw_map *map) {
    return copy_map(map, 0);
}

static int index_without(int index, int removed) {
    if (index == removed) return -1;
    return index > removed ? index - 1 : index;
}

struct kw_map *kw_map_without(const struct kw_map *map, unsigned index) {
    KW_ASSERT(index < map->node_count);
    struct kw_map *fresh = kw_map_clone(map);
    fresh->node_count--;
    memmove(&fresh->nodes[index], &fresh->nodes[index + 1], (fresh->node_count - index) * sizeof(*fresh->nodes));
    for (unsigned i = 0; i < fresh->node_count; i++)
        fresh->nodes[i].primary_index = index_without(fresh->nodes[i].primary_index, (int)index);
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        fresh->owner[slot] = (int16_t)index_without(fresh->owner[slot], (int)index);
    return fresh;
}

const struct kw_map_node *kw_map_find_replaced(const struct kw_map *map, int primary) {
    for (unsigned i = 0; i < map->node_count && primary >= 0; i++) {
        if (map->nodes[i].replaced && map->nodes[i].primary_index == primary) return &map->nodes[i];
    }
    return NULL;
}

/* `at` maps the indexes of `map` to those of `fresh`, or to -1. */
static bool keeps_roles(const struct kw_map *fresh, const struct kw_map *map, const int *at, int primary) {
    if (primary < 0 || at[primary] < 0) return false;
    if (map->nodes[primary].term) return true;
    if (!kw_map_find_replaced(map, primary)) return false;
    for (int i = 0; i < (int)map->node_count; i++) {
        if (i != primary && map->nodes[i].primary_index == primary && kw_map_owns_slots(fresh, at[i]) &&
            fresh->nodes[at[i]].config_epoch > map->nodes[primary].config_epoch)
            return false;
    }
    return true;
}

static void keep_roles(struct kw_map *fresh, const struct kw_map *map) {
    int *at = kw_calloc(map->node_count + 1, sizeof(*at));
    for (unsigned i = 0; i < map->node_count; i++) at[i] = kw_map_find(fresh, map->nodes[i].id);
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_map_node *recorded = &map->nodes[i];
        if (at[i] < 0 || !keeps_roles(fresh, map, at, recorded->primary_index)) continue;
        struct kw_map_node *node = &fresh->nodes[at[i]];
        if (node->primary_index != at[recorded->primary_index]) node->config_epoch = recorded->config_epoch;
        node->primary = recorded->primary;
        node->primary_index = at[recorded->primary_index];
        node->term = recorded->term;
        node->replaced = recorded->replaced;
    }
    for (unsigned i = 0; i < fresh->node_count; i++) { /* a new replica may follow a replaced primary */
        int *primary = &fresh->nodes[i].primary_index;
        if (*primary >= 0) *primary = fresh->nodes[*primary].primary_index;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int claimant = fresh->owner[slot], owner = map->owner[slot] < 0 ? -1 : at[map->owner[slot]];
        if (claimant >= 0 ? fresh->nodes[claimant].primary : owner < 0 || !fresh->nodes[owner].term) continue;
        fresh->owner[slot] = (int16_t)(owner < 0 ? -1 : fresh->nodes[owner].primary_index);
    }
    kw_free(at);
}

void kw_map_keep_decisions(struct kw_map *fresh, const struct kw_map *map, const char *from, const char *to) {
    KW_ASSERT(atomic_load(&fresh->refs) == 1);
    keep_roles(fresh, map);
    for (unsigned i = 0; i < fresh->node_count; i++) {
        struct kw_map_node *node = &fresh->nodes[i];
        int before = kw_map_find(map, node->id);
        if (node->primary || node->primary_index < 0 || before < 0 || map->nodes[before].primary_index < 0) continue;
        const struct kw_map_node *recorded = &map->nodes[before];
        const char *was = map->nodes[recorded->primary_index].id, *is = fresh->nodes[node->primary_index].id;
        if (strcmp(was, is) != 0 && (strcmp(was, from) != 0 || strcmp(is, to) != 0)) continue;
        node->sync = recorded->sync;
        node->history = recorded->history;
        node->owed_offset = recorded->owed_offset;
        node->left_ms = recorded->left_ms;
    }
}

void kw_map_node_forget_sync(struct kw_map_node *node) {
    node->sync = KW_SYNC_OUT;
    node->history = node->left_ms = 0;
    node->owed_offset = 0;
}

/* Passes the slots and the replicas of `from` to `to`, and makes `from` a replica too. */
static void replace_primary(struct kw_map *map, int from, unsigned to, uint64_t epoch, bool dead) {
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary_index != from) continue;
        map->nodes[i].primary_index = (int)to;
        map->nodes[i].config_epoch = epoch; /* as in CLUSTER NODES; supersedes older views */
        /* An abandoned candidate may be a primary, and must not resume its promotion after that of another node. */
        if (map->nodes[i].replaced) kw_map_node_forget_sync(&map->nodes[i]);
    }
    if (from < 0 || from == (int)to) return;
    map->nodes[from].primary = false;
    map->nodes[from].failed = dead;
    map->nodes[from].replaced = true;
    if (map->nodes[from].term) map->nodes[to].term = map->nodes[from].term + 1;
    map->nodes[from].term = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] == from) map->owner[slot] = (int16_t)to;
    }
}

struct kw_map *kw_map_promote(const struct kw_map *map, int from, unsigned to, uint64_t epoch, bool dead) {
    struct kw_map *fresh = copy_map(map, epoch);
    replace_primary(fresh, map->nodes[to].primary_index, to, epoch, dead);
    /* Without a term, the observer may have recorded both nodes as primaries, and some slots under the old one. */
    if (from >= 0 && fresh->nodes[from].primary) replace_primary(fresh, from, to, epoch, dead);
    fresh->nodes[to].primary = true;
    fresh->nodes[to].failed = fresh->nodes[to].replaced = false;
    kw_map_node_forget_sync(&fresh->nodes[to]);
    return fresh;
}

struct kw_map *kw_map_abandon(const struct kw_map *map, unsigned to) {
    struct kw_map *fresh = kw_map_clone(map);
    KW_ASSERT(!map->nodes[to].primary && map->nodes[to].primary_index >= 0);
    fresh->nodes[to].replaced = true;
    fresh->nodes[map->nodes[to].primary_index].term += 2;
    return fresh;
}

struct kw_map *kw_map_move(const struct kw_map *map, const struct kw_slot_set *slots, unsigned to, uint64_t epoch) {
    struct kw_map *fresh = copy_map(map, epoch);
    for (unsigned i = 0; i < fresh->node_count; i++) {
        if (fresh->nodes[i].primary_index == (int)to) fresh->nodes[i].config_epoch = epoch;
    }
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) {
        fresh->owner[slot] = (int16_t)to;
    }
    return fresh;
}

/*
 * ---- conversion to a view
 * The map is formatted as a CLUSTER NODES reply, so that the topology parser can read maps too.
 */

static void write_slots(struct kw_str *out, const struct kw_map_range *ranges, size_t count, int owner) {
    for (const struct kw_map_range *range = ranges; range < ranges + count; range++) {
        if (range->owner != owner) continue;
        kw_str_printf(out, " %d", range->first);
        if (range->last > range->first) kw_str_printf(out, "-%d", range->last);
    }
}

void kw_map_nodes_text(struct kw_str *out, const struct kw_map *map, unsigned self) {
    struct kw_map_range *ranges = kw_malloc(KW_SLOT_COUNT * sizeof(*ranges));
    size_t range_count = kw_map_ranges(map, ranges);
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        bool follows = !node->primary && node->primary_index >= 0;
        unsigned bus = node->port + 10000 <= UINT16_MAX ? node->port + 10000 : 0;
        kw_str_printf(out, "%s %s:%u@%u %s%s%s", node->id, node->host, node->port, bus, i == self ? "myself," : "",
                      node->primary ? "master" : "slave", node->failed ? ",fail" : "");
        if (follows && node->replaced && map->nodes[node->primary_index].term) kw_str_append_text(out, ",replaced");
        if (follows && node->sync) kw_str_printf(out, ",%s", kw_sync_name(node->sync));
        kw_str_printf(out, " %s 0 0 %llu connected", follows ? map->nodes[node->primary_index].id : "-",
                      (unsigned long long)node->config_epoch);
        if (node->primary) write_slots(out, ranges, range_count, (int)i);
        kw_str_append_text(out, "\n");
    }
    kw_free(ranges);
}

struct kw_topology_view *kw_map_view(const struct kw_map *map) {
    struct kw_topology_view *view = NULL;
    struct kw_str text = {0};
    if (map->version == 0 || map->node_count == 0) return NULL;
    kw_map_nodes_text(&text, map, 0);
    /* Pass the node's own address, so that the parser substitutes nothing. */
    int err = kw_topology_view_parse(&view, text.data, text.len, map->nodes[0].host);
    if (err) {
        kw_log(KW_LOG_WARNING,
               "metadata: Cannot use slot map version %llu: %s. Reading the topology from the Redis nodes instead. "
               "Check that the proxy and the metadata service run compatible versions.",
               (unsigned long long)map->version, kw_error_text(err));
    }
    kw_str_deinit(&text);
    return view;
}
