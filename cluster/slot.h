/* Maps keys to the 16384 Redis Cluster hash slots. Thread-safe. */
#pragma once

#include "base/base.h"

enum { KW_SLOT_COUNT = 16384 };

/*
 * Returns a key's slot: the CRC16-XMODEM of its hash tag modulo 16384 (Redis Cluster specification, "Key distribution
 * model"). `key` is binary-safe, and may be NULL if `len` is 0.
 */
unsigned kw_slot_of_key(const char *key, size_t len);

/*
 * Finds the part of a key that is hashed: the text between the first '{' and the next '}' if it is not empty, and
 * otherwise the entire key. `*tag` points into `key`.
 */
void kw_slot_hash_tag(const char *key, size_t len, const char **tag, size_t *tag_len);

/*
 * Returns a hash tag that maps to `slot`, for the names of Keyway's internal keys. The result has KW_SLOT_TAG_LEN
 * characters between '@' and 'O', is not terminated, and is static. Proxies must agree on it, so never change it.
 *
 * CRC16 is linear, and so is this mapping: tag(a ^ b) is the bytewise XOR of tag(a), tag(b) and tag(0). The scripts on
 * the nodes rely on this to compute a tag from two small tables.
 */
enum { KW_SLOT_TAG_LEN = 4 };
const char *kw_slot_tag(unsigned slot);

/* Returns true if the key has a hash tag. */
static inline bool kw_slot_has_tag(const char *key, size_t len) {
    const char *tag;
    size_t tag_len;
    kw_slot_hash_tag(key, len, &tag, &tag_len);
    return tag_len != len;
}
