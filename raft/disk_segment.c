/*
 * Classifies one segment of libraft's log as valid, torn or corrupt. No I/O. The layout is little-endian:
 *
 *   u64 format (1)
 *   batches: u32 header checksum, u32 data checksum
 *            header: u64 entry count; per entry u64 term, u8 type, 3 unused bytes, u32 data length
 *            the data of each entry; lengths are multiples of 8
 *
 * A closed segment ends with its last batch. An open segment is zero-filled before use and written in full blocks, one
 * write at a time. A crash therefore leaves at most one torn write, at the end, whose entries were not acknowledged.
 *
 * libraft discards everything from the first bad batch of an open segment, even acknowledged entries. Sector writes are
 * atomic, so this code treats a bad batch as torn only if entire sectors of it are zero and nothing follows it. Any
 * other bad batch is corruption.
 */
#include <string.h>

#include "base/hash.h"
#include "raft/disk_internal.h"
#include "raft/pages/bytes.h"

enum {
    FORMAT = 1,
    FORMAT_BYTES = 8,
    CHECKSUM_BYTES = 8,
    COUNT_BYTES = 8,
    ENTRY_BYTES = 16,
    ALIGN = 8,
    SECTOR = 512,
    COUNT_MAX = 8 * 1024 * 1024 / 32, /* libraft's limit */
    COUNT_BITS = 18,
    SEARCH_BUDGET = 1 << 20, /* entries examined when searching for a valid batch */
};

enum batch_state {
    BATCH_GOOD,
    BATCH_SHORT,  /* extends past the end of the file */
    BATCH_NONE,   /* entry count is 0 */
    BATCH_COUNT,  /* entry count is too large */
    BATCH_HEADER, /* header checksum mismatch */
    BATCH_ENTRY,  /* valid header checksum, but an invalid entry */
    BATCH_DATA,   /* data checksum mismatch */
};

struct batch {
    size_t at, header, header_end, end; /* offsets; set as far as parsing succeeded */
    uint64_t count;
};

static const uint8_t *entry_at(const uint8_t *bytes, const struct batch *batch, uint64_t nth) {
    return bytes + batch->header + COUNT_BYTES + nth * ENTRY_BYTES;
}

static uint64_t entry_term(const uint8_t *entry) {
    return kw_get64(entry);
}

static uint32_t entry_length(const uint8_t *entry) {
    return kw_get32(entry + 12);
}

/* libraft's entry types are command, barrier and configuration change. */
static bool entry_is_valid(const uint8_t *entry) {
    return entry[8] >= 1 && entry[8] <= 3 && entry_term(entry) > 0 && entry_length(entry) % ALIGN == 0;
}

/* Locates the header of the batch at `at`. */
static enum batch_state batch_frame(const uint8_t *bytes, size_t len, size_t at, struct batch *out) {
    KW_ASSERT(at <= len);
    out->at = at;
    out->header = at + CHECKSUM_BYTES;
    if (len - at < CHECKSUM_BYTES + COUNT_BYTES) return BATCH_SHORT;
    out->count = kw_get64(bytes + out->header);
    if (out->count == 0) return BATCH_NONE;
    if (out->count > COUNT_MAX) return BATCH_COUNT;
    out->header_end = out->header + COUNT_BYTES + (size_t)out->count * ENTRY_BYTES;
    return out->header_end > len ? BATCH_SHORT : BATCH_GOOD;
}

/* Computes the end of the batch's data. Returns false if an entry is invalid or extends past the file. */
static bool batch_extent(const uint8_t *bytes, size_t len, struct batch *batch) {
    batch->end = batch->header_end;
    for (uint64_t i = 0; i < batch->count; i++) {
        const uint8_t *entry = entry_at(bytes, batch, i);
        if (!entry_is_valid(entry) || entry_length(entry) > len - batch->end) return false;
        batch->end += entry_length(entry);
    }
    return true;
}

static bool header_matches(const uint8_t *bytes, const struct batch *batch) {
    return kw_get32(bytes + batch->at) == kw_hash_crc32(0, bytes + batch->header, batch->header_end - batch->header);
}

static bool data_matches(const uint8_t *bytes, const struct batch *batch) {
    return kw_get32(bytes + batch->at + 4) ==
           kw_hash_crc32(0, bytes + batch->header_end, batch->end - batch->header_end);
}

