/*
 * Little-endian integer encoding, and a bounds-checked reader for untrusted input. After a short read, the reader sets
 * `bad` and returns zeros.
 */
#pragma once

#include <string.h>

#include "base/arg.h"
#include "base/str.h"

static inline uint64_t kw_bytes_get(const void *bytes, unsigned size) {
    const unsigned char *at = bytes;
    uint64_t value = 0;
    for (unsigned i = 0; i < size; i++) value |= (uint64_t)at[i] << (8 * i);
    return value;
}

static inline void kw_bytes_put(void *bytes, unsigned size, uint64_t value) {
    unsigned char *at = bytes;
    for (unsigned i = 0; i < size; i++) at[i] = (unsigned char)(value >> (8 * i));
}

/* Compilers reduce each of these to a single load. */
static inline uint16_t kw_get16(const void *bytes) {
    const unsigned char *at = bytes;
    return (uint16_t)(at[0] | at[1] << 8);
}

static inline uint32_t kw_get32(const void *bytes) {
    const unsigned char *at = bytes;
    return (uint32_t)at[0] | (uint32_t)at[1] << 8 | (uint32_t)at[2] << 16 | (uint32_t)at[3] << 24;
}

static inline uint64_t kw_get64(const void *bytes) {
    const unsigned char *at = bytes;
    return (uint64_t)kw_get32(at) | (uint64_t)kw_get32(at + 4) << 32;
}

static inline void kw_put16(void *bytes, uint16_t value) {
    kw_bytes_put(bytes, 2, value);
}

static inline void kw_put32(void *bytes, uint32_t value) {
    kw_bytes_put(bytes, 4, value);
}

static inline void kw_put64(void *bytes, uint64_t value) {
    kw_bytes_put(bytes, 8, value);
}

/* Compares byte strings lexicographically, like memcmp. An empty one may be NULL. */
static inline int kw_bytes_compare(const void *a, size_t a_len, const void *b, size_t b_len) {
    int order = a_len && b_len ? memcmp(a, b, a_len < b_len ? a_len : b_len) : 0;
    return order ? order : (a_len > b_len) - (a_len < b_len);
}

static inline bool kw_bytes_equal(const struct kw_arg *a, const void *b, size_t b_len) {
    return a->len == b_len && (b_len == 0 || memcmp(a->data, b, b_len) == 0);
}

/* Appends an integer of `size` bytes (at most 8). */
static inline void kw_str_append_number(struct kw_str *str, unsigned size, uint64_t value) {
    unsigned char bytes[8];
    KW_ASSERT(size <= sizeof(bytes));
    kw_bytes_put(bytes, size, value);
    kw_str_append(str, bytes, size);
}

/* Appends a length of `size` bytes, and then the text. */
static inline void kw_str_append_sized(struct kw_str *str, unsigned size, struct kw_arg text) {
    kw_str_append_number(str, size, text.len);
    kw_str_append(str, text.data, text.len);
}

struct kw_reader {
    const unsigned char *at, *end;
    bool bad; /* a read failed; never cleared */
};

static inline struct kw_reader kw_reader_of(const void *bytes, size_t len) {
    return (struct kw_reader){bytes, (const unsigned char *)bytes + len, false};
}

static inline size_t kw_reader_left(const struct kw_reader *reader) {
    return (size_t)(reader->end - reader->at);
}

/* Consumes `len` bytes. Returns NULL if fewer remain. */
static inline const unsigned char *kw_reader_take(struct kw_reader *reader, size_t len) {
    if (reader->bad || kw_reader_left(reader) < len) {
        reader->bad = true;
        return NULL;
    }
    const unsigned char *at = reader->at;
    reader->at += len;
    return at;
}

/* Reads an integer of `size` bytes (at most 8). */
static inline uint64_t kw_reader_number(struct kw_reader *reader, unsigned size) {
    KW_ASSERT(size <= sizeof(uint64_t));
    const unsigned char *at = kw_reader_take(reader, size);
    return at ? kw_bytes_get(at, size) : 0;
}

/* Reads what kw_str_append_sized() wrote. The text is borrowed, and invalid if the reader is `bad`. */
static inline struct kw_arg kw_reader_sized(struct kw_reader *reader, unsigned size) {
    size_t len = (size_t)kw_reader_number(reader, size);
    return (struct kw_arg){(const char *)kw_reader_take(reader, len), len};
}
