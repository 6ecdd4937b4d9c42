/* An ordered map from names to numbers or pointers. It is the server's radix tree, which never stops to rehash. */
#pragma once

#include "module/lib/arena.h"
#include "module/server/api.h"

/* An empty map is all zeros. */
typedef struct {
    rm_dict *dict;
    size_t count;
} kw_name_map;

/* Returns 0 if the name is missing. */
uintptr_t kw_names_get(const kw_name_map *map, kw_text name);
/* The value 0 removes the name. Returns the previous value. */
uintptr_t kw_names_set(kw_name_map *map, kw_text name, uintptr_t value);
/* Replaces `*name` with a copy of the next one, or of the first if it has no bytes. Returns its value, or 0 at the end.
 */
uintptr_t kw_names_next(const kw_name_map *map, kw_arena *arena, kw_text *name);
/* Likewise for the first name, which it removes. */
uintptr_t kw_names_pop(kw_name_map *map, kw_arena *arena, kw_text *name);
/* The cost grows with the map. */
void kw_names_clear(kw_name_map *map);
