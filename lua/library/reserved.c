/*
 * A payload of FUNCTION DUMP has an opcode and an RDB string with the code of each library, then a two-byte RDB
 * version, and then a checksum. A string can be compressed with LZF.
 */
#include "lua/library/reserved.h"

#include <ctype.h>
#include <string.h>

#include "base/rdb_crc64.h"
#include "lua/library/library.h"

enum { NAME_MAX_BYTES = 32 };
enum { OP_FUNCTION = 245, VERSION_BYTES = 2, CHECKSUM_BYTES = 8 };
enum { LENGTH_32 = 0x80, LENGTH_64 = 0x81, COMPRESSED = 0xc3 };

/* ---- Names */

/* A server ignores the case of function names and of the patterns of FUNCTION LIST. */
bool kw_library_reserved_matches_name(struct kw_arg name) {
    char lowercase[NAME_MAX_BYTES + 1] = "";
    for (size_t i = 0; i < name.len && i < NAME_MAX_BYTES; i++)
        lowercase[i] = (char)tolower((unsigned char)name.data[i]);
    return kw_library_is_internal(lowercase);
}

/* A server splits the first line like an inline command, so quotes can disguise the name. */
static bool has_name(struct kw_arg code, bool (*matches)(struct kw_arg name)) {
    static const char option[] = "name=";
    struct kw_arg line = kw_arg_cut(&code, '\n');
    char word[sizeof(option) + NAME_MAX_BYTES];
    size_t len = 0;
    for (size_t i = 0; i <= line.len; i++) {
        unsigned char byte = i < line.len ? (unsigned char)line.data[i] : ' ';
        if (byte && !isspace(byte)) {
            if (byte != '"' && byte != '\'' && len < sizeof(word)) word[len++] = (char)tolower(byte);
            continue;
        }
        size_t skip = sizeof(option) - 1;
        if (kw_starts_with(word, len, option) && matches((struct kw_arg){word + skip, len - skip})) return true;
        len = 0;
    }
    return false;
}

/*
 * Looks for such a name between two equal quotes, and for an escape in the first line, which could hide one inside
 * double quotes. A function name that the library computes is missed.
 */
static bool mentions_reserved_name(struct kw_arg code) {
    struct kw_arg rest = code, first_line = kw_arg_cut(&rest, '\n');
    if (memchr(first_line.data, '\\', first_line.len) && memchr(first_line.data, '"', first_line.len)) return true;
    for (size_t i = 0; i + 1 < code.len; i++) {
        if (code.data[i] != '"' && code.data[i] != '\'') continue;
        const char *start = code.data + i + 1;
        size_t left = code.len - i - 1;
        const char *end = memchr(start, code.data[i], left < NAME_MAX_BYTES ? left : NAME_MAX_BYTES);
        if (end && kw_library_reserved_matches_name((struct kw_arg){start, (size_t)(end - start)})) return true;
        if (kw_library_is_runner((struct kw_arg){start, left})) return true; /* which can be of any length */
    }
    return false;
}

bool kw_library_reserved_matches_code(struct kw_arg code) {
    return has_name(code, kw_library_reserved_matches_name) || mentions_reserved_name(code);
}

/* ---- Payloads */

struct reader {
    const unsigned char *at, *end;
    bool failed;
};

static unsigned take_byte(struct reader *reader) {
    reader->failed |= reader->at == reader->end;
    return reader->failed ? 0 : *reader->at++;
}

static struct reader take_bytes(struct reader *reader, uint64_t count) {
    reader->failed |= count > (size_t)(reader->end - reader->at);
    const unsigned char *start = reader->at;
    if (!reader->failed) reader->at += count;
    return (struct reader){start, reader->at, reader->failed};
}

static uint64_t take_length(struct reader *reader) {
    unsigned first = take_byte(reader);
    uint64_t length = first < LENGTH_32 ? first & 0x3f : 0;
    unsigned more = first == LENGTH_64 ? 8 : first == LENGTH_32 ? 4 : first >> 6;
    reader->failed |= first > LENGTH_64; /* an integer, which is no library */
    for (; more > 0; more--) length = length << 8 | take_byte(reader);
    return length;
}

