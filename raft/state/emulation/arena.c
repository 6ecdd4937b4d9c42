/*
 * The heap of a script. Lua hashes tables and functions that are used as keys by the low 32 bits of their address.
 * Addresses therefore decide when a table is resized, which changes the script's cost and the result of the length
 * operator. A bump allocator in a region that is aligned to 4 GiB gives every member the same low 32 bits.
 *
 * The region is mapped on first use and reused by every script. One script runs at a time, on one thread.
 */
#include <string.h>
#include <sys/mman.h>

#include "base/base.h"
#include "raft/state/emulation/internal.h"

enum { ARENA_BYTES = 16 * 1024 * 1024, BLOCK_ALIGNMENT = 16, ATTEMPTS_MAX = 1024 };

#define REGION_ALIGNMENT (UINT64_C(1) << 32)

/* Lets the kernel choose the first address, then tries the aligned addresses below it until one is free. */
static char *map_region(void) {
    char *hint = NULL;
    for (unsigned i = 0; i < ATTEMPTS_MAX; i++) {
        char *region = mmap(hint, ARENA_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (region == MAP_FAILED) break;
        uintptr_t offset = (uintptr_t)region % REGION_ALIGNMENT;
        if (offset == 0) return region;
        munmap(region, ARENA_BYTES);
        hint = hint ? hint - REGION_ALIGNMENT : region - offset;
    }
    return NULL;
}

void *kw_emulation_arena_resize(size_t *used, void *old, size_t old_size, size_t size) {
    static char *region;
    if (size <= old_size) return old;
    if (size > ARENA_BYTES - *used) return NULL;
    if (!region) region = map_region();
    KW_ASSERT(region); /* like any failed allocation: a member must not reach a different result than the others */
    char *block = region + *used;
    *used += (size + BLOCK_ALIGNMENT - 1) / BLOCK_ALIGNMENT * BLOCK_ALIGNMENT;
    if (old_size > 0) memcpy(block, old, old_size);
    return block;
}
