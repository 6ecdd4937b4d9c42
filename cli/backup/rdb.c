/*
 * An RDB file is a header, a sequence of records that each start with an opcode or a type, and a checksum. Values do
 * not state their size, so a grammar per type describes how to skip one:
 *
 *     n  a number      t  8 bytes       [...]  a count, then that many repetitions
 *     s  a string      i  16 bytes      m      a module's fields      a  the elements of an array
 *     b  one byte
 *
 * To support a new type, add a row to `types`.
 */
#include "cli/backup/rdb.h"

#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/alloc.h"

enum { BUFFER_BYTES = 256 * 1024, HEADER_BYTES = 9, CHECKSUM_BYTES = 8, READ_STRING_MAX = 1024 * 1024 * 1024 };
enum { LZF_WINDOW = 8192, LZF_MATCH_MAX = 264, LZF_OUTPUT = 64 * 1024 };
enum { OP_FUNCTION = 245, OP_EXPIRY_MS = 252, OP_DATABASE = 254, OP_END = 255 };
enum { ENCODING_PLAIN = -1, ENCODING_INT32 = 2, ENCODING_LZF = 3 }; /* 0 to 2 are integers of 1, 2 and 4 bytes */

#define STREAM(consumer, group, end) "[ss]nnnnnnnn[snnn[itn][s" consumer "[i]]" group "]" end
#define STREAM_PRODUCERS             "nn[s[snn]]nn"

/* clang-format off */
static const struct kw_rdb_type types[] = {
    {0, 10, "strings", "s", KW_RDB_STRING, false},
    {2, 10, "sets", "[s]", KW_RDB_SET, false},
    {4, 10, "hashes", "[ss]", KW_RDB_HASH, false},
    {5, 10, "sorted sets", "[st]", KW_RDB_SORTED_SET, false},
    {7, 10, "module values", "nm", KW_RDB_OPAQUE, false},
    {11, 10, "sets", "s", KW_RDB_OPAQUE, false},
    {16, 10, "hashes", "s", KW_RDB_OPAQUE, false},
    {17, 10, "sorted sets", "s", KW_RDB_OPAQUE, false},
    {18, 10, "lists", "[ns]", KW_RDB_LIST, false},
    {19, 10, "streams", STREAM("t", "", ""), KW_RDB_OPAQUE, false},
    {20, 11, "sets", "s", KW_RDB_OPAQUE, false},
    {21, 11, "streams", STREAM("tt", "", ""), KW_RDB_OPAQUE, false},
    {22, 80, "hashes with field TTLs", "[sst]", KW_RDB_VALKEY_HASH, true},
    {24, 12, "hashes with field TTLs", "t[nss]", KW_RDB_REDIS_HASH, true},
    {25, 12, "hashes with field TTLs", "ts", KW_RDB_OPAQUE, true},
    {26, 13, "streams", STREAM("tt", "", STREAM_PRODUCERS), KW_RDB_OPAQUE, false},
    {27, 14, "streams", STREAM("tt", "[i]", STREAM_PRODUCERS), KW_RDB_OPAQUE, false},
    {28, 14, "arrays", "a", KW_RDB_OPAQUE, false},
};
/* clang-format on */

/* The records that a restore ignores. */
static const struct {
    unsigned char code;
    const char *grammar;
} hints[] = {
    {244, "nnn"}, /* the size of a slot */
    {247, "nm"},  /* a module's data that belongs to no key */
    {248, "n"},   /* the idle time of the next key */
    {249, "b"},   /* its access frequency */
    {250, "ss"},  /* a property of the server */
    {251, "nn"},  /* the size of the database */
};

void kw_rdb_fail(struct kw_rdb *rdb, const char *format, ...) {
    va_list args;
    va_start(args, format);
    if (rdb->error[0] == '\0') (void)vsnprintf(rdb->error, sizeof(rdb->error), format, args);
    va_end(args);
}

static void fail_corrupt(struct kw_rdb *rdb) {
    kw_rdb_fail(rdb, "invalid data at byte %llu", (unsigned long long)rdb->offset);
}

/* ---- Bytes */

