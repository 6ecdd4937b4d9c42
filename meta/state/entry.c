/*
 * The format of a log entry:
 *
 *   "KE", u8 format, u8 0, u32 length of the records, u32 record count, u32 checksum of all other fields,
 *   u64 time in ms, the records, zero padding to a multiple of 8 bytes
 *
 * The checksum is verified before any record is read.
 */
#include "meta/state/entry.h"

#include <string.h>

#include "base/error.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"

enum { ENTRY_HEADER = 24, CHECKSUM_AT = 12, ENTRY_FORMAT = 1, ALIGN = 8 };

static const char entry_magic[2] = {'K', 'E'};

static size_t padded(size_t len) {
    return (len + ALIGN - 1) / ALIGN * ALIGN;
}

/* Covers the other header fields and the records. The padding is checked separately. */
static uint32_t entry_checksum(const unsigned char *entry, size_t body) {
    uint64_t head = kw_pages_hash(entry, CHECKSUM_AT, kw_get64(entry + CHECKSUM_AT + 4));
    return (uint32_t)kw_pages_hash(entry + ENTRY_HEADER, body, head);
}

void kw_entry_begin(struct kw_str *entry, uint64_t time_ms) {
    kw_str_set(entry, entry_magic, sizeof(entry_magic));
    kw_str_append_number(entry, 2, ENTRY_FORMAT);
    kw_str_append_number(entry, 8, 0); /* length and count, filled in later */
    kw_str_append_number(entry, 4, 0); /* the checksum */
    kw_str_append_number(entry, 8, time_ms);
}

void kw_entry_end(struct kw_str *entry, unsigned record_count) {
    static const char zeros[ALIGN];
    KW_ASSERT(entry->len >= ENTRY_HEADER && entry->len - ENTRY_HEADER <= UINT32_MAX &&
              record_count <= KW_META_RECORD_BATCH_MAX);
    size_t body = entry->len - ENTRY_HEADER;
    kw_str_append(entry, zeros, padded(entry->len) - entry->len);
    unsigned char *bytes = (unsigned char *)entry->data;
    kw_put32(bytes + 4, (uint32_t)body);
    kw_put32(bytes + 8, record_count);
    kw_put32(bytes + CHECKSUM_AT, entry_checksum(bytes, body));
}

int kw_entry_open(struct kw_entry_reader *reader, const void *bytes, size_t len) {
    const unsigned char *entry = bytes;
    if (len < ENTRY_HEADER || memcmp(entry, entry_magic, sizeof(entry_magic)) != 0) return KW_EPROTOCOL;
    if (entry[2] != ENTRY_FORMAT || entry[3] != 0) return KW_EUNKNOWN;
    size_t body = kw_get32(entry + 4);
    if (body > len - ENTRY_HEADER || padded(ENTRY_HEADER + body) != len) return KW_EPROTOCOL;
    for (size_t i = ENTRY_HEADER + body; i < len; i++) {
        if (entry[i] != 0) return KW_EPROTOCOL;
    }
    reader->left = kw_get32(entry + 8);
    if (kw_get32(entry + CHECKSUM_AT) != entry_checksum(entry, body) || reader->left > KW_META_RECORD_BATCH_MAX)
        return KW_EPROTOCOL;
    reader->at = entry + ENTRY_HEADER;
    reader->end = reader->at + body;
    reader->time_ms = kw_get64(entry + CHECKSUM_AT + 4);
    return 0;
}

/* Only a LEVEL record carries the version, and it precedes all records that need it. */
uint32_t kw_entry_since(const void *bytes, size_t len) {
    struct kw_entry_reader reader;
    struct kw_meta_record record;
    unsigned level;
    uint32_t since;
    if (kw_entry_open(&reader, bytes, len) != 0) return 0;
    do {
        record = (struct kw_meta_record){0};
    } while (kw_entry_next(&reader, &record) > 0);
    return kw_meta_record_level_read(&record, &level, &since) ? since : 0;
}

int kw_entry_next(struct kw_entry_reader *reader, struct kw_meta_record *out) {
    size_t used = 0;
    if (reader->left == 0) return reader->at == reader->end ? 0 : KW_EPROTOCOL;
    int rc = kw_meta_record_decode(out, reader->at, (size_t)(reader->end - reader->at), &used);
    if (rc != 0) return rc;
    reader->at += used;
    reader->left--;
    return 1;
}
