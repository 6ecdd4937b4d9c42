/* No iterator outlives a call, so a keyspace event may change a map at any time. */
#include "module/server/name_map.h"

uintptr_t kw_name_map_get(const struct kw_name_map *map, struct kw_text name) {
    return map->count ? (uintptr_t)rm.DictGetC(map->dict, (void *)name.data, name.len, NULL) : 0;
}

uintptr_t kw_name_map_set(struct kw_name_map *map, struct kw_text name, uintptr_t value) {
    uintptr_t previous = kw_name_map_get(map, name);
    if (value == previous) return previous;
    if (!map->dict) map->dict = rm.CreateDict(NULL);
    if (previous) rm.DictDelC(map->dict, (void *)name.data, name.len, NULL);
    if (value) rm.DictSetC(map->dict, (void *)name.data, name.len, (void *)value);
    map->count = map->count + !previous - !value;
    return previous;
}

uintptr_t kw_name_map_next(const struct kw_name_map *map, struct kw_arena *arena, struct kw_text *name) {
    void *value = NULL;
    if (map->count == 0) return 0;
    void *iterator = rm.DictIteratorStartC(map->dict, name->data ? ">" : "^", (void *)name->data, name->len);
    struct kw_text next;
    next.data = rm.DictNextC(iterator, &next.len, &value);
    if (value) *name = kw_arena_copy(arena, next);
    rm.DictIteratorStop(iterator);
    return (uintptr_t)value;
}

uintptr_t kw_name_map_pop(struct kw_name_map *map, struct kw_arena *arena, struct kw_text *name) {
    *name = (struct kw_text){0};
    return kw_name_map_next(map, arena, name) ? kw_name_map_set(map, *name, 0) : 0;
}

void kw_name_map_deinit(struct kw_name_map *map) {
    if (map->dict) rm.FreeDict(NULL, map->dict);
    *map = (struct kw_name_map){0};
}
