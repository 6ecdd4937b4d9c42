/* Compiles xxHash inline, which saves a call into a shared library for each key. See hash.h. */
#include "base/hash.h"

#define XXH_INLINE_ALL
#include <xxhash.h>

#include "base/random.h"

static uint64_t seed;

/* Runs before main, so that threads can read the seed without synchronization. */
__attribute__((constructor)) static void choose_seed(void) {
    seed = kw_random_u64();
}

uint64_t kw_hash(const void *bytes, size_t len) {
    return XXH3_64bits_withSeed(bytes, len, seed);
}
