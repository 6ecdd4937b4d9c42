/* The checksum of RDB files and DUMP payloads: CRC-64 with the Jones polynomial, reflected and not inverted. */
#ifndef KW_CLI_BACKUP_CRC64_H
#define KW_CLI_BACKUP_CRC64_H

#include <stddef.h>
#include <stdint.h>

/* Updates the checksum `crc` (initially 0) with `len` bytes. Main thread. */
uint64_t kw_crc64(uint64_t crc, const void *data, size_t len);

#endif
