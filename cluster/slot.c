/*
 * Computes CRC16 with slicing-by-16. Table k holds the CRC of a byte followed by k zero bytes, so the CRC of up to 16
 * bytes is the XOR of one entry per byte. The entry for '{' also has bit 16 + k set, so the same pass shows whether a
 * short key can have a hash tag. The tables are filled before main() and never change.
 *
 * See Kounavis and Berry, "A Systematic Approach to Building High Performance Software-Based CRC Generators" (ISCC
 * 2005).
 */
#include "cluster/slot.h"

#include <string.h>

enum { SLICES = 16, POLYNOMIAL = 0x1021, CRC_MASK = 0xffff };

static uint32_t crc_table[SLICES][256];
static char slot_tags[KW_SLOT_COUNT][KW_SLOT_TAG_LEN];

static void fill_crc_tables(void) {
    for (unsigned byte = 0; byte < 256; byte++) {
        unsigned crc = byte << 8;
        for (int bit = 0; bit < 8; bit++) {
            crc = (crc & 0x8000U) ? (crc << 1) ^ POLYNOMIAL : crc << 1;
        }
        crc_table[0][byte] = (uint16_t)crc;
    }
    for (unsigned slice = 1; slice < SLICES; slice++) {
        for (unsigned byte = 0; byte < 256; byte++) {
            unsigned crc = crc_table[slice - 1][byte];
            crc_table[slice][byte] = (uint16_t)((crc << 8) ^ crc_table[0][(crc >> 8) & 0xffU]);
        }
    }
    for (unsigned slice = 0; slice < SLICES; slice++) crc_table[slice]['{'] |= (CRC_MASK + 1U) << slice;
}

/* Returns the CRC of up to SLICES bytes. The result exceeds CRC_MASK if one of them is '{'. */
static KW_INLINE uint32_t crc_of_block(const unsigned char *at, size_t len) {
    const unsigned char *end = at + len;
    uint32_t crc = 0;
#define BYTE(n)                                                                                                        \
    case n: crc ^= crc_table[(n)-1][end[-(n)]]; [[fallthrough]]
    switch (len) {
        BYTE(16);
        BYTE(15);
        BYTE(14);
        BYTE(13);
        BYTE(12);
        BYTE(11);
        BYTE(10);
        BYTE(9);
        BYTE(8);
        BYTE(7);
        BYTE(6);
        BYTE(5);
        BYTE(4);
        BYTE(3);
        BYTE(2);
        BYTE(1);
    default: break;
    }
#undef BYTE
    return crc;
}

/* Starts with the partial block. The CRC so far then counts as if it were XORed into the next block's first bytes. */
static unsigned crc16(const unsigned char *at, size_t len) {
    size_t done = len % SLICES;
    uint32_t crc = crc_of_block(at, done);
    for (; done < len; done += SLICES) {
        crc = crc_table[SLICES - 1][crc >> 8 & 0xffU] ^ crc_table[SLICES - 2][crc & 0xffU] ^
              crc_of_block(at + done, SLICES);
    }
    return crc & CRC_MASK;
}

/* Spreads each 14-bit number over the low four bits of four characters. No two of these tags share a slot. */
__attribute__((constructor)) static void fill_tables(void) {
    fill_crc_tables();
    for (unsigned number = 0; number < KW_SLOT_COUNT; number++) {
        unsigned char tag[KW_SLOT_TAG_LEN];
        for (unsigned i = 0; i < KW_SLOT_TAG_LEN; i++) tag[i] = (unsigned char)('@' | (number >> (12 - 4 * i) & 0xf));
        memcpy(slot_tags[crc16(tag, sizeof(tag)) % KW_SLOT_COUNT], tag, sizeof(tag));
    }
}

const char *kw_slot_tag(unsigned slot) {
    return slot_tags[slot];
}

void kw_slot_hash_tag(const char *key, size_t len, const char **tag, size_t *tag_len) {
    *tag = key;
    *tag_len = len;
    if (len == 0) return;

    const char *open = key[0] == '{' ? key : memchr(key, '{', len);
    if (!open) return;
    open++;
    size_t left = len - (size_t)(open - key);
    if (left == 0) return;
    const char *close = memchr(open, '}', left);
    if (!close || close == open) return;
    *tag = open;
    *tag_len = (size_t)(close - open);
}

static KW_NOINLINE unsigned slot_of_tag(const char *key, size_t len) {
    const char *tag;
    size_t tag_len;

    kw_slot_hash_tag(key, len, &tag, &tag_len);
    return tag_len ? crc16((const unsigned char *)tag, tag_len) % KW_SLOT_COUNT : 0;
}

KW_INLINE unsigned kw_slot_of_key(const char *key, size_t len) {
    if (len > 0 && len <= SLICES && key[0] != '{') {
        uint32_t crc = crc_of_block((const unsigned char *)key, len);
        if (KW_LIKELY(crc <= CRC_MASK)) return crc % KW_SLOT_COUNT;
    }
    return slot_of_tag(key, len);
}
