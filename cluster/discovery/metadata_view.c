/*
 * Feeds the metadata service's view of the cluster (the hint) into the merge. The merge accepts only node views, so the
 * hint is presented as the view of a synthetic node, the "source". That node owns no slots, so it has no vote on
 * failures, and has no address, so it never appears in a topology. It lists the real nodes, so it counts as a cluster
 * member, and its slot assignments weigh as much as any other view's. A second synthetic node, the "echo", lists the
 * first. Otherwise, the merge would discard the first as forgotten by its peers.
 *
 * A hint may be older than the nodes' views. A node without slots that appears only in the hint has left the cluster,
 * and is omitted while the cluster's nodes respond.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/discovery/internal.h"
#include "cluster/topology/topology_internal.h"

struct kw_disc_hint {
    struct kw_topo_view *source;     /* owned; the given view, plus the synthetic source node */
    struct kw_topo_view *echo;       /* owned; lists only the echo and source nodes */
    struct kw_topo_view_node *nodes; /* owned; copy of the original nodes, sorted by ID */
    unsigned node_count;
};

/* These cannot collide with real node IDs, which are hexadecimal. */
static const char source_id[] = "(hint)..................................";
static const char echo_id[] = "(echo)..................................";
_Static_assert(sizeof(source_id) == KW_TOPO_ID_LEN + 1, "as long as any id");
_Static_assert(sizeof(echo_id) == KW_TOPO_ID_LEN + 1, "as long as any id");

static struct kw_topo_view_node synthetic_node(const char *id) {
    struct kw_topo_view_node node = {.primary = false};
    memcpy(node.id, id, sizeof(node.id));
    return node;
}

struct kw_disc_hint *kw_disc_hint_new(struct kw_topo_view *view) {
    struct kw_disc_hint *hint = kw_calloc(1, sizeof(*hint));
    unsigned count = view->node_count;
    for (unsigned i = 1; i < count; i++) KW_ASSERT(strcmp(view->nodes[i - 1].id, view->nodes[i].id) < 0);
    hint->source = view;
    hint->node_count = count;
    view->nodes = kw_realloc(view->nodes, (count + 1) * sizeof(*view->nodes));
    view->nodes[count] = synthetic_node(source_id);
    view->node_count = count + 1;
    view->self = count;
    memset(view->open_slots, 0, sizeof(view->open_slots));
    hint->nodes = kw_calloc(count + 1, sizeof(*hint->nodes));
    memcpy(hint->nodes, view->nodes, count * sizeof(*hint->nodes));

    hint->echo = kw_calloc(1, sizeof(*hint->echo));
    hint->echo->nodes = kw_calloc(2, sizeof(*hint->echo->nodes));
    hint->echo->nodes[0] = synthetic_node(echo_id);
    hint->echo->nodes[1] = synthetic_node(source_id);
    hint->echo->node_count = 2;
    memset(hint->echo->owner, 0xff, sizeof(hint->echo->owner));
    return hint;
}

void kw_disc_hint_free(struct kw_disc_hint *hint) {
    if (!hint) return;
    kw_topo_view_free(hint->source);
    kw_topo_view_free(hint->echo);
    kw_free(hint->nodes);
    kw_free(hint);
}

static int compare_id(const void *id, const void *node) {
    return strcmp(id, ((const struct kw_topo_view_node *)node)->id);
}

static const struct kw_topo_view_node *find_hinted(const struct kw_disc_hint *hint, const char *id) {
    return bsearch(id, hint->nodes, hint->node_count, sizeof(*hint->nodes), compare_id);
}

/* Returns true if the view comes from a node in the hint, and includes other nodes or slots. */
static bool confirms_hint(const struct kw_disc_hint *hint, const struct kw_topo_view *view) {
    return (view->node_count > 1 || view->owned_slots > 0) && find_hinted(hint, kw_topo_view_self_id(view));
}

static bool lists(const struct kw_topo_view *view, const char *id) {
    for (unsigned i = 0; i < view->node_count; i++) {
        if (strcmp(view->nodes[i].id, id) == 0) return true;
    }
    return false;
}

