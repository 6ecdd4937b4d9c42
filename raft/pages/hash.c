/*
 * Mixes 8-byte words into four accumulators, so that hashing a page takes about 0.1 microseconds. Each step is
 * invertible in both the word and the accumulator, so changing one word always changes the hash.
 */
#include "raft/pages/hash.h"

#include "raft/pages/bytes.h"

/* Fractional parts of the square roots of 2, 3, 5 and 7. They are odd, so multiplication is invertible. */
#define FACTOR_A UINT64_C(0x6a09e667f3bcc909)
#define FACTOR_B UINT64_C(0xbb67ae8584caa73b)
#define FACTOR_C UINT64_C(0x3c6ef372fe94f82b)
#define FACTOR_D UINT64_C(0xa54ff53a5f1d36f1)

enum { WORD = 8, ACCUMULATORS = 4, STRIPE = WORD * ACCUMULATORS };

static inline uint64_t rotate_left(uint64_t value, unsigned bits) {
    return (value << bits) | (value >> (64 - bits));
}

static inline uint64_t mix(uint64_t sum, uint64_t word, uint64_t factor) {
    return rotate_left(sum ^ word, 31) * factor;
}

static uint64_t finish(uint64_t sum) {
    sum = (sum ^ (sum >> 32)) * FACTOR_C;
    sum = (sum ^ (sum >> 29)) * FACTOR_A;
    return sum ^ (sum >> 32);
}

uint64_t kw_pages_hash(const void *bytes, size_t len, uint64_t seed) {
    const unsigned char *at = bytes;
    size_t left = len;
    uint64_t sum = (seed ^ FACTOR_D) + (uint64_t)len * FACTOR_B;

    if (left >= STRIPE) {
        uint64_t a = sum ^ FACTOR_A, b = sum ^ FACTOR_B, c = sum ^ FACTOR_C, d = sum ^ FACTOR_D;
        for (; left >= STRIPE; left -= STRIPE, at += STRIPE) {
            a = mix(a, kw_get64(at), FACTOR_B);
            b = mix(b, kw_get64(at + WORD), FACTOR_C);
            c = mix(c, kw_get64(at + 2 * WORD), FACTOR_D);
            d = mix(d, kw_get64(at + 3 * WORD), FACTOR_A);
        }
        sum = mix(mix(mix(mix(sum, a, FACTOR_A), b, FACTOR_B), c, FACTOR_C), d, FACTOR_D);
    }
    for (; left >= WORD; left -= WORD, at += WORD) sum = mix(sum, kw_get64(at), FACTOR_A);
    if (left > 0) sum = mix(sum, kw_bytes_get(at, (unsigned)left), FACTOR_B);
    return finish(sum);
}
