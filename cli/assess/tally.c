/* A hash table that shrinks to half of its limit whenever it reaches it. */
#include "cli/assess/tally.h"

#include <math.h>

#include "base/alloc.h"

enum { BYTES_MAX = 32 << 20 };

static struct kw_tally_entry *entry_of(struct kw_table_node *node) {
    return node ? KW_CONTAINER_OF(node, struct kw_tally_entry, node) : NULL;
}

static size_t entry_size(struct kw_arg name) {
    return sizeof(struct kw_tally_entry) + name.len + 1;
}

static void forget_up_to(struct kw_tally *tally, double count) {
    for (struct kw_table_node *node = kw_table_next(&tally->table, NULL), *next; node; node = next) {
        struct kw_tally_entry *entry = entry_of(node);
        next = kw_table_next(&tally->table, node);
        if (entry->count > count) continue;
        tally->bytes -= entry_size(entry->name);
        kw_table_remove(&tally->table, node);
        kw_free(entry);
    }
}

void kw_tally_deinit(struct kw_tally *tally) {
    forget_up_to(tally, HUGE_VAL);
    kw_table_deinit(&tally->table);
}

struct kw_tally_entry *kw_tally_find(const struct kw_tally *tally, struct kw_arg name) {
    return entry_of(kw_table_find(&tally->table, name.data, name.len));
}

struct kw_tally_entry *kw_tally_get(struct kw_tally *tally, struct kw_arg name) {
    struct kw_tally_entry *entry = kw_tally_find(tally, name);
    if (entry) return entry;
    if (tally->bytes > BYTES_MAX) {
        for (uint64_t count = 1; tally->bytes > BYTES_MAX / 2; count *= 2) forget_up_to(tally, (double)count);
    }
    entry = kw_calloc(1, entry_size(name));
    entry->name = (struct kw_arg){memcpy(entry + 1, name.data, name.len), name.len};
    tally->bytes += entry_size(name);
    kw_table_add(&tally->table, &entry->node, entry->name.data, name.len);
    return entry;
}

static bool ranks_before(const struct kw_tally_entry *one, const struct kw_tally_entry *other) {
    if (one->count > other->count) return true;
    return one->count >= other->count && strcmp(one->name.data, other->name.data) < 0;
}

size_t kw_tally_top(const struct kw_tally *tally, const struct kw_tally_entry **out, size_t max) {
    KW_ASSERT(max > 0);
    size_t count = 0;
    for (struct kw_table_node *node = NULL; (node = kw_table_next(&tally->table, node)) != NULL;) {
        const struct kw_tally_entry *entry = entry_of(node);
        if (count == max && !ranks_before(entry, out[max - 1])) continue;
        size_t at = count < max ? count++ : max - 1;
        for (; at > 0 && ranks_before(entry, out[at - 1]); at--) out[at] = out[at - 1];
        out[at] = entry;
    }
    return count;
}