/* Returns true if the other members have forgotten the view's node, and its claim to slots is newer than the hint. */
static bool is_removed(const struct kw_disc_hint *hint, const struct kw_topo_view *const *views, size_t n,
                       const struct kw_topo_view *view) {
    const struct kw_topo_view_node *self = &view->nodes[view->self];
    const struct kw_topo_view_node *hinted = find_hinted(hint, self->id);
    bool has_witness = false;
    if (!hinted || self->slot_count == 0 || (hinted->slot_count > 0 && self->epoch <= hinted->epoch)) return false;
    for (size_t i = 0; i < n; i++) {
        if (strcmp(kw_topo_view_self_id(views[i]), self->id) == 0) continue;
        if (lists(views[i], self->id)) return false;
        has_witness |= confirms_hint(hint, views[i]);
    }
    return has_witness;
}

size_t kw_disc_hint_drop_removed(const struct kw_disc_hint *hint, const struct kw_topo_view **views, size_t n) {
    for (size_t i = 0; i < n;) {
        const struct kw_topo_view *view = views[i];
        if (is_removed(hint, views, n, view)) {
            views[i] = views[--n];
            views[n] = view;
        } else {
            i++;
        }
    }
    return n;
}

void kw_disc_hint_views(struct kw_disc_hint *hint, bool is_binding, const struct kw_topo_view *const *views, size_t n,
                        const struct kw_topo_view *out[KW_DISC_HINT_VIEWS]) {
    bool confirmed = kw_disc_hint_is_confirmed(hint, views, n);
    bool *listed = kw_calloc(hint->node_count + 1, sizeof(*listed));
    for (size_t i = 0; i < n; i++) {
        for (unsigned j = 0; j < views[i]->node_count; j++) {
            const struct kw_topo_view_node *hinted = find_hinted(hint, views[i]->nodes[j].id);
            if (hinted) listed[hinted - hint->nodes] = true;
        }
    }
    for (unsigned i = 0; i < hint->node_count; i++) {
        const struct kw_topo_view_node *original = &hint->nodes[i];
        bool gone = confirmed && original->slot_count == 0 && !listed[i];
        struct kw_topo_view_node *shown = &hint->source->nodes[i];
        *shown = *original;
        shown->replaced &= is_binding;
        if (gone) {
            shown->host[0] = '\0';
            shown->port = 0;
        }
    }
    kw_free(listed);
    out[0] = hint->source;
    out[1] = hint->echo;
}

bool kw_disc_hint_compare(const struct kw_disc_hint *hint, const struct kw_topology *topo, bool *disputed) {
    struct kw_topo_view original = *hint->source;
    original.nodes = hint->nodes;
    original.node_count = hint->node_count;
    return kw_topo_view_compare(&original, topo, disputed);
}

void kw_disc_hint_mark_in_sync(const struct kw_disc_hint *hint, struct kw_topology *topo) {
    for (unsigned i = 0; i < topo->node_count; i++) topo->nodes[i].sync = KW_SYNC_UNKNOWN;
    for (unsigned i = 0; hint && i < hint->node_count; i++) {
        int index = kw_topology_find_id(topo, hint->nodes[i].id);
        int primary = index < 0 ? -1 : topo->nodes[index].primary_index;
        if (primary >= 0 && strcmp(topo->nodes[primary].id, hint->nodes[i].primary_id) == 0)
            topo->nodes[index].sync = hint->nodes[i].sync;
    }
}

bool kw_disc_hint_is_foreign(const struct kw_disc_hint *hint, const struct kw_topology *topo) {
    for (unsigned i = 0; i < hint->node_count; i++) {
        if (kw_topology_find_id(topo, hint->nodes[i].id) >= 0) return false;
    }
    return true;
}

bool kw_disc_hint_is_confirmed(const struct kw_disc_hint *hint, const struct kw_topo_view *const *views, size_t n) {
    for (size_t i = 0; i < n; i++) {
        if (confirms_hint(hint, views[i])) return true;
    }
    return false;
}

void kw_disc_hint_add_peers(const struct kw_disc_hint *hint, struct kw_discovery *d) {
    for (unsigned i = 0; i < hint->node_count; i++) {
        if (hint->nodes[i].host[0]) kw_disc_add_peer(d, hint->nodes[i].host, hint->nodes[i].port, false);
    }
}