/* Each instruction copies up to 32 bytes of the input, or repeats earlier output. */
static bool decompress(struct reader packed, uint64_t total, struct kw_str *out) {
    while (packed.at < packed.end && !packed.failed && out->len <= total) {
        unsigned control = take_byte(&packed), count = control >> 5;
        if (count == 0) {
            struct reader literal = take_bytes(&packed, control + 1);
            kw_str_append(out, (const char *)literal.at, (size_t)(literal.end - literal.at));
            continue;
        }
        if (count == 7) count += take_byte(&packed);
        size_t distance = ((control & 31) << 8) + take_byte(&packed) + 1;
        if (distance > out->len) return false;
        for (unsigned i = 0; i < count + 2; i++) {
            char byte = out->data[out->len - distance];
            kw_str_append(out, &byte, 1);
        }
    }
    return !packed.failed && out->len == total;
}

/* Replaces the contents of `code` with the next library. Returns false if that is malformed. */
static bool take_library(struct reader *reader, struct kw_str *code) {
    enum { CODE_MAX_BYTES = 512 * 1024 * 1024 }; /* a few megabytes can decompress to that */
    kw_str_set(code, "", 0);
    if (take_byte(reader) != OP_FUNCTION || reader->at == reader->end) return false;
    if (*reader->at == COMPRESSED) {
        reader->at++;
        uint64_t packed = take_length(reader), total = take_length(reader);
        return total <= CODE_MAX_BYTES && decompress(take_bytes(reader, packed), total, code);
    }
    struct reader plain = take_bytes(reader, take_length(reader));
    kw_str_append(code, (const char *)plain.at, (size_t)(plain.end - plain.at));
    return !plain.failed;
}

static enum kw_library_dump filter_dump(struct kw_arg payload, bool (*omits)(struct kw_arg name), struct kw_str *out) {
    KW_ASSERT(out->len == 0);
    /* Data that is followed by its own checksum has a checksum of 0. */
    if (payload.len < VERSION_BYTES + CHECKSUM_BYTES || kw_rdb_crc64(0, payload.data, payload.len) != 0)
        return KW_LIBRARY_DUMP_CORRUPT;
    const char *version = payload.data + payload.len - VERSION_BYTES - CHECKSUM_BYTES;
    struct reader reader = {(const unsigned char *)payload.data, (const unsigned char *)version, false};
    enum kw_library_dump result = KW_LIBRARY_DUMP_VALID;
    struct kw_str code = {0};
    while (reader.at < reader.end && result != KW_LIBRARY_DUMP_CORRUPT) {
        const unsigned char *start = reader.at;
        if (!take_library(&reader, &code)) {
            result = KW_LIBRARY_DUMP_CORRUPT;
        } else if (!has_name((struct kw_arg){code.data, code.len}, omits)) {
            if (mentions_reserved_name((struct kw_arg){code.data, code.len})) result = KW_LIBRARY_DUMP_RESERVED;
            kw_str_append(out, (const char *)start, (size_t)(reader.at - start));
        }
    }
    kw_str_deinit(&code);
    kw_str_append(out, version, VERSION_BYTES);
    uint64_t checksum = kw_rdb_crc64(0, out->data, out->len);
    for (unsigned i = 0; i < CHECKSUM_BYTES; i++) kw_str_append(out, &(char){(char)(checksum >> 8 * i)}, 1);
    return result;
}

enum kw_library_dump kw_library_reserved_filter_dump(struct kw_arg payload, struct kw_str *out) {
    return filter_dump(payload, kw_library_reserved_matches_name, out);
}

bool kw_library_reserved_omit_runners(struct kw_arg payload, struct kw_str *out) {
    return filter_dump(payload, kw_library_is_runner, out) != KW_LIBRARY_DUMP_CORRUPT;
}
