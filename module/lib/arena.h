/* Temporary memory: arenas, and the buffers and hash tables that live in them. */
#pragma once

#include "module/lib/text.h"

/* Owns everything that is allocated from it, until it is cleared. An empty arena is all zeros. */
typedef struct {
    struct kw_block *blocks;
    char *next;
    size_t available;
} kw_arena;

void *kw_arena_alloc(kw_arena *arena, size_t size);
/* These results are null-terminated. */
kw_text kw_arena_copy(kw_arena *arena, kw_text text);
kw_text kw_arena_integer(kw_arena *arena, long long integer);
kw_text kw_arena_join(kw_arena *arena, kw_list parts);
/* Copies the array, but not the bytes of its items. */
kw_text *kw_arena_copy_list(kw_arena *arena, kw_list list);
/* Frees an allocation early if it is large enough to have its own block. The cost grows with the arena. */
void kw_arena_release(kw_arena *arena, const void *allocation, size_t size);
void kw_arena_clear(kw_arena *arena);
/* Like kw_arena_clear(), but may keep a block for the next allocations. */
void kw_arena_reset(kw_arena *arena);

/* Growing bytes, or a growing list. Initialize it with its arena alone. */
typedef struct {
    kw_arena *arena;
    char *bytes;
    size_t length, capacity;
} kw_buffer;

void kw_buffer_append(kw_buffer *buffer, const void *bytes, size_t length);

static inline void kw_buffer_text(kw_buffer *buffer, kw_text text) {
    kw_buffer_append(buffer, text.bytes, text.length);
}

static inline kw_text kw_buffer_contents(const kw_buffer *buffer) {
    return (kw_text){buffer->length ? buffer->bytes : "", buffer->length};
}

static inline void kw_buffer_push(kw_buffer *list, kw_text item) {
    kw_buffer_append(list, &item, sizeof item);
}

static inline kw_list kw_buffer_list(const kw_buffer *list) {
    return (kw_list){(const kw_text *)(const void *)list->bytes, list->length / sizeof(kw_text)};
}

/* A hash table of structs whose first member is their name, as a kw_text. An empty table is all zeros. */
typedef struct {
    kw_text **cells;
    size_t count, capacity;
} kw_table;

/* Returns NULL if there is no such entry. */
void *kw_table_get(const kw_table *table, kw_text name);
/* Returns the entry. A new one has `size` bytes, a copy of the name, and zeros. Always pass the same arena. */
void *kw_table_put(kw_table *table, kw_arena *arena, kw_text name, size_t size);
