/* A set-associative cache of fixed size. A replica never learns that a connection has closed, so it needs a limit. */
#include "module/marks/mark_table.h"

#include <string.h>

enum { SETS = 4096, WAYS = 8 }; /* each blocked client has a connection, and there can be thousands */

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

void kw_mark_table_retract(uint64_t link_id, uint64_t number) {
    struct entry *entry = find_entry(link_id);
    bool has_later_mark = entry->mark.link_id == link_id && entry->mark.number > number;
    if (!has_later_mark && number > 0) *entry = (struct entry){{link_id, number - 1, .is_own = false}, ++writes};
}

const struct kw_mark *kw_mark_table_get(uint64_t link_id) {
    const struct entry *entry = find_entry(link_id);
    return entry->written > 0 && entry->mark.link_id == link_id ? &entry->mark : NULL;
}

void kw_mark_table_clear(void) {
    /* This writes only to the pages that are in use. */
    for (size_t set = 0; set < SETS && writes > 0; set++) {
        if (table[set][0].written > 0) memset(table[set], 0, sizeof(table[set]));
    }
    writes = 0;
}
