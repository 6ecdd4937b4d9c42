/* Non-cryptographic hashes. Thread-safe. See digest.h for cryptographic ones. */
#ifndef KW_BASE_HASH_H
#define KW_BASE_HASH_H

#include <stddef.h>
#include <stdint.h>

/*
 * XXH3, for in-memory tables. The seed is random for each process, so that clients cannot precompute colliding keys.
 * Never store the result or send it to another process.
 */
uint64_t kw_hash(const void *bytes, size_t len);

/*
 * 32-bit FNV-1a, for values that must be the same in every process and version, such as those in SCAN cursors. Start
 * with KW_FNV1A_INIT. Each function returns `hash` with its second argument mixed in.
 */
#define KW_FNV1A_INIT 2166136261U

static inline uint32_t kw_fnv1a_step(uint32_t hash, uint32_t value) {
    return (hash ^ value) * 16777619U;
}

static inline uint32_t kw_fnv1a_text(uint32_t hash, const char *text) {
    for (; *text; text++) hash = kw_fnv1a_step(hash, (unsigned char)*text);
    return hash;
}

#endif
