/*
 * The hash function of the replicated state. It assigns keys to pages, and checksums pages, entries and maps. It is
 * part of the on-disk format and must never change. It is unkeyed so that all members build the same pages. A client
 * with write access can therefore force collisions, which slow only the affected page. Not cryptographic. Thread-safe.
 */
#pragma once

#include "base/base.h"

uint64_t kw_pages_hash(const void *bytes, size_t len, uint64_t seed);
