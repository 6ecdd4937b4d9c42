/*
 * The heap. All code allocates through these functions, so that tests can make an allocation fail, and so that running
 * out of memory is handled in one place. kw_malloc and the like end the process: they are for sizes that we chose. The
 * _try functions return NULL: they are for sizes that a peer chose. Release builds link jemalloc underneath; sanitizer
 * builds use the sanitizer's allocator.
 */
#ifndef KW_BASE_ALLOC_H
#define KW_BASE_ALLOC_H

#include <stddef.h>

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

/*
 * For tests: makes the `nth` _try allocation from now on fail (1 is the next one), and only that one. 0 switches this
 * off. Not thread-safe.
 */
void kw_alloc_fail_nth(long nth);

/* How many bytes the process has allocated now; 0 where the allocator cannot tell. */
size_t kw_alloc_used_bytes(void);
/*
 * Lets the allocator return free memory to the system. Call it once before other threads start, then every few seconds
 * from one thread.
 */
void kw_alloc_give_back(void);

#endif
