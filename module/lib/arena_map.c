/* Open addressing with linear probing. At most half of the cells are in use. */
#include "module/lib/arena_map.h"

#include <string.h>

static struct kw_text **find_cell(const struct kw_arena_map *map, struct kw_text name) {
    size_t mask = map->capacity - 1, at = kw_text_hash(name) & mask;
    while (map->cells[at] && !kw_text_equals(*map->cells[at], name)) at = (at + 1) & mask;
    return &map->cells[at];
}

void *kw_arena_map_get(const struct kw_arena_map *map, struct kw_text name) {
    return map->count ? *find_cell(map, name) : NULL;
}

void *kw_arena_map_put(struct kw_arena_map *map, struct kw_arena *arena, struct kw_text name, size_t size) {
    if (2 * map->count >= map->capacity) {
        struct kw_arena_map old = *map;
        map->capacity = old.capacity ? 4 * old.capacity : 32;
        size_t bytes = map->capacity * sizeof(struct kw_text *);
        map->cells = memset(kw_arena_alloc(arena, bytes), 0, bytes);
        for (size_t i = 0; i < old.capacity; i++)
            if (old.cells[i]) *find_cell(map, *old.cells[i]) = old.cells[i];
    }
    struct kw_text **cell = find_cell(map, name);
    if (*cell) return *cell;
    *cell = memset(kw_arena_alloc(arena, size), 0, size);
    **cell = kw_arena_copy(arena, name);
    map->count++;
    return *cell;
}
