/* Reads the header line of a RESP array or bulk string, for the fast paths of the request parser and reply scanner. */
#pragma once

#include <endian.h>
#include <string.h>

#include "base/base.h"

static KW_INLINE bool kw_resp_is_crlf(const char *at) {
    return memcmp(at, "\r\n", 2) == 0;
}

/*
 * Parses "<type><digits>\r\n" at `*at`, and advances past it. Returns false and leaves `*at` unchanged if the line does
 * not end by `end`, has another type, or has a sign, a leading zero or more than nine digits.
 */
static KW_INLINE bool kw_resp_take_header(const char **at, const char *end, char type, size_t *number) {
    enum { LINE_MIN = 4, DIGITS_MAX = 9 };
    const unsigned char *line = (const unsigned char *)*at;
    if (KW_UNLIKELY(end - *at < LINE_MIN)) return false;

    /* One digit: subtract the line for 0, and rotate the digit to the bottom. Any other difference exceeds 9. */
    uint32_t word;
    memcpy(&word, line, sizeof(word));
    word = le32toh(word);
    word -= (uint32_t)(type | '0' << 8 | '\r' << 16 | '\n' << 24);
    word = word >> 8 | word << 24;
    if (KW_LIKELY(word <= 9)) {
        *number = word;
        *at += LINE_MIN;
        return true;
    }

    unsigned first = line[1] - (unsigned)'0', second = line[2] - (unsigned)'0';
    if (KW_UNLIKELY(**at != type || first - 1 > 8 || second > 9)) return false;
    size_t value = first * 10 + second;
    const char *next = *at + 3;
    for (;; next++) {
        if (KW_UNLIKELY(end - next < 2)) return false;
        if (KW_LIKELY(kw_resp_is_crlf(next))) break;
        unsigned digit = (unsigned char)*next - (unsigned)'0';
        if (digit > 9 || next - *at > DIGITS_MAX) return false;
        value = value * 10 + digit;
    }
    *number = value;
    *at = next + 2;
    return true;
}