static enum batch_state batch_read(const uint8_t *bytes, size_t len, size_t at, struct batch *out) {
    enum batch_state state = batch_frame(bytes, len, at, out);
    if (state != BATCH_GOOD) return state;
    if (!header_matches(bytes, out)) return BATCH_HEADER;
    if (!batch_extent(bytes, len, out)) return BATCH_ENTRY;
    return data_matches(bytes, out) ? BATCH_GOOD : BATCH_DATA;
}

/* Returns the offset of the first nonzero byte in [from, to), or `to`. */
static size_t find_nonzero(const uint8_t *bytes, size_t from, size_t to) {
    static const uint8_t zeros[4096];
    while (to - from >= sizeof(zeros) && memcmp(bytes + from, zeros, sizeof(zeros)) == 0) from += sizeof(zeros);
    while (from < to && bytes[from] == 0) from++;
    return from;
}

/* Returns true if a sector in [from, to) is all zeros, ignoring bytes before `begin`, which predate the write. */
static bool misses_sector(const uint8_t *bytes, size_t len, size_t begin, size_t from, size_t to) {
    for (size_t sector = from / SECTOR * SECTOR; sector < to; sector += SECTOR) {
        size_t first = sector < begin ? begin : sector;
        size_t end = sector + SECTOR < len ? sector + SECTOR : len;
        if (find_nonzero(bytes, first, end) == end) return true;
    }
    return false;
}

/* Returns true if a valid batch starts at or after `from`, or if the search exceeds its budget. */
static bool good_batch_follows(const uint8_t *bytes, size_t len, size_t from) {
    uint64_t spent = 0;
    struct batch batch;
    for (size_t at = from; at < len && spent < SEARCH_BUDGET; at += ALIGN) {
        if (batch_frame(bytes, len, at, &batch) != BATCH_GOOD || !entry_is_valid(entry_at(bytes, &batch, 0))) {
            continue;
        }
        bool valid = batch_extent(bytes, len, &batch);
        spent += batch.count;
        if (!valid) continue;
        spent += batch.count;
        if (header_matches(bytes, &batch)) return true;
    }
    return spent >= SEARCH_BUDGET;
}

/* Detects a single bit flip in the entry count, the only header corruption that can resemble a torn write. */
static bool count_was_flipped(const uint8_t *bytes, size_t len, const struct batch *bad) {
    for (unsigned bit = 0; bit < COUNT_BITS; bit++) {
        struct batch batch = *bad;
        batch.count ^= 1U << bit;
        if (batch.count == 0 || batch.count > COUNT_MAX) continue;
        batch.header_end = batch.header + COUNT_BYTES + (size_t)batch.count * ENTRY_BYTES;
        if (batch.header_end > len) continue;
        uint8_t count[COUNT_BYTES] = {(uint8_t)batch.count, (uint8_t)(batch.count >> 8), (uint8_t)(batch.count >> 16)};
        uint32_t crc = kw_hash_crc32(0, count, sizeof(count));
        crc = kw_hash_crc32(crc, bytes + batch.header + COUNT_BYTES, batch.header_end - batch.header - COUNT_BYTES);
        if (crc == kw_get32(bytes + batch.at)) return true;
    }
    return false;
}

/* Returns NULL if the last batch of an open segment is a torn write, and otherwise describes the corruption. */
static const char *why_not_torn(const uint8_t *bytes, size_t len, enum batch_state state, const struct batch *batch) {
    /* The format field is written with the first batch. */
    size_t begin = batch->at == FORMAT_BYTES ? 0 : batch->at;
    static const char fully_written[] = "checksum mismatch in a completely written batch";
    static const char follows[] = "a corrupt batch is followed by a valid one";
    switch (state) {
    case BATCH_NONE:
        /* Check the sector that should hold the entry count. */
        if (!misses_sector(bytes, len, begin, batch->header, batch->header + 1)) return fully_written;
        return good_batch_follows(bytes, len, batch->at + ALIGN) ? follows : NULL;
    case BATCH_HEADER:
        if (!misses_sector(bytes, len, begin, batch->at, batch->header_end)) return fully_written;
        if (count_was_flipped(bytes, len, batch)) return fully_written;
        return good_batch_follows(bytes, len, batch->at + ALIGN) ? follows : NULL;
    case BATCH_DATA:
        if (find_nonzero(bytes, batch->end, len) < len) return "a corrupt batch is followed by more data";
        if (!misses_sector(bytes, len, begin, batch->header_end, batch->end)) return fully_written;
        return NULL;
    case BATCH_SHORT:
    case BATCH_COUNT:
    case BATCH_ENTRY:
    case BATCH_GOOD: break;
    }
    return "invalid batch";
}

