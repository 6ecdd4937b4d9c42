/* The checksum of RDB files and DUMP payloads: CRC-64 with the Jones polynomial, reflected and not inverted. */
#pragma once

#include "base/base.h"

/* Updates `crc` (initially 0) with `len` bytes. Thread-safe. */
uint64_t kw_rdb_crc64(uint64_t crc, const void *data, size_t len);
