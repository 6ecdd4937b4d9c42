/* Parsing of arguments, and the hash slot function of the Redis Cluster specification. */
#include "module/module.h"

#include <string.h>
#include <strings.h>

bool kw_text_equals(kw_text a, kw_text b) {
    return a.length == b.length && memcmp(a.bytes, b.bytes, a.length) == 0;
}

bool kw_text_is(kw_text text, const char *word) {
    return text.length == strlen(word) && strncasecmp(text.bytes, word, text.length) == 0;
}

bool kw_text_skip(kw_text *text, const char *prefix) {
    size_t length = strlen(prefix);
    if (text->length < length || memcmp(text->bytes, prefix, length) != 0) return false;
    text->bytes += length;
    text->length -= length;
    return true;
}

bool kw_text_read_number(kw_text *text, uint64_t max, uint64_t *number) {
    size_t digits = 0;
    for (*number = 0; digits < text->length && text->bytes[digits] >= '0' && text->bytes[digits] <= '9'; digits++) {
        uint64_t digit = (uint64_t)(text->bytes[digits] - '0');
        if (digit > max || *number > (max - digit) / 10) return false;
        *number = *number * 10 + digit;
    }
    text->bytes += digits;
    text->length -= digits;
    return digits > 0;
}

bool kw_text_read_header(kw_text *text, const char *type, uint64_t max, uint64_t *number) {
    return kw_text_skip(text, type) && kw_text_read_number(text, max, number) && kw_text_skip(text, "\r\n");
}

bool kw_text_read_bulk(kw_text *text, kw_text *string) {
    uint64_t length;
    if (!kw_text_read_header(text, "$", UINT64_MAX, &length) || length > text->length) return false;
    *string = (kw_text){text->bytes, length};
    *text = (kw_text){text->bytes + length, text->length - length};
    return kw_text_skip(text, "\r\n");
}

int kw_text_slot(kw_text key) {
    const char *open = memchr(key.bytes, '{', key.length);
    const char *close = open ? memchr(open, '}', key.length - (size_t)(open - key.bytes)) : NULL;
    if (close && close > open + 1) key = (kw_text){open + 1, (size_t)(close - open - 1)};

    /* CRC-16/XMODEM, a byte at a time. The shifts are the terms of its polynomial, x^16 + x^12 + x^5 + 1. */
    unsigned crc = 0;
    for (size_t i = 0; i < key.length; i++) {
        unsigned top = (crc >> 8) ^ (uint8_t)key.bytes[i];
        top ^= top >> 4;
        crc = ((crc << 8) ^ (top << 12) ^ (top << 5) ^ top) & 0xffff;
    }
    return (int)(crc % KW_SLOTS);
}
