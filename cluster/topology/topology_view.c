/*
 * Builds a node's view of the cluster from its CLUSTER NODES (node_list.h).
 *
 * The input is untrusted, so every field's length is bounded. One malformed line invalidates the entire view, because a
 * partial view is worse than a stale one. Trailing fields from newer servers are ignored.
 */
#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/error.h"
#include "base/net/address.h"
#include "cluster/node_list.h"
#include "cluster/topology/topology_internal.h"

/* Returns the last occurrence of `mark`, or NULL. */
static const char *find_last(struct kw_arg s, char mark) {
    return s.len > 0 ? memrchr(s.data, mark, s.len) : NULL;
}

static bool parse_id(struct kw_arg s, char id[KW_TOPO_ID_LEN + 1]) {
    if (s.len != KW_TOPO_ID_LEN) return false;
    for (size_t i = 0; i < s.len; i++) {
        if (!isalnum((unsigned char)s.data[i])) return false;
    }
    memcpy(id, s.data, s.len);
    id[s.len] = '\0';
    return true;
}

static bool parse_host(struct kw_arg s, char host[KW_TOPO_HOST_MAX + 1]) {
    if (s.len > KW_TOPO_HOST_MAX || !kw_arg_is_visible(&s)) return false;
    memcpy(host, s.data, s.len);
    host[s.len] = '\0';
    return true;
}

/* Parses ip:port@cport[,hostname][,name=value...]. The ip may be empty, or IPv6 without brackets. */
static bool parse_address(struct kw_arg field, struct kw_topology_view_node *node) {
    struct kw_arg address = kw_arg_cut(&field, ',');
    struct kw_arg hostname = kw_arg_cut(&field, ',');
    const char *bus = find_last(address, '@');
    uint64_t number;
    if (bus) {
        struct kw_arg bus_port = {bus + 1, address.len - (size_t)(bus + 1 - address.data)};
        if (kw_arg_uint(bus_port, UINT16_MAX, &number)) node->bus_port = (unsigned)number;
        address.len = (size_t)(bus - address.data);
    }

    const char *colon = find_last(address, ':');
    if (!colon) return false;
    struct kw_arg host = {address.data, (size_t)(colon - address.data)};
    struct kw_arg port = {colon + 1, address.len - host.len - 1};
    if (!kw_arg_uint(port, UINT16_MAX, &number) || !parse_host(host, node->host)) return false;
    node->port = (unsigned)number;
    if (hostname.len == 0 || memchr(hostname.data, '=', hostname.len)) return true;
    if (node->host[0] == '\0' && !parse_host(hostname, node->host)) return false;
    return parse_host(hostname, node->name);
}

struct flags {
    bool myself, handshake, noaddr, primary, replica;
};

/* Sets the flags that the node stores, and returns the others. */
static struct flags parse_flags(struct kw_arg field, struct kw_topology_view_node *node) {
    struct flags f = {0};
    while (field.len > 0) {
        struct kw_arg flag = kw_arg_cut(&field, ',');
        f.myself |= kw_arg_equals(flag, "myself");
        f.handshake |= kw_arg_equals(flag, "handshake");
        f.noaddr |= kw_arg_equals(flag, "noaddr");
        f.primary |= kw_arg_equals(flag, "master") || kw_arg_equals(flag, "primary");
        f.replica |= kw_arg_equals(flag, "slave") || kw_arg_equals(flag, "replica");
        node->fail |= kw_arg_equals(flag, "fail");
        node->nofailover |= kw_arg_equals(flag, "nofailover");
        node->replaced |= kw_arg_equals(flag, "replaced");
        for (enum kw_sync sync = KW_SYNC_OUT; sync <= KW_SYNC_IN; sync++) {
            if (kw_arg_equals(flag, kw_sync_name(sync))) node->sync = sync;
        }
    }
    return f;
}

/* A node that imports a slot from itself has only hidden copies there (meta/migration/parts.c). */
static void add_mark(struct kw_topology_view *view, const struct kw_node_slots *mark, unsigned index) {
    if (mark->kind == KW_NODE_SLOTS_IMPORTING && kw_arg_equals(mark->peer, view->nodes[index].id)) return;
    view->open_slots[mark->first / 64] |= UINT64_C(1) << (mark->first % 64);
}

