/*
 * In-memory digests from libcrypto: SHA-1 and SHA-256 (FIPS 180-4), and HMAC-SHA-256 (RFC 2104). Thread-safe. The
 * process aborts if libcrypto lacks an algorithm or runs out of memory.
 */
#pragma once

#include "base/base.h"

enum {
    KW_SHA1_HEX = 40,
    KW_SHA256_HEX = 64,
    KW_HMAC_SIZE = 32,
};

/* These write NUL-terminated lowercase hex. SHA-1 identifies scripts, as in Redis; it does not prevent forgery. */
void kw_digest_sha1_hex(const void *data, size_t len, char out[KW_SHA1_HEX + 1]);
void kw_digest_sha256_hex(const void *data, size_t len, char out[KW_SHA256_HEX + 1]);

/* SHA-256 of data that arrives in pieces. kw_digest_sha256_finish writes the hex digest and frees the state. */
struct kw_digest_sha256;
struct kw_digest_sha256 *kw_digest_sha256_new(void);
void kw_digest_sha256_update(struct kw_digest_sha256 *state, const void *data, size_t len);
void kw_digest_sha256_finish(struct kw_digest_sha256 *state, char out[KW_SHA256_HEX + 1]);

/* Computes HMAC-SHA-256. The key may have any length, including 0. Compare MACs in constant time (CRYPTO_memcmp). */
void kw_digest_hmac(const void *key, size_t key_len, const void *data, size_t len, unsigned char mac[KW_HMAC_SIZE]);
