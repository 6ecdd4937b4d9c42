/* Keeps one table per topic kind. An entry is removed when its last worker has left. */
#include "proxy/pubsub/receivers.h"

#include <string.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/glob.h"
#include "base/table.h"

const char *const kw_count_names[] = {"channel", "pattern", "shard", "message"};

struct entry {
    struct kw_table_node node;
    long clients, workers;
    char name[];
};

struct kw_receivers {
    uv_mutex_t lock;
    struct kw_table tables[KW_TOPIC_KINDS]; /* owns the entries */
    size_t used[KW_TOPIC_KINDS];            /* entries with clients */
};

struct kw_receivers *kw_receivers_new(void) {
    struct kw_receivers *receivers = kw_calloc(1, sizeof(*receivers));
    uv_mutex_init(&receivers->lock);
    return receivers;
}

static struct entry *entry_of(struct kw_table_node *node) {
    return node ? KW_CONTAINER_OF(node, struct entry, node) : NULL;
}

void kw_receivers_free(struct kw_receivers *receivers) {
    if (!receivers) return;
    for (int kind = 0; kind < KW_TOPIC_KINDS; kind++) {
        for (struct kw_table_node *node = kw_table_next(&receivers->tables[kind], NULL), *next; node; node = next) {
            next = kw_table_next(&receivers->tables[kind], node);
            kw_free(entry_of(node));
        }
        kw_table_deinit(&receivers->tables[kind]);
    }
    uv_mutex_destroy(&receivers->lock);
    kw_free(receivers);
}

void kw_receivers_add(struct kw_receivers *receivers, enum kw_topic_kind kind, struct kw_arg name, int clients,
                      int workers) {
    KW_ASSERT(kind < KW_TOPIC_KINDS);
    uv_mutex_lock(&receivers->lock);
    struct entry *entry = entry_of(kw_table_find(&receivers->tables[kind], name.data, name.len));
    if (!entry) {
        entry = kw_calloc(1, sizeof(*entry) + name.len + 1);
        memcpy(entry->name, name.data, name.len);
        kw_table_add(&receivers->tables[kind], &entry->node, entry->name, name.len);
    }
    receivers->used[kind] -= entry->clients > 0;
    entry->clients += clients;
    entry->workers += workers;
    receivers->used[kind] += entry->clients > 0;
    KW_ASSERT(entry->clients >= 0 && (entry->workers > 0 || entry->clients == 0));
    if (entry->workers == 0) {
        kw_table_remove(&receivers->tables[kind], &entry->node);
        kw_free(entry);
    }
    uv_mutex_unlock(&receivers->lock);
}

static void count_entry(struct kw_count *count, const struct entry *entry) {
    if (!entry) return;
    count->correction += entry->clients - entry->workers;
    count->minimum += entry->clients;
}

struct kw_count kw_receivers_of(struct kw_receivers *receivers, enum kw_count_kind kind, struct kw_arg name) {
    struct kw_count count = {0};
    struct kw_table *channels = &receivers->tables[kind == KW_COUNT_SHARD ? KW_TOPIC_SHARD : KW_TOPIC_CHANNEL];
    struct kw_table *patterns = &receivers->tables[KW_TOPIC_PATTERN];
    uv_mutex_lock(&receivers->lock);
    if (kind == KW_COUNT_PATTERNS) {
        count.minimum = (long long)receivers->used[KW_TOPIC_PATTERN];
        count.correction = count.minimum - (long long)patterns->count;
    } else {
        count_entry(&count, entry_of(kw_table_find(channels, name.data, name.len)));
    }
    for (struct kw_table_node *node = NULL; kind == KW_COUNT_MESSAGE && (node = kw_table_next(patterns, node));) {
        if (kw_glob_match(node->key, node->len, name.data, name.len, false)) count_entry(&count, entry_of(node));
    }
    uv_mutex_unlock(&receivers->lock);
    return count;
}

void kw_receivers_sample(struct kw_receivers *receivers, const struct kw_arg *candidates, size_t count,
                         void (*visit)(void *ctx, enum kw_topic_kind kind, const struct kw_arg *name, long clients),
                         void *ctx) {
    uv_mutex_lock(&receivers->lock);
    bool has_many = receivers->used[KW_TOPIC_CHANNEL] > KW_RECEIVERS_SAMPLE;
    const struct entry *found[KW_RECEIVERS_SAMPLE];
    for (size_t i = 0; has_many && i < count && i < KW_RECEIVERS_SAMPLE; i++) {
        struct kw_arg name = candidates[i];
        found[i] =
            name.data ? entry_of(kw_table_find(&receivers->tables[KW_TOPIC_CHANNEL], name.data, name.len)) : NULL;
        size_t first = 0;
        while (found[first] != found[i]) first++;
        if (found[i] && found[i]->clients > 0 && first == i) visit(ctx, KW_TOPIC_CHANNEL, &name, found[i]->clients);
    }
    for (enum kw_topic_kind kind = has_many ? KW_TOPIC_PATTERN : KW_TOPIC_CHANNEL; kind <= KW_TOPIC_PATTERN; kind++) {
        size_t left = receivers->used[kind] < KW_RECEIVERS_SAMPLE ? receivers->used[kind] : KW_RECEIVERS_SAMPLE;
        for (struct kw_table_node *node = NULL; left > 0 && (node = kw_table_next(&receivers->tables[kind], node));) {
            if (entry_of(node)->clients == 0) continue;
            visit(ctx, kind, &(struct kw_arg){node->key, node->len}, entry_of(node)->clients);
            left--;
        }
    }
    uv_mutex_unlock(&receivers->lock);
}

size_t kw_receivers_count(struct kw_receivers *receivers, enum kw_topic_kind kind) {
    KW_ASSERT(kind < KW_TOPIC_KINDS);
    uv_mutex_lock(&receivers->lock);
    size_t count = receivers->used[kind];
    uv_mutex_unlock(&receivers->lock);
    return count;
}