static void corrupt(struct kw_disk_segment *out, size_t at, const char *error) {
    out->status = KW_SEGMENT_CORRUPT;
    out->at = at;
    out->error = error;
}

/* Checks the rest of an open segment, whose valid batches end at `at`. */
static void check_tail(struct kw_disk_segment *out, const uint8_t *bytes, size_t len, size_t at, enum batch_state state,
                       const struct batch *batch) {
    const char *error = NULL;
    out->at = at;
    if (find_nonzero(bytes, at, len) < len) {
        error = why_not_torn(bytes, len, state, batch);
        out->status = KW_SEGMENT_TORN;
    } else if (at == FORMAT_BYTES) {
        error = "the format header is present but the first batch is missing";
    } else if (len - at < CHECKSUM_BYTES + COUNT_BYTES) {
        /* libraft treats a remainder shorter than a batch header as an error, and crashes while handling it. */
        out->keep = at;
    }
    if (error) corrupt(out, at, error);
}

/* Checks an open segment without a format field, which must be unused or have a torn first write. */
static void check_unformatted(struct kw_disk_segment *out, const uint8_t *bytes, size_t len) {
    out->status = KW_SEGMENT_UNUSED;
    if (len < FORMAT_BYTES) out->keep = 0;
    if (find_nonzero(bytes, 0, len) == len) return;
    if (!misses_sector(bytes, len, 0, 0, 1) || good_batch_follows(bytes, len, FORMAT_BYTES)) {
        corrupt(out, 0, "the format header is missing although entries follow");
        return;
    }
    out->status = KW_SEGMENT_TORN;
    out->keep = 0;
}

/* Counts the batch's entries. Returns false if a term decreases. */
static bool count_entries(struct kw_disk_segment *out, const uint8_t *bytes, const struct batch *batch) {
    for (uint64_t i = 0; i < batch->count; i++) {
        uint64_t term = entry_term(entry_at(bytes, batch, i));
        if (term < out->last_term) return false;
        if (out->entries == 0) out->first_term = term;
        out->last_term = term;
        out->entries++;
    }
    return true;
}

static const char *const batch_errors[] = {
    [BATCH_SHORT] = "truncated batch",
    [BATCH_NONE] = "empty batch",
    [BATCH_COUNT] = "invalid entry count in a batch",
    [BATCH_HEADER] = "checksum mismatch in a batch header",
    [BATCH_ENTRY] = "invalid entry",
    [BATCH_DATA] = "checksum mismatch in batch data",
};

void kw_disk_segment_check(struct kw_disk_segment *out, const uint8_t *bytes, size_t len, bool open) {
    *out = (struct kw_disk_segment){.status = KW_SEGMENT_VALID, .keep = len};
    uint64_t format = len < FORMAT_BYTES ? 0 : kw_get64(bytes);
    if (open && format == 0) {
        check_unformatted(out, bytes, len);
        return;
    }
    if (format != FORMAT) {
        corrupt(out, 0, len < FORMAT_BYTES ? "the file is too short" : "unknown format");
        return;
    }
    size_t at = FORMAT_BYTES;
    do {
        struct batch batch;
        enum batch_state state = batch_read(bytes, len, at, &batch);
        if (state != BATCH_GOOD && open) {
            check_tail(out, bytes, len, at, state, &batch);
            return;
        }
        if (state != BATCH_GOOD || !count_entries(out, bytes, &batch)) {
            corrupt(out, at, state != BATCH_GOOD ? batch_errors[state] : "the term is lower than the previous entry's");
            return;
        }
        at = batch.end;
    } while (at < len);
    out->at = at;
}

uint32_t kw_disk_segment_digest(const uint8_t *bytes, size_t len, uint64_t entries, uint64_t *last_term) {
    uint32_t digest = 0;
    *last_term = 0;
    for (size_t at = FORMAT_BYTES; entries > 0;) {
        struct batch batch;
        KW_ASSERT(batch_read(bytes, len, at, &batch) == BATCH_GOOD);
        size_t data = batch.header_end;
        for (uint64_t i = 0; i < batch.count && entries > 0; i++, entries--) {
            const uint8_t *entry = entry_at(bytes, &batch, i);
            digest = kw_hash_crc32(digest, entry, ENTRY_BYTES);
            digest = kw_hash_crc32(digest, bytes + data, entry_length(entry));
            data += entry_length(entry);
            *last_term = entry_term(entry);
        }
        at = batch.end;
    }
    return digest;
}
