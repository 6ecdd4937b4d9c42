/* A hash set with linear probing. Transactions create and delete such keys all the time, so it stores no names. */
#include "module/lib/internal_keys.h"

#include <string.h>

#include "module/server/api.h"

enum { MIN_CAPACITY = 64 };

static struct {
    uint64_t *cells; /* 0 is an empty cell */
    size_t count, capacity;
    uint32_t in_slot[KW_SLOT_COUNT];
} keys;

static uint64_t hash_of(struct kw_text key) {
    uint64_t hash = kw_text_hash64(key);
    return hash ? hash : 1;
}

static size_t home_of(uint64_t hash) {
    return hash & (keys.capacity - 1);
}

/* Returns the cell that has the hash, or else the empty one where it belongs. */
static size_t find(uint64_t hash) {
    size_t at = home_of(hash);
    while (keys.cells[at] && keys.cells[at] != hash) at = home_of(at + 1);
    return at;
}

static void resize(size_t capacity) {
    uint64_t *old = keys.cells;
    size_t old_capacity = keys.capacity;
    keys.cells = rm.Calloc(capacity, sizeof(*keys.cells));
    keys.capacity = capacity;
    for (size_t i = 0; i < old_capacity; i++) {
        if (old[i]) keys.cells[find(old[i])] = old[i];
    }
    if (old) rm.Free(old);
}

void kw_internal_keys_add(struct kw_text key) {
    if (!kw_key_is_internal(key)) return;
    if (2 * keys.count >= keys.capacity) resize(keys.capacity ? 2 * keys.capacity : MIN_CAPACITY);

    uint64_t hash = hash_of(key);
    size_t at = find(hash);
    if (keys.cells[at]) return;
    keys.cells[at] = hash;
    keys.count++;
    keys.in_slot[kw_key_slot(key)]++;
}

/* Empties a cell, and inserts the following ones again, because a search stops at an empty cell. */
static void vacate(size_t at) {
    keys.cells[at] = 0;
    for (at = home_of(at + 1); keys.cells[at]; at = home_of(at + 1)) {
        uint64_t hash = keys.cells[at];
        keys.cells[at] = 0;
        keys.cells[find(hash)] = hash;
    }
}

void kw_internal_keys_remove(struct kw_text key) {
    if (keys.count == 0 || !kw_key_is_internal(key)) return;

    size_t at = find(hash_of(key));
    if (!keys.cells[at]) return;
    vacate(at);
    keys.count--;
    keys.in_slot[kw_key_slot(key)]--;
    if (keys.capacity > MIN_CAPACITY && 8 * keys.count < keys.capacity) resize(keys.capacity / 2);
}

void kw_internal_keys_clear(void) {
    if (!keys.cells) return;
    rm.Free(keys.cells);
    memset(&keys, 0, sizeof(keys));
}

long long kw_internal_keys_count(int slot) {
    return slot == KW_NO_SLOT ? (long long)keys.count : keys.in_slot[slot];
}