/* Returns the number of buffered bytes at `offset`, which is 0 only after an error. */
static size_t fill(struct kw_rdb *rdb) {
    if (rdb->error[0] != '\0') return 0;
    if (rdb->offset < rdb->buffer_at || rdb->offset >= rdb->buffer_at + rdb->buffer_len) {
        ssize_t len = pread(rdb->fd, rdb->buffer, BUFFER_BYTES, (off_t)rdb->offset);
        if (len <= 0) kw_rdb_fail(rdb, "%s", len < 0 ? strerror(errno) : "unexpected end of file");
        rdb->buffer_at = rdb->offset;
        rdb->buffer_len = len < 0 ? 0 : (size_t)len;
    }
    return (size_t)(rdb->buffer_at + rdb->buffer_len - rdb->offset);
}

static unsigned next_byte(struct kw_rdb *rdb) {
    return fill(rdb) > 0 ? rdb->buffer[rdb->offset++ - rdb->buffer_at] : 0;
}

static void skip_bytes(struct kw_rdb *rdb, uint64_t len) {
    if (rdb->offset <= rdb->size && len <= rdb->size - rdb->offset)
        rdb->offset += len;
    else
        kw_rdb_fail(rdb, "unexpected end of file");
}

void kw_rdb_copy(struct kw_rdb *rdb, uint64_t len, kw_rdb_sink *sink, void *ctx) {
    KW_ASSERT(sink != NULL);
    for (size_t piece; len > 0 && (piece = fill(rdb)) > 0; len -= piece) {
        if (piece > len) piece = (size_t)len;
        sink(ctx, rdb->buffer + (rdb->offset - rdb->buffer_at), piece);
        rdb->offset += piece;
    }
}

uint64_t kw_rdb_fixed(struct kw_rdb *rdb, unsigned bytes) {
    KW_ASSERT(bytes >= 1 && bytes <= 8);
    uint64_t value = 0;
    for (unsigned i = 0; i < bytes; i++) value |= (uint64_t)next_byte(rdb) << (8 * i);
    return value;
}

/* ---- Numbers and strings */

/* The top two bits of the first byte select 6 bits, 14 bits, a big-endian number, or a special string encoding. */
static uint64_t read_length(struct kw_rdb *rdb, int *encoding) {
    unsigned first = next_byte(rdb);
    uint64_t value = first & 63;
    *encoding = first >> 6 == 3 ? (int)value : ENCODING_PLAIN;
    if (first >> 6 == 1) return value << 8 | next_byte(rdb);
    if (first >> 6 != 2) return value;
    if (value > 1) fail_corrupt(rdb);
    unsigned bytes = value == 0 ? 4 : 8;
    for (value = 0; bytes > 0; bytes--) value = value << 8 | next_byte(rdb);
    return value;
}

uint64_t kw_rdb_number(struct kw_rdb *rdb) {
    int encoding;
    uint64_t value = read_length(rdb, &encoding);
    if (encoding != ENCODING_PLAIN) fail_corrupt(rdb);
    return rdb->error[0] == '\0' ? value : 0;
}

/* Decodes one LZF instruction: a run of literal bytes, or a copy of earlier output. Returns the new output length. */
static size_t lzf_step(struct kw_rdb *rdb, unsigned char *out, size_t len) {
    unsigned control = next_byte(rdb), count = control >> 5;
    if (count == 0) {
        for (unsigned i = 0; i <= control; i++) out[len++] = (unsigned char)next_byte(rdb);
        return len;
    }
    if (count == 7) count += next_byte(rdb);
    size_t distance = ((control & 31) << 8) + next_byte(rdb) + 1;
    if (distance > len) fail_corrupt(rdb);
    for (unsigned i = 0; distance <= len && i < count + 2; i++, len++) out[len] = out[len - distance];
    return len;
}

/* Keeps only as much output as an instruction can refer back to. */
static void lzf_decode(struct kw_rdb *rdb, uint64_t packed, uint64_t total, kw_rdb_sink *sink, void *ctx) {
    static unsigned char out[LZF_WINDOW + LZF_OUTPUT + LZF_MATCH_MAX];
    uint64_t end = rdb->offset + packed;
    for (size_t kept = 0; rdb->offset < end && rdb->error[0] == '\0'; kept = LZF_WINDOW) {
        size_t len = kept;
        while (len < LZF_WINDOW + LZF_OUTPUT && rdb->offset < end && rdb->error[0] == '\0')
            len = lzf_step(rdb, out, len);
        if (len - kept > total) break;
        sink(ctx, out + kept, len - kept);
        total -= len - kept;
        if (len >= LZF_WINDOW) memmove(out, out + len - LZF_WINDOW, LZF_WINDOW);
    }
    if (total > 0 || rdb->offset != end) fail_corrupt(rdb);
}

