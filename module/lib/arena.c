/* An arena is a list of blocks from the server's allocator, which aborts when memory runs out. */
#include "module/lib/arena.h"

#include <string.h>

#include "module/server/api.h"

/* AddressSanitizer can check an allocation only if it has its own block. */
#ifdef __SANITIZE_ADDRESS__
enum { BLOCK_BYTES = 0 };
#else
enum { BLOCK_BYTES = 4000 };
#endif

enum { ALIGNMENT = 8 };

struct kw_block {
    struct kw_block *next;
    char bytes[];
};

void *kw_arena_alloc(kw_arena *arena, size_t size) {
    if (size >= arena->available) {
        size_t capacity = size > BLOCK_BYTES / 2 ? size : BLOCK_BYTES;
        struct kw_block *block = rm.Alloc(sizeof *block + capacity);
        block->next = arena->blocks;
        arena->blocks = block;
        if (capacity == size) return block->bytes;
        arena->next = block->bytes;
        arena->available = capacity;
    }
    size_t used = (size + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
    arena->next += used;
    arena->available -= used;
    return arena->next - used;
}

kw_text kw_arena_copy(kw_arena *arena, kw_text text) {
    char *copy = kw_arena_alloc(arena, text.length + 1);
    if (text.length) memcpy(copy, text.bytes, text.length);
    copy[text.length] = '\0';
    return (kw_text){copy, text.length};
}

kw_text *kw_arena_copy_list(kw_arena *arena, kw_list list) {
    return memcpy(kw_arena_alloc(arena, list.count * sizeof(kw_text)), list.items, list.count * sizeof(kw_text));
}

void kw_arena_release(kw_arena *arena, const void *allocation, size_t size) {
    if (size <= BLOCK_BYTES) return;
    struct kw_block **link = &arena->blocks;
    while ((*link)->bytes != allocation) link = &(*link)->next;
    struct kw_block *block = *link;
    *link = block->next;
    rm.Free(block);
}

void kw_arena_clear(kw_arena *arena) {
    for (struct kw_block *block = arena->blocks, *next; block; block = next) {
        next = block->next;
        rm.Free(block);
    }
    *arena = (kw_arena){0};
}

void kw_arena_reset(kw_arena *arena) {
    /* A large allocation has its own block, which is never `available`. */
    if (arena->available && !arena->blocks->next)
        *arena = (kw_arena){arena->blocks, arena->blocks->bytes, BLOCK_BYTES};
    else
        kw_arena_clear(arena);
}

void kw_buffer_append(kw_buffer *buffer, const void *bytes, size_t length) {
    if (length == 0) return;
    if (length > buffer->capacity - buffer->length) {
        buffer->capacity = 2 * buffer->length + length + 120;
        char *larger = kw_arena_alloc(buffer->arena, buffer->capacity);
        buffer->bytes = buffer->length ? memcpy(larger, buffer->bytes, buffer->length) : larger;
    }
    memcpy(buffer->bytes + buffer->length, bytes, length);
    buffer->length += length;
}

kw_text kw_arena_integer(kw_arena *arena, long long integer) {
    char text[24], *start = kw_format_integer(text + sizeof text, integer);
    return kw_arena_copy(arena, (kw_text){start, (size_t)(text + sizeof text - start)});
}

kw_text kw_arena_join(kw_arena *arena, kw_list parts) {
    size_t length = 0;
    for (size_t i = 0; i < parts.count; i++) length += parts.items[i].length;
    kw_buffer joined = {arena, kw_arena_alloc(arena, length + 1), 0, length};
    joined.bytes[length] = '\0';
    for (size_t i = 0; i < parts.count; i++) kw_buffer_text(&joined, parts.items[i]);
    return kw_buffer_contents(&joined);
}

static kw_text **find_cell(const kw_table *table, kw_text name) {
    size_t mask = table->capacity - 1, at = kw_text_hash(name) & mask;
    while (table->cells[at] && !kw_text_equals(*table->cells[at], name)) at = (at + 1) & mask;
    return &table->cells[at];
}

void *kw_table_get(const kw_table *table, kw_text name) {
    return table->count ? *find_cell(table, name) : NULL;
}

void *kw_table_put(kw_table *table, kw_arena *arena, kw_text name, size_t size) {
    if (2 * table->count >= table->capacity) {
        kw_table old = *table;
        table->capacity = old.capacity ? 4 * old.capacity : 32;
        size_t bytes = table->capacity * sizeof(kw_text *);
        table->cells = memset(kw_arena_alloc(arena, bytes), 0, bytes);
        for (size_t i = 0; i < old.capacity; i++)
            if (old.cells[i]) *find_cell(table, *old.cells[i]) = old.cells[i];
    }
    kw_text **cell = find_cell(table, name);
    if (*cell) return *cell;
    *cell = memset(kw_arena_alloc(arena, size), 0, size);
    **cell = kw_arena_copy(arena, name);
    table->count++;
    return *cell;
}
