/* An ordered map from names to numbers or pointers. It is the server's radix tree, which never stops to rehash. */
#pragma once

#include "module/lib/arena.h"
#include "module/server/api.h"

/* An empty map is all zeros. */
struct kw_name_map {
    rm_dict *dict;
    size_t count;
};

/* Returns 0 if the name is missing. */
uintptr_t kw_name_map_get(const struct kw_name_map *map, struct kw_text name);
/* The value 0 removes the name. Returns the previous value. */
uintptr_t kw_name_map_set(struct kw_name_map *map, struct kw_text name, uintptr_t value);
/* Replaces `*name` with a copy of the next one, or of the first if it has no data. Returns its value, or 0 at the end.
 */
uintptr_t kw_name_map_next(const struct kw_name_map *map, struct kw_arena *arena, struct kw_text *name);
/* Likewise for the first name, which it removes. */
uintptr_t kw_name_map_pop(struct kw_name_map *map, struct kw_arena *arena, struct kw_text *name);
/* The cost grows with the map. */
void kw_name_map_deinit(struct kw_name_map *map);
