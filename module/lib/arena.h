/* Temporary memory, which is freed all at once. */
#pragma once

#include "module/lib/text.h"

/* Owns everything that is allocated from it, until kw_arena_deinit(). An empty arena is all zeros. */
struct kw_arena {
    struct kw_arena_block *blocks;
    char *next;
    size_t available;
};

void *kw_arena_alloc(struct kw_arena *arena, size_t size);
/* These results are null-terminated. */
struct kw_text kw_arena_copy(struct kw_arena *arena, struct kw_text text);
struct kw_text kw_arena_integer(struct kw_arena *arena, long long integer);
struct kw_text kw_arena_join(struct kw_arena *arena, struct kw_text_list parts);
/* Copies the array, but not the bytes of its items. */
struct kw_text *kw_arena_copy_list(struct kw_arena *arena, struct kw_text_list list);
/* Frees an allocation early if it is large enough to have its own block. The cost grows with the arena. */
void kw_arena_release(struct kw_arena *arena, const void *allocation, size_t size);
/* Frees all allocations, and leaves the arena empty. */
void kw_arena_deinit(struct kw_arena *arena);
/* Like kw_arena_deinit(), but may keep a block for the next allocations. */
void kw_arena_reset(struct kw_arena *arena);