/* Returns false if a slot already has an owner. */
static bool add_range(struct kw_topology_view *view, const struct kw_node_slots *range, unsigned index) {
    if (!view->nodes[index].primary) return true; /* a replica with slots would count as a shard */
    for (unsigned slot = range->first; slot <= range->last; slot++) {
        if (view->owner[slot] >= 0) return false;
        view->owner[slot] = (int16_t)index;
        view->owned_slots++;
        view->nodes[index].slot_count++;
    }
    return true;
}

static bool add_slots(struct kw_topology_view *view, struct kw_arg slots, unsigned index) {
    for (;;) {
        struct kw_node_slots entry;
        enum kw_node_list_status status = kw_node_list_next_slots(&slots, &entry);
        if (status != KW_NODE_LIST_OK) return status == KW_NODE_LIST_END;
        if (entry.kind != KW_NODE_SLOTS_OWNED) {
            add_mark(view, &entry, index);
        } else if (!add_range(view, &entry, index)) {
            return false;
        }
    }
}

static bool add_node(struct kw_topology_view *view, const struct kw_node_line *line, bool *seen_self) {
    struct kw_topology_view_node *node = &view->nodes[view->node_count];
    *node = (struct kw_topology_view_node){.unusable_address = line->has_unusable_host, .epoch = line->epoch};
    if (!parse_id(line->id, node->id) || !parse_address(line->address, node)) return false;

    struct flags flags = parse_flags(line->flags, node);
    if (flags.handshake && !flags.myself) return true; /* a node in handshake has a temporary id */
    if (flags.primary && flags.replica) return false;
    if (!kw_arg_equals(line->primary, "-") && !parse_id(line->primary, node->primary_id)) return false;
    node->primary = !flags.replica;
    if (node->primary) node->primary_id[0] = '\0';
    if (flags.noaddr || node->port == 0) {
        node->host[0] = '\0';
        node->port = 0;
    }
    if (flags.myself) {
        if (*seen_self) return false;
        *seen_self = true;
        view->self = view->node_count;
    }
    if (!add_slots(view, line->slots, view->node_count)) return false;
    view->node_count++;
    return true;
}

static int parse_text(struct kw_topology_view *view, struct kw_arg text) {
    bool seen_self = false;
    for (;;) {
        struct kw_node_line line;
        enum kw_node_list_status status = kw_node_list_next(&text, &line);
        if (status == KW_NODE_LIST_END) return seen_self ? 0 : KW_EPROTOCOL;
        if (status != KW_NODE_LIST_OK || !add_node(view, &line, &seen_self)) return KW_EPROTOCOL;
    }
}

/* Fixes an empty or loopback self address, which a node reports until another node has connected to it. */
static void repair_self_host(struct kw_topology_view *view, const char *from_host) {
    struct kw_topology_view_node *self = &view->nodes[view->self];
    bool from_remote = !kw_address_is_loopback_host(from_host) && strcmp(from_host, "localhost") != 0;
    if (self->port == 0) return;
    if (self->host[0] == '\0' || (kw_address_is_loopback_host(self->host) && from_remote)) {
        snprintf(self->host, sizeof(self->host), "%s", from_host);
    }
}

int kw_topology_view_parse(struct kw_topology_view **out, const char *text, size_t len, const char *from_host) {
    size_t lines = 1;
    for (size_t i = 0; i < len; i++) lines += text[i] == '\n';
    if (lines > KW_TOPO_NODES_MAX + 1) return KW_ELIMIT;

    struct kw_topology_view *view = kw_calloc_try(1, sizeof(*view));
    if (!view) return KW_ENOMEM;
    view->nodes = kw_calloc_try(lines, sizeof(*view->nodes));
    memset(view->owner, 0xff, sizeof(view->owner));

    int rc = view->nodes ? parse_text(view, (struct kw_arg){text, len}) : KW_ENOMEM;
    if (rc != 0) {
        kw_topology_view_free(view);
        return rc;
    }
    KW_ASSERT(view->self < view->node_count);
    repair_self_host(view, from_host);
    snprintf(view->reached_at, sizeof(view->reached_at), "%s", from_host);
    *out = view;
    return 0;
}

void kw_topology_view_free(struct kw_topology_view *view) {
    if (!view) return;
    kw_free(view->nodes);
    kw_free(view);
}

const char *kw_topology_view_self_id(const struct kw_topology_view *view) {
    return view->nodes[view->self].id;
}

void kw_topology_view_self_claims(const struct kw_topology_view *view, unsigned *slots, uint64_t *epoch) {
    *slots = view->nodes[view->self].slot_count;
    *epoch = view->nodes[view->self].epoch;
}

