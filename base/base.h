/*
 * What every file needs: the basic types, an assertion that stays active in release builds, compiler hints, and
 * KW_CONTAINER_OF. Include it only in a file that has no other header of Keyway.
 */
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/assert.h"

#define KW_LIKELY(x)                    __builtin_expect(!!(x), 1)
#define KW_UNLIKELY(x)                  __builtin_expect(!!(x), 0)
#define KW_PRINTF(fmt_index, first_arg) __attribute__((format(printf, fmt_index, first_arg)))
#define KW_UNUSED                       __attribute__((unused))
#define KW_ARRAY_LEN(a)                 (sizeof(a) / sizeof((a)[0]))

/*
 * The path of an ordinary request is inlined explicitly, because a call costs about 20 instructions and the compiler's
 * own choices change with unrelated edits. Put KW_INLINE on the definition only; with LTO it also applies to callers in
 * other files. Keep such a function small by moving its rare cases to KW_NOINLINE functions.
 */
#ifdef __OPTIMIZE__
#define KW_INLINE __attribute__((always_inline)) inline
#else
#define KW_INLINE inline
#endif
#define KW_NOINLINE __attribute__((noinline))

/* Returns the enclosing object of type `type`, given a pointer to its `member`. */
#define KW_CONTAINER_OF(ptr, type, member) ((type *)(void *)((char *)(ptr)-offsetof(type, member)))

/* Orders unsigned integers for qsort(). */
static inline int kw_compare_unsigned(const void *a, const void *b) {
    unsigned x = *(const unsigned *)a, y = *(const unsigned *)b;
    return (x > y) - (x < y);
}

/*
 * Aborts if `cond` is false, in every build type, after printing the file, line and condition to standard error. Use it
 * only for programming errors, never to validate input from a peer.
 */
#define KW_ASSERT(cond) ((void)(KW_LIKELY(cond) || (kw_assert_failed(#cond, __FILE__, __LINE__), 0)))
