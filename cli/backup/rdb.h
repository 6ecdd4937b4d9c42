/*
 * Reads an RDB file of Redis 7.0 to 8.8 or Valkey 8.0 to 9.1 through a small buffer. It finds where each value starts
 * and ends without decoding it, because those bytes are also the value's DUMP payload.
 *
 * The file is untrusted. Errors are sticky: after the first one, `error` is set and every read returns zeros. Main
 * thread.
 */
#pragma once

#include "base/rdb_crc64.h"
#include "base/str.h"

/* RDB versions. Valkey continued at 80, so neither server reads what the other one added after version 11. */
enum { KW_RDB_OLDEST = 10, KW_RDB_LAST_SHARED = 11, KW_RDB_FIRST_VALKEY = 80 };

/* The encodings whose elements can be read one at a time, and their contents. */
enum kw_rdb_elements {
    KW_RDB_OPAQUE,
    KW_RDB_STRING,      /* one string */
    KW_RDB_SET,         /* a count; then each member */
    KW_RDB_HASH,        /* a count; then each field and value */
    KW_RDB_SORTED_SET,  /* a count; then each member and its score, a 64-bit double */
    KW_RDB_LIST,        /* a count; then for each node, a number (1: one element, 2: a listpack) and a string */
    KW_RDB_REDIS_HASH,  /* a 64-bit base time and a count; then each expiry time (0: none, 1: the base), field and value
                         */
    KW_RDB_VALKEY_HASH, /* a count; then each field, value and 64-bit expiry time (-1: none) */
};

struct kw_rdb_type {
    unsigned char code;
    unsigned char version; /* the first RDB version that has the type, but at least KW_RDB_OLDEST */
    const char *name;      /* for messages, in the plural */
    const char *grammar;   /* see rdb.c */
    enum kw_rdb_elements elements;
    bool has_field_ttls;
};

/* A key or a function library. */
struct kw_rdb_entry {
    const struct kw_rdb_type *type; /* static; NULL for a library */
    struct kw_str name;             /* owned by the reader; the key, or the library's code */
    int64_t expires_ms;             /* Unix time; 0 if the key has no TTL */
    uint64_t value_at, value_bytes; /* the value's position in the file */
    uint64_t strings;               /* the number of strings in the value */
    uint64_t string_bytes;          /* their total size after decompression */
    uint64_t longest_bytes;         /* the size of the longest one */
};

struct kw_rdb {
    uint64_t size;
    uint64_t offset;        /* of the next read; the caller may move it within the current value */
    uint64_t next_entry_at; /* the caller may set it to a value that it had in the same file */
    struct kw_rdb_entry entry;
    char error[160]; /* "" until a read fails */

    /* Private. */
    int fd;
    unsigned version;
    unsigned char *buffer; /* owned; the bytes from `buffer_at` on */
    uint64_t buffer_at;
    size_t buffer_len;
};

/* Receives a piece of a longer sequence of bytes, which is valid only during the call. */
typedef void kw_rdb_sink(void *ctx, const void *bytes, size_t len);

/* Opens the file `name` in a directory and reads its header. Call kw_rdb_close even if that fails. */
void kw_rdb_open(struct kw_rdb *rdb, int dir_fd, const char *name);
void kw_rdb_close(struct kw_rdb *rdb);

/* Reads the next key or library into `entry`. Returns false at the end of the file or after an error. */
bool kw_rdb_next(struct kw_rdb *rdb);

/* Returns true if a server whose RDB version is `server` can load a value of this type. */
bool kw_rdb_type_is_readable(const struct kw_rdb_type *type, unsigned server);

/* ---- The parts of a value. Each function reads at `offset` and advances it. */

uint64_t kw_rdb_number(struct kw_rdb *rdb);
/* Reads a little-endian number of 1 to 8 bytes. */
uint64_t kw_rdb_fixed(struct kw_rdb *rdb, unsigned bytes);
/* Passes the next `len` bytes to `sink` unchanged. */
void kw_rdb_copy(struct kw_rdb *rdb, uint64_t len, kw_rdb_sink *sink, void *ctx);
/* Decodes a string and passes it to `sink` in pieces, or skips it if `sink` is NULL. Returns its decoded length. */
uint64_t kw_rdb_string(struct kw_rdb *rdb, kw_rdb_sink *sink, void *ctx);
/* Replaces the contents of `out` with the next string. */
void kw_rdb_read_string(struct kw_rdb *rdb, struct kw_str *out);

/* Sets `error` unless it is already set. */
void kw_rdb_fail(struct kw_rdb *rdb, const char *format, ...) KW_PRINTF(2, 3);