uint64_t kw_topology_view_highest_epoch(const struct kw_topology_view *view) {
    uint64_t highest = 0;
    for (unsigned i = 0; i < view->node_count; i++) {
        if (view->nodes[i].epoch > highest) highest = view->nodes[i].epoch;
    }
    return highest;
}

const char *kw_topology_view_owner(const struct kw_topology_view *view, unsigned slot) {
    return view->owner[slot] >= 0 ? view->nodes[view->owner[slot]].id : NULL;
}

bool kw_topology_view_self_serves(const struct kw_topology_view *view, unsigned slot) {
    KW_ASSERT(slot < KW_SLOT_COUNT);
    return view->owner[slot] == (int)view->self || (view->open_slots[slot / 64] >> (slot % 64)) & 1U;
}

const char *kw_topology_view_unusable_address(const struct kw_topology_view *view, unsigned nth) {
    for (unsigned i = 0; i < view->node_count; i++) {
        const struct kw_topology_view_node *node = &view->nodes[i];
        if (node->unusable_address && node->host[0] == '\0' && nth-- == 0) return node->id;
    }
    return NULL;
}

bool kw_topology_view_self_primary(const struct kw_topology_view *view) {
    return view->nodes[view->self].primary;
}

static bool view_node_equal(const struct kw_topology_view_node *a, const struct kw_topology_view_node *b) {
    return strcmp(a->id, b->id) == 0 && strcmp(a->primary_id, b->primary_id) == 0 && strcmp(a->host, b->host) == 0 &&
           strcmp(a->name, b->name) == 0 && a->port == b->port && a->primary == b->primary && a->fail == b->fail &&
           a->nofailover == b->nofailover && a->unusable_address == b->unusable_address && a->epoch == b->epoch;
}

bool kw_topology_view_equal(const struct kw_topology_view *a, const struct kw_topology_view *b) {
    if (a->node_count != b->node_count || a->self != b->self || memcmp(a->owner, b->owner, sizeof(a->owner)) != 0 ||
        memcmp(a->open_slots, b->open_slots, sizeof(a->open_slots)) != 0) {
        return false;
    }
    for (unsigned i = 0; i < a->node_count; i++) {
        if (!view_node_equal(&a->nodes[i], &b->nodes[i])) return false;
    }
    return true;
}

static bool describes(const struct kw_topology_view_node *line, const struct kw_topology *topo,
                      const struct kw_topo_node *node) {
    const char *primary_id = node->primary || node->primary_index < 0 ? "" : topo->nodes[node->primary_index].id;
    return line->primary == node->primary && strcmp(line->primary_id, primary_id) == 0 && line->port == node->port &&
           strcmp(line->host, node->host) == 0;
}

/* Marks a node of the topology, or none if `index` is -1. Returns false. */
static bool dispute(bool *disputed, int index) {
    if (index >= 0) disputed[index] = true;
    return false;
}

bool kw_topology_view_compare(const struct kw_topology_view *view, const struct kw_topology *topo, bool *disputed) {
    int *indexes = kw_calloc(view->node_count + 1, sizeof(*indexes));
    bool *listed = kw_calloc(topo->node_count + 1, sizeof(*listed));
    bool agrees = true;
    for (unsigned i = 0; i < view->node_count; i++) {
        const struct kw_topology_view_node *line = &view->nodes[i];
        int index = indexes[i] = kw_topology_find_id(topo, line->id);
        if (index >= 0) {
            listed[index] = true;
            agrees &= line->fail == topo->nodes[index].failed; /* a node cannot vouch for itself */
            if (!describes(line, topo, &topo->nodes[index])) agrees = dispute(disputed, index);
        } else if (line->host[0]) {
            agrees = dispute(disputed, kw_topology_find_id(topo, line->primary_id)); /* it knows its replica first */
        }
    }
    for (unsigned i = 0; i < topo->node_count; i++) {
        if (!listed[i]) agrees = dispute(disputed, (int)i);
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        int owner = view->owner[slot] < 0 ? -1 : indexes[view->owner[slot]];
        if (owner == topo->owner[slot]) continue;
        (void)dispute(disputed, owner);
        agrees = dispute(disputed, topo->owner[slot]);
    }
    for (size_t word = 0; word < KW_ARRAY_LEN(view->open_slots); word++) {
        if (view->open_slots[word]) agrees = dispute(disputed, indexes[view->self]);
    }
    kw_free(listed);
    kw_free(indexes);
    return agrees;
}