static uint64_t read_integer_string(struct kw_rdb *rdb, int encoding, kw_rdb_sink *sink, void *ctx) {
    char text[24];
    unsigned bytes = 1U << encoding;
    long long sign = 1LL << (8 * bytes - 1), value = ((long long)kw_rdb_fixed(rdb, bytes) ^ sign) - sign;
    size_t len = (size_t)snprintf(text, sizeof(text), "%lld", value);
    if (sink != NULL) sink(ctx, text, len);
    return len;
}

uint64_t kw_rdb_string(struct kw_rdb *rdb, kw_rdb_sink *sink, void *ctx) {
    int encoding;
    uint64_t stored = read_length(rdb, &encoding), len = stored;
    if (encoding > ENCODING_LZF) fail_corrupt(rdb);
    if (encoding >= 0 && encoding <= ENCODING_INT32) return read_integer_string(rdb, encoding, sink, ctx);
    if (encoding == ENCODING_LZF) {
        stored = kw_rdb_number(rdb);
        len = kw_rdb_number(rdb);
    }
    if (sink == NULL || stored > rdb->size)
        skip_bytes(rdb, stored);
    else if (encoding == ENCODING_LZF)
        lzf_decode(rdb, stored, len, sink, ctx);
    else
        kw_rdb_copy(rdb, len, sink, ctx);
    return rdb->error[0] == '\0' ? len : 0;
}

static void append_piece(void *ctx, const void *bytes, size_t len) {
    struct kw_str *out = ctx;
    if (out->len + len <= READ_STRING_MAX) kw_str_append(out, bytes, len);
}

void kw_rdb_read_string(struct kw_rdb *rdb, struct kw_str *out) {
    kw_str_set(out, "", 0);
    if (kw_rdb_string(rdb, append_piece, out) > READ_STRING_MAX) kw_rdb_fail(rdb, "a key or element exceeds 1 GB");
}

/* ---- Skipping values */

static void skip_string(struct kw_rdb *rdb) {
    uint64_t len = kw_rdb_string(rdb, NULL, NULL);
    rdb->entry.strings++;
    rdb->entry.string_bytes += len;
    if (len > rdb->entry.longest_bytes) rdb->entry.longest_bytes = len;
}

/* Each field starts with its kind: 1 and 2 are integers, 3 is a float, 4 a double and 5 a string. 0 ends the list. */
static void skip_module_fields(struct kw_rdb *rdb) {
    for (uint64_t kind; (kind = kw_rdb_number(rdb)) != 0;) {
        if (kind <= 2)
            (void)kw_rdb_number(rdb);
        else if (kind <= 4)
            skip_bytes(rdb, kind == 3 ? 4 : 8);
        else if (kind == 5)
            skip_string(rdb);
        else
            fail_corrupt(rdb);
    }
}

/* A count and an optional insert position. Each element has an index and a kind: 1 and 2 take 8 bytes. */
static void skip_array(struct kw_rdb *rdb) {
    uint64_t count = kw_rdb_number(rdb);
    if (kw_rdb_number(rdb) != 0) (void)kw_rdb_number(rdb);
    for (; count > 0 && rdb->error[0] == '\0'; count--) {
        (void)kw_rdb_number(rdb);
        uint64_t kind = kw_rdb_number(rdb);
        if (kind == 1 || kind == 2)
            skip_bytes(rdb, 8);
        else if (kind <= 3)
            skip_string(rdb);
        else
            fail_corrupt(rdb);
    }
}

static const char *closing_bracket(const char *at) {
    for (int depth = 1; depth > 0; depth += (*at == '[') - (*at == ']')) at++;
    return at;
}

/* Skips what `grammar` describes, up to its end or the bracket that closes the current repetition. */
static void skip(struct kw_rdb *rdb, const char *grammar) {
    for (const char *at = grammar; *at != '\0' && *at != ']'; at++) {
        switch (*at) {
        case 'n': (void)kw_rdb_number(rdb); break;
        case 's': skip_string(rdb); break;
        case 'b': skip_bytes(rdb, 1); break;
        case 't': skip_bytes(rdb, 8); break;
        case 'i': skip_bytes(rdb, 16); break;
        case 'm': skip_module_fields(rdb); break;
        case 'a': skip_array(rdb); break;
        default:
            for (uint64_t count = kw_rdb_number(rdb); count > 0 && rdb->error[0] == '\0'; count--) skip(rdb, at + 1);
            at = closing_bracket(at);
        }
    }
}

