/*
 * Parses CLUSTER NODES, which has one line per node:
 *
 *     <id> <ip:port@cport[,hostname][,name=value...]> <flags> <primary id or ->
 *     <ping> <pong> <epoch> <link state> [<slot> | <first-last> | [slot->-id] | [slot-<-id] ...]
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

/* Returns true if the text starts with ":port@". */
static bool starts_with_port(struct kw_arg text) {
    size_t end = 1;
    if (text.data[0] != ':') return false;
    while (end < text.len && isdigit((unsigned char)text.data[end])) end++;
    return end > 1 && end < text.len && text.data[end] == '@';
}

/*
 * Returns the length of the unusable host at the start of `text`, or 0 if the address there is usable. Such a host is
 * 40 hexadecimal digits followed by arbitrary bytes, which can include spaces and newlines. It must never be logged.
 */
static size_t unusable_host_len(const char *text, size_t len) {
    enum { DIGITS = 40 };
    bool is_name = true, has_domain = false;
    for (size_t i = 0; i < len; i++) {
        unsigned char c = (unsigned char)text[i];
        if (i < DIGITS && !isxdigit(c)) return 0;
        if (starts_with_port((struct kw_arg){text + i, len - i})) return is_name && has_domain ? 0 : i;
        is_name &= isalnum(c) || c == '-' || c == '.';
        has_domain |= i > DIGITS && text[i - 2] == '.';
    }
    return 0;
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

/*
 * [slot->-id] is migrating, [slot-<-id] is importing. Anything else in brackets is ignored. A node that imports a slot
 * from itself has only hidden copies there (meta/migration/parts.c).
 */
static bool parse_open_slot(struct kw_topology_view *view, struct kw_arg token,
                            const struct kw_topology_view_node *node) {
    struct kw_arg inner = {token.data + 1, token.len - 1};
    struct kw_arg slot = kw_arg_cut(&inner, '-');
    uint64_t number;
    if (!kw_arg_uint(slot, KW_SLOT_COUNT - 1, &number)) return false;
    bool names_itself = memmem(token.data, token.len, node->id, KW_TOPO_ID_LEN);
    if (inner.len > 0 && (inner.data[0] == '>' || (inner.data[0] == '<' && !names_itself))) {
        view->open_slots[number / 64] |= UINT64_C(1) << (number % 64);
    }
    return true;
}

static bool parse_slots(struct kw_topology_view *view, struct kw_arg rest, unsigned index) {
    while (rest.len > 0) {
        struct kw_arg token = kw_arg_cut(&rest, ' ');
        if (token.len == 0) continue;
        if (token.data[0] == '[') {
            if (!parse_open_slot(view, token, &view->nodes[index])) return false;
            continue;
        }
        bool range = memchr(token.data, '-', token.len) != NULL;
        uint64_t first, last;
        if (!kw_arg_uint(kw_arg_cut(&token, '-'), KW_SLOT_COUNT - 1, &first)) return false;
        last = first;
        if (range && (!kw_arg_uint(token, KW_SLOT_COUNT - 1, &last) || last < first)) return false;
        if (!view->nodes[index].primary) continue; /* a replica with slots would count as a shard */
        for (uint64_t slot = first; slot <= last; slot++) {
            if (view->owner[slot] >= 0) return false; /* duplicate owner */
            view->owner[slot] = (int16_t)index;
            view->owned_slots++;
            view->nodes[index].slot_count++;
        }
    }
    return true;
}

/* Parses the first line of `text`, and advances past it. */
static int parse_line(struct kw_topology_view *view, struct kw_arg *text, bool *seen_self) {
    struct kw_topology_view_node *node = &view->nodes[view->node_count];
    struct kw_arg id = kw_arg_cut(text, ' ');
    size_t unusable_len = unusable_host_len(text->data, text->len);
    if (unusable_len) *text = (struct kw_arg){text->data + unusable_len, text->len - unusable_len};
    struct kw_arg line = kw_arg_cut(text, '\n');
    if (line.len > 0 && line.data[line.len - 1] == '\r') line.len--;
    struct kw_arg address = kw_arg_cut(&line, ' '), flag_field = kw_arg_cut(&line, ' '),
                  primary = kw_arg_cut(&line, ' ');
    kw_arg_cut(&line, ' '); /* ping sent */
    kw_arg_cut(&line, ' '); /* pong received */
    struct kw_arg epoch = kw_arg_cut(&line, ' '), link = kw_arg_cut(&line, ' ');

    *node = (struct kw_topology_view_node){.unusable_address = unusable_len > 0};
    if (link.len == 0 || !parse_id(id, node->id) || !parse_address(address, node) ||
        !kw_arg_uint(epoch, UINT64_MAX, &node->epoch)) {
        return KW_EPROTOCOL;
    }
    struct flags flags = parse_flags(flag_field, node);
    if (flags.handshake && !flags.myself) return 0; /* a node in handshake has a temporary id */
    if (flags.primary && flags.replica) return KW_EPROTOCOL;
    if (!kw_arg_equals(primary, "-") && !parse_id(primary, node->primary_id)) return KW_EPROTOCOL;
    node->primary = !flags.replica;
    if (node->primary) node->primary_id[0] = '\0';
    if (flags.noaddr || node->port == 0) {
        node->host[0] = '\0';
        node->port = 0;
    }
    if (flags.myself) {
        if (*seen_self) return KW_EPROTOCOL;
        *seen_self = true;
        view->self = view->node_count;
    }
    if (!parse_slots(view, line, view->node_count)) return KW_EPROTOCOL;
    view->node_count++;
    return 0;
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

static int parse_text(struct kw_topology_view *view, struct kw_arg text) {
    bool seen_self = false;
    while (text.len > 0) {
        if (text.data[0] == '\r' || text.data[0] == '\n') {
            text = (struct kw_arg){text.data + 1, text.len - 1};
            continue;
        }
        int rc = parse_line(view, &text, &seen_self);
        if (rc != 0) return rc;
    }
    return seen_self ? 0 : KW_EPROTOCOL;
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
