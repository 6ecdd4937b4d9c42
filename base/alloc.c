/* A thin layer over malloc that either aborts or returns NULL on failure, and reads jemalloc's statistics. */
#include "base/alloc.h"

#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/types.h>

#ifdef KW_HAVE_JEMALLOC
#include <jemalloc/jemalloc.h>
#endif

#define STRINGIFY_RAW(x) #x
#define STRINGIFY(x)     STRINGIFY_RAW(x)

static long fail_nth;

static bool must_fail(void) {
    return KW_UNLIKELY(fail_nth > 0) && --fail_nth == 0;
}

void kw_alloc_fail_nth(long nth) {
    fail_nth = nth;
}

static void *or_abort(void *ptr, size_t size) {
    if (KW_LIKELY(ptr)) return ptr;
    fprintf(stderr, "keyway: Out of memory allocating %zu bytes. Exiting.\n", size);
    abort();
}

void *kw_malloc_try(size_t size) {
    return must_fail() ? NULL : malloc(size ? size : 1);
}

void *kw_calloc_try(size_t count, size_t size) {
    return must_fail() ? NULL : calloc(count ? count : 1, size ? size : 1);
}

void *kw_realloc_try(void *ptr, size_t size) {
    return must_fail() ? NULL : realloc(ptr, size ? size : 1);
}

void *kw_malloc(size_t size) {
    return or_abort(malloc(size ? size : 1), size);
}

void *kw_calloc(size_t count, size_t size) {
    return or_abort(calloc(count ? count : 1, size ? size : 1), size);
}

void *kw_realloc(void *ptr, size_t size) {
    return or_abort(realloc(ptr, size ? size : 1), size);
}

char *kw_strndup(const char *text, size_t len) {
    char *copy = kw_malloc(len + 1);
    memcpy(copy, text, len);
    copy[len] = '\0';
    return copy;
}

char *kw_strndup_try(const char *text, size_t len) {
    char *copy = kw_calloc_try(1, len + 1);
    return copy ? memcpy(copy, text, len) : NULL;
}

char *kw_strdup(const char *text) {
    return kw_strndup(text, strlen(text));
}

void kw_free(void *ptr) {
    free(ptr);
}

void kw_alloc_purge(void) {
#ifdef KW_HAVE_JEMALLOC
    /* jemalloc purges free pages only during allocator calls, which an idle process never makes. */
    ssize_t decay_ms = 3000;
    mallctl("arenas.dirty_decay_ms", NULL, NULL, &decay_ms, sizeof(decay_ms));
    mallctl("arena." STRINGIFY(MALLCTL_ARENAS_ALL) ".decay", NULL, NULL, NULL, 0);
#endif
}

size_t kw_alloc_used_bytes(void) {
#ifdef KW_HAVE_JEMALLOC
    uint64_t epoch = 1;
    size_t len = sizeof(epoch);
    mallctl("epoch", &epoch, &len, &epoch, len);
    size_t used = 0;
    len = sizeof(used);
    if (mallctl("stats.allocated", &used, &len, NULL, 0) == 0) return used;
#endif
    struct mallinfo2 info = mallinfo2();
    return info.uordblks + info.hblkhd;
}