/* ---- Records */

bool kw_rdb_type_is_readable(const struct kw_rdb_type *type, unsigned server) {
    bool same_family = (type->version >= KW_RDB_FIRST_VALKEY) == (server >= KW_RDB_FIRST_VALKEY);
    return server >= type->version && (type->version <= KW_RDB_LAST_SHARED || same_family);
}

static void read_key(struct kw_rdb *rdb, unsigned code) {
    struct kw_rdb_entry *entry = &rdb->entry;
    for (size_t i = 0; i < KW_ARRAY_LEN(types) && entry->type == NULL; i++) {
        if (types[i].code == code && kw_rdb_type_is_readable(&types[i], rdb->version)) entry->type = &types[i];
    }
    if (entry->type == NULL) {
        kw_rdb_fail(rdb, "record type %u of RDB version %u requires a newer version of Keyway", code, rdb->version);
        return;
    }
    kw_rdb_read_string(rdb, &entry->name);
    entry->value_at = rdb->offset;
    entry->strings = entry->string_bytes = entry->longest_bytes = 0;
    skip(rdb, entry->type->grammar);
    entry->value_bytes = rdb->offset - entry->value_at;
}

/* Returns false if the record is a key, a library or the end of the file. */
static bool read_prefix(struct kw_rdb *rdb, unsigned code) {
    if (code == OP_EXPIRY_MS) {
        int64_t expires_ms = (int64_t)kw_rdb_fixed(rdb, 8);
        rdb->entry.expires_ms = expires_ms > 0 ? expires_ms : 1;
        return true;
    }
    if (code == OP_DATABASE) {
        if (kw_rdb_number(rdb) != 0)
            kw_rdb_fail(rdb, "it has keys outside the node's database 0, which Keyway never uses");
        return true;
    }
    for (size_t i = 0; code >= hints[0].code && i < KW_ARRAY_LEN(hints); i++) {
        if (hints[i].code != code) continue;
        skip(rdb, hints[i].grammar);
        return true;
    }
    return false;
}

bool kw_rdb_next(struct kw_rdb *rdb) {
    rdb->entry = (struct kw_rdb_entry){.name = rdb->entry.name};
    rdb->offset = rdb->next_entry_at;
    unsigned code = next_byte(rdb);
    while (read_prefix(rdb, code)) code = next_byte(rdb);
    if (code == OP_END) {
        if (rdb->offset + CHECKSUM_BYTES != rdb->size) fail_corrupt(rdb);
        return false;
    }
    if (code == OP_FUNCTION)
        kw_rdb_read_string(rdb, &rdb->entry.name);
    else
        read_key(rdb, code);
    rdb->next_entry_at = rdb->offset;
    return rdb->error[0] == '\0';
}

void kw_rdb_open(struct kw_rdb *rdb, int dir_fd, const char *name) {
    struct stat info = {0};
    char header[HEADER_BYTES + 1] = "";
    *rdb = (struct kw_rdb){.fd = openat(dir_fd, name, O_RDONLY | O_CLOEXEC), .next_entry_at = HEADER_BYTES};
    if (rdb->fd < 0 || fstat(rdb->fd, &info) != 0) kw_rdb_fail(rdb, "%s", strerror(errno));
    rdb->size = (uint64_t)info.st_size;
    rdb->buffer = kw_malloc(BUFFER_BYTES);
    for (unsigned i = 0; i < HEADER_BYTES; i++) header[i] = (char)next_byte(rdb);
    size_t magic_len = strncmp(header, "REDIS", 5) == 0 ? 5 : strncmp(header, "VALKEY", 6) == 0 ? 6 : 0;
    rdb->version = (unsigned)strtoul(header + magic_len, NULL, 10);
    if (magic_len == 0 || rdb->version < KW_RDB_OLDEST) kw_rdb_fail(rdb, "it is not an RDB file of Redis 7.0 or later");
}

void kw_rdb_close(struct kw_rdb *rdb) {
    if (rdb->fd >= 0) (void)close(rdb->fd);
    kw_str_deinit(&rdb->entry.name);
    kw_free(rdb->buffer);
}
