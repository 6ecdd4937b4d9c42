/*
 * Cryptographically secure random data from the kernel. Thread-safe. These functions block only early in boot, until
 * the kernel's generator is ready. They abort the process if it is unavailable, because IDs and secrets have no safe
 * fallback. Each call is a system call, so keep them off the request path.
 */
#pragma once

#include "base/base.h"

void kw_random_bytes(void *out, size_t len);
uint64_t kw_random_u64(void);

/* Fills a buffer of `size` bytes, at least one, with `size` - 1 lowercase hexadecimal digits and a NUL. */
void kw_random_hex(char *out, size_t size);
