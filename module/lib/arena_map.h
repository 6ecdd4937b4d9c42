/* A map that lives in an arena, and ends with it. Unlike base/table.h, it owns its entries and cannot remove one. */
#pragma once

#include "module/lib/arena.h"

/* A hash table of structs whose first member is their name, as a kw_text. An empty map is all zeros. */
struct kw_arena_map {
    struct kw_text **cells;
    size_t count, capacity;
};

/* Returns NULL if there is no such entry. */
void *kw_arena_map_get(const struct kw_arena_map *map, struct kw_text name);
/* Returns the entry. A new one has `size` bytes, a copy of the name, and zeros. Always pass the same arena. */
void *kw_arena_map_put(struct kw_arena_map *map, struct kw_arena *arena, struct kw_text name, size_t size);
