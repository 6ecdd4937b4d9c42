/* Computes the checksum eight bytes at a time. */
#include "base/rdb_crc64.h"

#include <endian.h>
#include <string.h>

#define POLYNOMIAL UINT64_C(0x95ac9329ac4bc9b5)

/* Slicing-by-8 (Kounavis and Berry, 2005): table k holds the checksum of a byte that is followed by k zero bytes. */
static uint64_t tables[8][256];

__attribute__((constructor)) static void fill_tables(void) {
    for (unsigned byte = 0; byte < 256; byte++) {
        uint64_t crc = byte;
        for (unsigned k = 0; k < 8; k++) {
            for (unsigned bit = 0; bit < 8; bit++) crc = (crc >> 1) ^ (crc & 1 ? POLYNOMIAL : 0);
            tables[k][byte] = crc;
        }
    }
}

uint64_t kw_rdb_crc64(uint64_t crc, const void *data, size_t len) {
    const unsigned char *at = data;
    for (; len >= 8; at += 8, len -= 8) {
        uint64_t word;
        memcpy(&word, at, sizeof(word));
        word = le64toh(word) ^ crc;
        crc = tables[7][word & 255] ^ tables[6][word >> 8 & 255] ^ tables[5][word >> 16 & 255] ^
              tables[4][word >> 24 & 255] ^ tables[3][word >> 32 & 255] ^ tables[2][word >> 40 & 255] ^
              tables[1][word >> 48 & 255] ^ tables[0][word >> 56];
    }
    for (; len > 0; at++, len--) crc = (crc >> 8) ^ tables[0][(crc ^ *at) & 255];
    return crc;
}
