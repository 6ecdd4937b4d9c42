/*
 * A debugging allocator for libraft. Blocks have canaries at both ends, are poisoned on allocation and on free, and are
 * never reused. Uninitialized reads and use-after-free therefore return garbage deterministically. Double frees and
 * overflows are detected when the block is freed.
 */
#include <stdlib.h>
#include <string.h>

#include "sim.h"

enum { CHUNK = 1 << 20, FRESH = 0xa5, FREED = 0xdd };

static const uint64_t LIVE_CANARY = 0x4b57616c69766521u;
static const uint64_t FREED_CANARY = 0x4b57646561642121u;

struct block {
    uint64_t canary;
    size_t size;
};

static char *chunk;
static size_t chunk_left;

static void *arena_alloc(size_t size) {
    if (size > chunk_left) {
        chunk_left = size > CHUNK ? size : CHUNK;
        chunk = malloc(chunk_left);
        KW_ASSERT(chunk);
    }
    void *taken = chunk;
    chunk += size;
    chunk_left -= size;
    return taken;
}

static void *block_new(size_t size, int fill) {
    size_t padded = (size + 15) / 16 * 16;
    struct block *block = arena_alloc(sizeof(*block) + padded + 16);
    block->canary = LIVE_CANARY;
    block->size = size;
    memset(block + 1, fill, padded);
    memcpy((char *)(block + 1) + size, &LIVE_CANARY, sizeof(LIVE_CANARY));
    return block + 1;
}

static struct block *block_of(struct sim *sim, void *ptr) {
    struct block *block = (struct block *)ptr - 1;
    if (block->canary == FREED_CANARY) sim_fail(sim, "memory: freed twice");
    if (block->canary != LIVE_CANARY) sim_fail(sim, "memory: freed an invalid pointer");
    if (memcmp((char *)ptr + block->size, &LIVE_CANARY, sizeof(LIVE_CANARY)) != 0) {
        sim_fail(sim, "memory: written past the end of %zu bytes", block->size);
    }
    return block;
}

static void *heap_malloc(void *data, size_t size) {
    (void)data;
    return block_new(size, FRESH);
}

static void heap_free(void *data, void *ptr) {
    if (!ptr) return;
    struct block *block = block_of(data, ptr);
    block->canary = FREED_CANARY;
    memset(ptr, FREED, block->size);
}

static void *heap_calloc(void *data, size_t count, size_t size) {
    (void)data;
    return block_new(count * size, 0);
}

static void *heap_realloc(void *data, void *ptr, size_t size) {
    void *grown = block_new(size, FRESH);
    if (!ptr) return grown;
    size_t old = block_of(data, ptr)->size;
    memcpy(grown, ptr, old < size ? old : size);
    heap_free(data, ptr);
    return grown;
}

static void *heap_aligned_alloc(void *data, size_t alignment, size_t size) {
    (void)data;
    void *ptr = NULL;
    return posix_memalign(&ptr, alignment, size) == 0 ? ptr : NULL;
}

static void heap_aligned_free(void *data, size_t alignment, void *ptr) {
    (void)data;
    (void)alignment;
    free(ptr);
}

void sim_memory_install(struct sim *sim) {
    static struct raft_heap heap;
    heap = (struct raft_heap){.data = sim,
                              .malloc = heap_malloc,
                              .free = heap_free,
                              .calloc = heap_calloc,
                              .realloc = heap_realloc,
                              .aligned_alloc = heap_aligned_alloc,
                              .aligned_free = heap_aligned_free};
    raft_heap_set(&heap);
}

__attribute__((noinline)) static void fill_stack(int fill) {
    char bytes[4096];
    memset(bytes, fill, sizeof(bytes));
    __asm__ volatile("" : : "r"(bytes) : "memory");
}

void sim_poison_stack(struct sim *sim) {
    static const int fills[] = {0, 1, 0x7f, 0xff};
    fill_stack(fills[sim_random(sim, KW_ARRAY_LEN(fills))]);
}
