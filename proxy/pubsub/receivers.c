/*
 * Keeps one table per topic kind. An entry counts the subscribed clients and the subscriptions on nodes, and is removed
 * when both are 0. A ring buffer of recent changes resolves races with PUBLISH.
 */
#include "proxy/pubsub/receivers.h"

#include <stdatomic.h>
#include <string.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/glob.h"
#include "base/table.h"

/* This proxy's subscriptions on one node. */
struct at_node {
    char *addr; /* owned */
    long count;
};

struct entry {
    struct kw_table_node node;
    long clients;          /* subscribed clients of this process */
    struct at_node *nodes; /* owned; a short array */
    unsigned node_count;
    char name[];
};

/* Size of the change journal. Counts are approximate if more changes occur during one PUBLISH. */
enum { JOURNAL_SIZE = 1024 };

/* A change that can race with a PUBLISH: clients that subscribed or left, or canceled subscriptions on a node. */
struct change {
    enum kw_topic_kind kind;
    int count;  /* negative for clients that left */
    char *node; /* owned; NULL for a change in clients */
    char *name; /* owned */
    size_t len;
};

struct kw_receivers {
    uv_mutex_t lock;
    _Atomic uint32_t version;
    struct change journal[JOURNAL_SIZE];    /* change number v is at journal[v % JOURNAL_SIZE] */
    struct kw_table tables[KW_TOPIC_KINDS]; /* owns the entries */
    size_t used[KW_TOPIC_KINDS];            /* entries with clients */
};

struct kw_receivers *kw_receivers_new(void) {
    struct kw_receivers *receivers = kw_calloc(1, sizeof(*receivers));
    uv_mutex_init(&receivers->lock);
    return receivers;
}

static void entry_free(struct entry *entry) {
    for (unsigned i = 0; i < entry->node_count; i++) kw_free(entry->nodes[i].addr);
    kw_free(entry->nodes);
    kw_free(entry);
}

static struct entry *entry_of(struct kw_table_node *node) {
    return node ? KW_CONTAINER_OF(node, struct entry, node) : NULL;
}

static void change_deinit(struct change *change) {
    kw_free(change->node);
    kw_free(change->name);
}

/* Appends to the journal. `node` is NULL for a change in clients. */
static void record_change(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                          const char *node, int count) {
    uint32_t version = receivers->version + 1;
    struct change *change = &receivers->journal[version % JOURNAL_SIZE];
    change_deinit(change);
    *change = (struct change){kind, count, node ? kw_strdup(node) : NULL, kw_strndup(name, len), len};
    receivers->version = version;
}

uint32_t kw_receivers_version(struct kw_receivers *receivers) {
    return receivers->version;
}

void kw_receivers_free(struct kw_receivers *receivers) {
    if (!receivers) return;
    for (int kind = 0; kind < KW_TOPIC_KINDS; kind++) {
        struct kw_table_node *node = kw_table_next(&receivers->tables[kind], NULL);
        while (node) {
            struct kw_table_node *next = kw_table_next(&receivers->tables[kind], node);
            entry_free(entry_of(node));
            node = next;
        }
        kw_table_deinit(&receivers->tables[kind]);
    }
    for (size_t i = 0; i < JOURNAL_SIZE; i++) change_deinit(&receivers->journal[i]);
    uv_mutex_destroy(&receivers->lock);
    kw_free(receivers);
}

static struct entry *get(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len) {
    struct entry *entry = entry_of(kw_table_find(&receivers->tables[kind], name, len));
    if (entry) return entry;
    entry = kw_calloc(1, sizeof(*entry) + len + 1);
    memcpy(entry->name, name, len);
    kw_table_add(&receivers->tables[kind], &entry->node, entry->name, len);
    return entry;
}

static void drop_if_unused(struct kw_receivers *receivers, enum kw_topic_kind kind, struct entry *entry) {
    if (entry->clients || entry->node_count) return;
    kw_table_remove(&receivers->tables[kind], &entry->node);
    entry_free(entry);
}

void kw_receivers_add_clients(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                              int change) {
    uv_mutex_lock(&receivers->lock);
    struct entry *entry = get(receivers, kind, name, len);
    bool was_used = entry->clients > 0;
    entry->clients += change;
    if (!was_used && entry->clients > 0) receivers->used[kind]++;
    if (was_used && entry->clients == 0) receivers->used[kind]--;
    record_change(receivers, kind, name, len, NULL, change);
    drop_if_unused(receivers, kind, entry);
    uv_mutex_unlock(&receivers->lock);
}

static void count_at(struct entry *entry, const char *addr, int change) {
    unsigned i = 0;
    while (i < entry->node_count && strcmp(entry->nodes[i].addr, addr) != 0) i++;
    if (i == entry->node_count) {
        entry->nodes = kw_realloc(entry->nodes, (i + 1) * sizeof(*entry->nodes));
        entry->nodes[entry->node_count++] = (struct at_node){kw_strdup(addr), 0};
    }
    entry->nodes[i].count += change;
    if (entry->nodes[i].count > 0) return;
    kw_free(entry->nodes[i].addr);
    entry->nodes[i] = entry->nodes[--entry->node_count];
}

void kw_receivers_add_upstream(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                               const char *node, int change) {
    uv_mutex_lock(&receivers->lock);
    struct entry *entry = get(receivers, kind, name, len);
    count_at(entry, node, change);
    if (change < 0) record_change(receivers, kind, name, len, node, -change);
    drop_if_unused(receivers, kind, entry);
    uv_mutex_unlock(&receivers->lock);
}

