/*
 * Heap allocation. All code allocates here, so that out-of-memory is handled in one place and tests can inject
 * failures. kw_malloc and friends abort on failure; use them for sizes that we control. The _try variants return NULL;
 * use them for sizes that a peer controls. Release builds use jemalloc, and sanitizer builds the sanitizer's allocator.
 */
#pragma once

#include "base/base.h"

void *kw_malloc(size_t size);
void *kw_calloc(size_t count, size_t size);
void *kw_realloc(void *ptr, size_t size);
char *kw_strdup(const char *text);
char *kw_strndup(const char *text, size_t len);

void *kw_malloc_try(size_t size);
void *kw_calloc_try(size_t count, size_t size);
void *kw_realloc_try(void *ptr, size_t size);
char *kw_strndup_try(const char *text, size_t len);

void kw_free(void *ptr);

/* Fault injection for tests: fails only the `nth` _try allocation (1 is the next; 0 disables). Not thread-safe. */
void kw_alloc_fail_nth(long nth);

/* Returns the bytes currently allocated. */
size_t kw_alloc_used_bytes(void);
/*
 * Lets the allocator return free memory to the system. Call it once before other threads start, then every few seconds
 * from one thread.
 */
void kw_alloc_purge(void);
