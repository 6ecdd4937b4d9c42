/*
 * The cursor of a SCAN in a database in one slot. The proxy passes it on unchanged, and cannot tell whether the process
 * has changed. So it has a number for the process to which it belongs, and a mark that keeps a client from passing one
 * by chance.
 *
 * From the lowest bit: 40 bits of the inner cursor, the process, the mark, and the rest of the inner cursor. Only a
 * slot with tens of millions of keys needs that rest, so every other cursor is exact as a number in Lua and JavaScript.
 */
#pragma once

#include <stdint.h>

enum { KW_SLOT_CURSOR_PROCESSES = 1 << 12, KW_SLOT_CURSOR_LOW_BITS = 40, KW_SLOT_CURSOR_MARK_BIT = 52 };

/* Both functions take a `process` below KW_SLOT_CURSOR_PROCESSES. The end of a scan stays 0. */
static inline uint64_t kw_slot_cursor_wrap(uint64_t inner, uint64_t process) {
    if (inner == 0) return 0;
    uint64_t low = inner % (UINT64_C(1) << KW_SLOT_CURSOR_LOW_BITS), rest = inner >> KW_SLOT_CURSOR_LOW_BITS;
    uint64_t mark = UINT64_C(1) << KW_SLOT_CURSOR_MARK_BIT;
    return rest << (KW_SLOT_CURSOR_MARK_BIT + 1) | mark | process << KW_SLOT_CURSOR_LOW_BITS | low;
}

/* Returns the inner cursor, or 0 if the cursor belongs to another process, so that the scan starts over. */
static inline uint64_t kw_slot_cursor_unwrap(uint64_t cursor, uint64_t process) {
    uint64_t low = cursor % (UINT64_C(1) << KW_SLOT_CURSOR_LOW_BITS), rest = cursor >> (KW_SLOT_CURSOR_MARK_BIT + 1);
    uint64_t inner = rest << KW_SLOT_CURSOR_LOW_BITS | low;
    return kw_slot_cursor_wrap(inner, process) == cursor ? inner : 0;
}
