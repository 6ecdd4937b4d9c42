/* A set-associative cache of fixed size. A replica never learns that a connection has closed, so it needs a limit. */
#include "module/marks/mark_table.h"

#include <string.h>

enum { SETS = 2048, WAYS = 4 };

struct entry {
    struct kw_mark mark;
    uint64_t written; /* the value of `writes` at its last change; 0 if it is empty */
};

static struct entry table[SETS][WAYS];
static uint64_t writes;

/* Returns the connection's entry, or else the one to replace. The IDs are random, so they need no hash. */
static struct entry *find_entry(uint64_t link_id) {
    struct entry *set = table[link_id % SETS], *oldest = set;
    for (struct entry *entry = set; entry < set + WAYS; entry++) {
        if (entry->mark.link_id == link_id) return entry;
        if (entry->written < oldest->written) oldest = entry;
    }
    return oldest;
}

void kw_mark_table_put(struct kw_mark mark) {
    struct entry *entry = find_entry(mark.link_id);
    bool has_later_mark = entry->mark.link_id == mark.link_id && entry->mark.number > mark.number;
    if (!has_later_mark) *entry = (struct entry){mark, ++writes};
}

const struct kw_mark *kw_mark_table_get(uint64_t link_id) {
    const struct entry *entry = find_entry(link_id);
    return entry->written > 0 && entry->mark.link_id == link_id ? &entry->mark : NULL;
}

void kw_mark_table_clear(void) {
    if (writes > 0) memset(table, 0, sizeof(table));
    writes = 0;
}
