/* No iterator outlives a call, so a keyspace event may change a map at any time. */
#include "module/server/name_map.h"

uintptr_t kw_names_get(const kw_name_map *map, kw_text name) {
    return map->count ? (uintptr_t)rm.DictGetC(map->dict, (void *)name.bytes, name.length, NULL) : 0;
}

uintptr_t kw_names_set(kw_name_map *map, kw_text name, uintptr_t value) {
    uintptr_t previous = kw_names_get(map, name);
    if (value == previous) return previous;
    if (!map->dict) map->dict = rm.CreateDict(NULL);
    if (previous) rm.DictDelC(map->dict, (void *)name.bytes, name.length, NULL);
    if (value) rm.DictSetC(map->dict, (void *)name.bytes, name.length, (void *)value);
    map->count = map->count + !previous - !value;
    return previous;
}

uintptr_t kw_names_next(const kw_name_map *map, kw_arena *arena, kw_text *name) {
    void *value = NULL;
    if (map->count == 0) return 0;
    void *iterator = rm.DictIteratorStartC(map->dict, name->bytes ? ">" : "^", (void *)name->bytes, name->length);
    kw_text next;
    next.bytes = rm.DictNextC(iterator, &next.length, &value);
    if (value) *name = kw_arena_copy(arena, next);
    rm.DictIteratorStop(iterator);
    return (uintptr_t)value;
}

uintptr_t kw_names_pop(kw_name_map *map, kw_arena *arena, kw_text *name) {
    *name = (kw_text){0};
    return kw_names_next(map, arena, name) ? kw_names_set(map, *name, 0) : 0;
}

void kw_names_clear(kw_name_map *map) {
    if (map->dict) rm.FreeDict(NULL, map->dict);
    *map = (kw_name_map){0};
}