/* Returns this proxy's subscription count on one node, or on all nodes if `addr` is NULL. */
static long long upstream_count(const struct entry *entry, const char *addr) {
    long long count = 0;
    for (unsigned i = 0; i < entry->node_count; i++) {
        if (!addr || strcmp(entry->nodes[i].addr, addr) == 0) count += entry->nodes[i].count;
    }
    return count;
}

static long long total_receivers(long long clients, long long at_node, long long upstream) {
    return (clients > 0 ? clients : 0) + (at_node > upstream ? at_node - upstream : 0);
}

static bool change_matches(const struct change *change, enum kw_topic_kind kind, const char *name, size_t len) {
    if (change->kind == KW_TOPIC_PATTERN && kind == KW_TOPIC_CHANNEL) {
        return kw_glob_match(change->name, change->len, name, len, false);
    }
    return change->kind == kind && change->len == len && memcmp(change->name, name, len) == 0;
}

/* Undoes the changes after `since`: restores the client count, and adds back subscriptions canceled on the node. */
static void undo_changes(const struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                         const char *addr, uint32_t since, long long *clients, long long *upstream) {
    uint32_t count = receivers->version - since;
    if (count > JOURNAL_SIZE) count = JOURNAL_SIZE;
    for (uint32_t i = 0; i < count; i++) {
        const struct change *change = &receivers->journal[(receivers->version - i) % JOURNAL_SIZE];
        if (!change->name || !change_matches(change, kind, name, len)) continue;
        if (!change->node) {
            *clients -= change->count;
        } else if (strcmp(change->node, addr) == 0) {
            *upstream += change->count;
        }
    }
}

long long kw_receivers_of(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                          const char *addr, long long at_node, uint32_t since) {
    long long clients = 0, upstream = 0;
    uv_mutex_lock(&receivers->lock);
    struct entry *entry = entry_of(kw_table_find(&receivers->tables[kind], name, len));
    if (entry) {
        clients += entry->clients;
        upstream += upstream_count(entry, addr);
    }
    struct kw_table *patterns = &receivers->tables[KW_TOPIC_PATTERN];
    struct kw_table_node *node = kind == KW_TOPIC_CHANNEL ? kw_table_next(patterns, NULL) : NULL;
    for (; node; node = kw_table_next(patterns, node)) {
        if (!kw_glob_match(node->key, node->len, name, len, false)) continue;
        clients += entry_of(node)->clients;
        upstream += upstream_count(entry_of(node), addr);
    }
    undo_changes(receivers, kind, name, len, addr, since, &clients, &upstream);
    uv_mutex_unlock(&receivers->lock);
    return total_receivers(clients, at_node, upstream);
}

long long kw_receivers_subscribers(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name,
                                   size_t len, long long at_nodes) {
    uv_mutex_lock(&receivers->lock);
    struct entry *entry = entry_of(kw_table_find(&receivers->tables[kind], name, len));
    long long count = total_receivers(entry ? entry->clients : 0, at_nodes, entry ? upstream_count(entry, NULL) : 0);
    uv_mutex_unlock(&receivers->lock);
    return count;
}

void kw_receivers_sample(struct kw_receivers *receivers, const struct kw_arg *candidates, size_t count,
                         void (*visit)(void *ctx, enum kw_topic_kind kind, const struct kw_arg *name, long clients),
                         void *ctx) {
    const struct entry *found[2 * KW_RECEIVERS_SAMPLE];
    size_t total = 0;
    uv_mutex_lock(&receivers->lock);
    struct kw_table *channels = &receivers->tables[KW_TOPIC_CHANNEL], *patterns = &receivers->tables[KW_TOPIC_PATTERN];
    bool has_few = receivers->used[KW_TOPIC_CHANNEL] <= KW_RECEIVERS_SAMPLE;
    for (struct kw_table_node *node = NULL;
         has_few && total < receivers->used[KW_TOPIC_CHANNEL] && (node = kw_table_next(channels, node));) {
        if (entry_of(node)->clients > 0) found[total++] = entry_of(node);
    }
    for (size_t i = 0; !has_few && i < count && i < KW_RECEIVERS_SAMPLE; i++) {
        const struct entry *entry =
            candidates[i].data ? entry_of(kw_table_find(channels, candidates[i].data, candidates[i].len)) : NULL;
        size_t at = 0;
        while (at < total && found[at] != entry) at++;
        if (entry && entry->clients > 0 && at == total) found[total++] = entry;
    }
    size_t channel_count = total;
    for (struct kw_table_node *node = NULL;
         total < channel_count + KW_RECEIVERS_SAMPLE && (node = kw_table_next(patterns, node));) {
        if (entry_of(node)->clients > 0) found[total++] = entry_of(node);
    }
    for (size_t i = 0; i < total; i++) {
        struct kw_arg name = {found[i]->name, found[i]->node.len};
        visit(ctx, i < channel_count ? KW_TOPIC_CHANNEL : KW_TOPIC_PATTERN, &name, found[i]->clients);
    }
    uv_mutex_unlock(&receivers->lock);
}

bool kw_receivers_may_show(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len) {
    uv_mutex_lock(&receivers->lock);
    struct entry *entry = entry_of(kw_table_find(&receivers->tables[kind], name, len));
    bool show = !entry || entry->clients > 0;
    uv_mutex_unlock(&receivers->lock);
    return show;
}

size_t kw_receivers_count(struct kw_receivers *receivers, enum kw_topic_kind kind) {
    uv_mutex_lock(&receivers->lock);
    size_t count = receivers->used[kind];
    uv_mutex_unlock(&receivers->lock);
    return count;
}
