/*
 * Fuzzes CLUSTER NODES parsing and merging. The input is split at NUL bytes into at most eight views. Valid views are
 * merged without and then with a current topology. The result must satisfy the invariants that its readers rely on.
 */
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "cluster/node_list.h"
#include "cluster/topology/topology.h"

enum { VIEWS_MAX = 8 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check(const struct kw_topology *topo) {
    unsigned owned = 0, listed = 0, shards = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        KW_ASSERT(topo->owner[slot] >= -1 && topo->owner[slot] < (int)topo->node_count);
        if (topo->owner[slot] < 0) continue;
        KW_ASSERT(topo->nodes[topo->owner[slot]].primary);
        owned++;
    }
    KW_ASSERT(owned == topo->owned_slots);
    for (unsigned i = 0; i < topo->node_count; i++) {
        const struct kw_topo_node *node = &topo->nodes[i];
        KW_ASSERT(strlen(node->id) == KW_TOPO_ID_LEN && node->host[0] && node->port > 0);
        KW_ASSERT(i == 0 || strcmp(topo->nodes[i - 1].id, node->id) < 0);
        KW_ASSERT(kw_topology_find_id(topo, node->id) == (int)i);
        KW_ASSERT(node->primary_index >= -1 && node->primary_index < (int)topo->node_count);
        KW_ASSERT(!node->primary || node->primary_index == (int)i);
        for (unsigned nth = 0; nth < node->replica_count; nth++) {
            int replica = kw_topology_replica(topo, i, nth);
            KW_ASSERT(replica >= 0 && !topo->nodes[replica].primary && topo->nodes[replica].primary_index == (int)i);
        }
        listed += node->replica_count;
        shards += node->slot_count > 0;
    }
    KW_ASSERT(listed <= topo->node_count && shards == topo->primary_count);
}

static void check_inside(struct kw_arg text, struct kw_arg part) {
    KW_ASSERT(part.len == 0 || (part.data >= text.data && part.data + part.len <= text.data + text.len));
}

/* The module reads on after a malformed line, so every call must advance, and return only parts of the text. */
static void check_lines(struct kw_arg text) {
    struct kw_node_line line;
    struct kw_node_slots entry;
    struct kw_arg rest = text;
    for (size_t before = rest.len; kw_node_list_next(&rest, &line) != KW_NODE_LIST_END; before = rest.len) {
        KW_ASSERT(rest.len < before);
        const struct kw_arg fields[] = {line.id, line.address, line.flags, line.primary, line.slots};
        for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) check_inside(text, fields[i]);
        while (kw_node_list_next_slots(&line.slots, &entry) == KW_NODE_LIST_OK) {
            KW_ASSERT(entry.first <= entry.last && entry.last < KW_SLOT_COUNT);
            check_inside(text, entry.peer);
        }
    }
}

/* A text that makes a view also tells its node's own slots, and the two agree. */
static void check_own_slots(struct kw_arg text, const struct kw_topology_view *view) {
    struct kw_own_slots own;
    KW_ASSERT(kw_node_list_read_own(text, &own));
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        const char *owner = kw_topology_view_owner(view, slot);
        KW_ASSERT(owner != kw_topology_view_self_id(view) || kw_slot_set_has(&own.owned, slot));
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct kw_topology_view *views[VIEWS_MAX] = {NULL};
    size_t count = 0;

    while (size > 0 && count < VIEWS_MAX) {
        const uint8_t *end = memchr(data, 0, size);
        size_t len = end ? (size_t)(end - data) : size;
        check_lines((struct kw_arg){(const char *)data, len});
        if (kw_topology_view_parse(&views[count], (const char *)data, len, "10.0.0.1") == 0) {
            KW_ASSERT(kw_topology_view_equal(views[count], views[count]));
            check_own_slots((struct kw_arg){(const char *)data, len}, views[count]);
            count++;
        }
        data += end ? len + 1 : len;
        size -= end ? len + 1 : len;
    }
    struct kw_topology *topo = kw_topology_merge((const struct kw_topology_view *const *)views, count, NULL);
    if (topo) {
        check(topo);
        struct kw_topology *again = kw_topology_merge((const struct kw_topology_view *const *)views, count, topo);
        check(again);
        kw_topology_unref(again);
    }
    kw_topology_unref(topo);
    for (size_t i = 0; i < count; i++) kw_topology_view_free(views[i]);
    return 0;
}
