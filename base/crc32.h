/*
 * CRC-32 with the polynomial 0x04c11db7, most significant bit first, not inverted before or after. libraft puts this
 * checksum into its files. It does not protect against forgery.
 */
#ifndef KW_BASE_CRC32_H
#define KW_BASE_CRC32_H

#include <stddef.h>
#include <stdint.h>

/* Updates the checksum `crc` (initially 0) with `len` bytes. Thread-safe. */
uint32_t kw_crc32(uint32_t crc, const void *data, size_t len);

#endif
