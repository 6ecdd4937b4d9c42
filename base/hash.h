/* Non-cryptographic hashes. Thread-safe. See digest.h for cryptographic ones. */
#pragma once

#include "base/base.h"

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

static inline uint32_t kw_fnv1a_bytes(uint32_t hash, const char *data, size_t len) {
    for (size_t i = 0; i < len; i++) hash = kw_fnv1a_step(hash, (unsigned char)data[i]);
    return hash;
}

static inline uint32_t kw_fnv1a_text(uint32_t hash, const char *text) {
    for (; *text; text++) hash = kw_fnv1a_step(hash, (unsigned char)*text);
    return hash;
}

/* The same with 64 bits. */
#define KW_FNV1A64_INIT UINT64_C(0xcbf29ce484222325)

static inline uint64_t kw_fnv1a64_step(uint64_t hash, uint64_t value) {
    return (hash ^ value) * UINT64_C(0x100000001b3);
}

static inline uint64_t kw_fnv1a64_bytes(uint64_t hash, const char *data, size_t len) {
    for (size_t i = 0; i < len; i++) hash = kw_fnv1a64_step(hash, (unsigned char)data[i]);
    return hash;
}

/*
 * Updates the checksum `crc` (initially 0) with `len` bytes. It is CRC-32 with the polynomial 0x04c11db7, most
 * significant bit first, not inverted before or after. libraft puts this checksum into its files. It does not protect
 * against forgery.
 */
uint32_t kw_hash_crc32(uint32_t crc, const void *data, size_t len);
