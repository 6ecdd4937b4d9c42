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

struct kw_arena_block {
    struct kw_arena_block *next;
    char bytes[];
};

void *kw_arena_alloc(struct kw_arena *arena, size_t size) {
    if (size >= arena->available) {
        size_t capacity = size > BLOCK_BYTES / 2 ? size : BLOCK_BYTES;
        struct kw_arena_block *block = rm.Alloc(sizeof(*block) + capacity);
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

struct kw_text kw_arena_copy(struct kw_arena *arena, struct kw_text text) {
    char *copy = kw_arena_alloc(arena, text.len + 1);
    if (text.len) memcpy(copy, text.data, text.len);
    copy[text.len] = '\0';
    return (struct kw_text){copy, text.len};
}

struct kw_text *kw_arena_copy_list(struct kw_arena *arena, struct kw_text_list list) {
    return memcpy(kw_arena_alloc(arena, list.count * sizeof(struct kw_text)), list.items,
                  list.count * sizeof(struct kw_text));
}

void kw_arena_release(struct kw_arena *arena, const void *allocation, size_t size) {
    if (size <= BLOCK_BYTES) return;
    struct kw_arena_block **link = &arena->blocks;
    while ((*link)->bytes != allocation) link = &(*link)->next;
    struct kw_arena_block *block = *link;
    *link = block->next;
    rm.Free(block);
}

void kw_arena_deinit(struct kw_arena *arena) {
    for (struct kw_arena_block *block = arena->blocks, *next; block; block = next) {
        next = block->next;
        rm.Free(block);
    }
    *arena = (struct kw_arena){0};
}

void kw_arena_reset(struct kw_arena *arena) {
    /* A large allocation has its own block, which is never `available`. */
    if (arena->available && !arena->blocks->next)
        *arena = (struct kw_arena){arena->blocks, arena->blocks->bytes, BLOCK_BYTES};
    else
        kw_arena_deinit(arena);
}

struct kw_text kw_arena_integer(struct kw_arena *arena, long long integer) {
    char text[24], *start = kw_text_format_integer(text + sizeof(text), integer);
    return kw_arena_copy(arena, (struct kw_text){start, (size_t)(text + sizeof(text) - start)});
}

struct kw_text kw_arena_join(struct kw_arena *arena, struct kw_text_list parts) {
    size_t length = 0;
    for (size_t i = 0; i < parts.count; i++) length += parts.items[i].len;
    char *joined = kw_arena_alloc(arena, length + 1), *end = joined;
    for (size_t i = 0; i < parts.count; i++)
        if (parts.items[i].len) end = mempcpy(end, parts.items[i].data, parts.items[i].len);
    *end = '\0';
    return (struct kw_text){joined, length};
}
