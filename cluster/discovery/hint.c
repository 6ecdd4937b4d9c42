/*
 * Feeds the metadata service's view of the cluster (the hint) into the merge. The merge accepts only node views, so the
 * hint is presented as the view of a synthetic node, the "source". That node owns no slots, so it has no vote on
 * failures, and has no address, so it never appears in a topology. It lists the real nodes, so it counts as a cluster
 * member, and its slot assignments weigh as much as any other view's.
 *
 * A hint may be older than the nodes' views. A node without slots that appears only in the hint has left the cluster,
 * and is omitted while the cluster's nodes respond. A former primary stays, because the nodes may have been told to
 * forget it only until it returns.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/discovery/internal.h"
#include "cluster/topology/topology_internal.h"

static int compare_id(const void *id, const void *node) {
    return strcmp(id, ((const struct kw_topology_view_node *)node)->id);
}

static const struct kw_topology_view_node *find_hinted(const struct kw_topology_view *hint, const char *id) {
    return bsearch(id, hint->nodes, hint->node_count, sizeof(*hint->nodes), compare_id);
}

/* Returns true if the view comes from a node in the hint, and includes other nodes or slots. */
static bool confirms_hint(const struct kw_topology_view *hint, const struct kw_topology_view *view) {
    return (view->node_count > 1 || view->owned_slots > 0) && find_hinted(hint, kw_topology_view_self_id(view));
}

static bool lists(const struct kw_topology_view *view, const char *id) {
    for (unsigned i = 0; i < view->node_count; i++) {
        if (strcmp(view->nodes[i].id, id) == 0) return true;
    }
    return false;
}

/* Returns true if the other members have forgotten the view's node, and its claim to slots is newer than the hint. */
static bool is_removed(const struct kw_topology_view *hint, const struct kw_topology_view *const *views, size_t n,
                       const struct kw_topology_view *view) {
    const struct kw_topology_view_node *self = &view->nodes[view->self];
    const struct kw_topology_view_node *hinted = find_hinted(hint, self->id);
    bool has_witness = false;
    if (!hinted || self->slot_count == 0 || (hinted->slot_count > 0 && self->epoch <= hinted->epoch)) return false;
    for (size_t i = 0; i < n; i++) {
        if (strcmp(kw_topology_view_self_id(views[i]), self->id) == 0) continue;
        if (lists(views[i], self->id)) return false;
        has_witness |= confirms_hint(hint, views[i]);
    }
    return has_witness;
}

size_t kw_discovery_hint_drop_removed(const struct kw_topology_view *hint, const struct kw_topology_view **views,
                                      size_t n) {
    for (size_t i = 0; i < n;) {
        const struct kw_topology_view *view = views[i];
        if (is_removed(hint, views, n, view)) {
            views[i] = views[--n];
            views[n] = view;
        } else {
            i++;
        }
    }
    return n;
}

struct kw_topology_view *kw_discovery_hint_source(const struct kw_topology_view *hint, bool is_binding,
                                                  const struct kw_topology_view *const *views, size_t n) {
    bool confirmed = kw_discovery_hint_is_confirmed(hint, views, n);
    bool *listed = kw_calloc(hint->node_count + 1, sizeof(*listed));
    for (size_t i = 0; i < n; i++) {
        for (unsigned j = 0; j < views[i]->node_count; j++) {
            const struct kw_topology_view_node *hinted = find_hinted(hint, views[i]->nodes[j].id);
            if (hinted) listed[hinted - hint->nodes] = true;
        }
    }
    struct kw_topology_view *source = kw_malloc(sizeof(*source));
    *source = *hint;
    source->is_hint = true;
    source->self = source->node_count++;
    source->nodes = kw_malloc(source->node_count * sizeof(*source->nodes));
    source->nodes[source->self] = (struct kw_topology_view_node){.id = "(hint)"}; /* real node IDs are hexadecimal */
    for (unsigned i = 0; i < hint->node_count; i++) {
        struct kw_topology_view_node *shown = &source->nodes[i];
        *shown = hint->nodes[i];
        shown->replaced &= is_binding;
        if (!confirmed || shown->slot_count > 0 || listed[i] || hint->nodes[i].replaced) continue;
        shown->host[0] = '\0';
        shown->port = 0;
    }
    kw_free(listed);
    return source;
}

void kw_discovery_hint_mark_in_sync(const struct kw_topology_view *hint, struct kw_topology *topo) {
    for (unsigned i = 0; i < topo->node_count; i++) {
        topo->nodes[i].sync = KW_SYNC_UNKNOWN;
        topo->nodes[i].has_peers = false;
    }
    for (unsigned i = 0; hint && i < hint->node_count; i++) {
        int index = kw_topology_find_id(topo, hint->nodes[i].id);
        int primary = kw_topology_find_id(topo, hint->nodes[i].primary_id);
        if (index < 0 || primary < 0) continue;
        topo->nodes[index].has_peers = topo->nodes[primary].has_peers = true;
        if (topo->nodes[index].primary_index == primary) topo->nodes[index].sync = hint->nodes[i].sync;
    }
}

bool kw_discovery_hint_is_foreign(const struct kw_topology_view *hint, const struct kw_topology *topo) {
    for (unsigned i = 0; i < hint->node_count; i++) {
        if (kw_topology_find_id(topo, hint->nodes[i].id) >= 0) return false;
    }
    return true;
}

bool kw_discovery_hint_is_confirmed(const struct kw_topology_view *hint, const struct kw_topology_view *const *views,
                                    size_t n) {
    for (size_t i = 0; i < n; i++) {
        if (confirms_hint(hint, views[i])) return true;
    }
    return false;
}

void kw_discovery_hint_add_peers(const struct kw_topology_view *hint, struct kw_discovery *d) {
    for (unsigned i = 0; i < hint->node_count; i++) {
        if (hint->nodes[i].host[0]) kw_discovery_add_peer(d, hint->nodes[i].host, hint->nodes[i].port, false);
    }
}
