/*
 * Serializes and loads snapshots:
 *
 *   header: "KWMETA", u16 format level, u64 total size, u64 index, u64 recovery epoch, u64 clock, u64 total requests,
 *           u64 size of the backup being restored, u32 flags (1: touched), u32 tables, u32 map size,
 *           u32 first version that supports the level, u64 header checksum
 *   body:   the map (map.h), the parts of that backup, the tables in order (table.h),
 *           the request pages (pages.h)
 *
 * The header is the same at every level, so an older version can report which version it needs.
 */
#include "meta/state/snapshot.h"

#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "meta/state/state_internal.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"

enum { HEADER = 80, HEADER_SUMMED = 72, TOTAL_AT = 8, MAP_AT = 64, SINCE_AT = 68, FLAG_TOUCHED = 1 };
enum { SEED = 0x6d657461 /* "meta" */ };
enum { TABLES = KW_META_TABLE_COUNT + 1 }; /* plus the backup parts */

static const char magic[6] = {'K', 'W', 'M', 'E', 'T', 'A'};

struct kw_meta_snapshot {
    struct kw_str head; /* header and map */
    struct kw_pages_table_image *tables[TABLES];
    struct kw_pages_image requests;
    struct kw_image_piece *pieces; /* owned */
    size_t piece_count;
    size_t bytes;
};

/* Returns the field that holds table `nth` of a snapshot. */
static struct kw_pages_table **table_field(struct kw_meta_state *state, unsigned nth) {
    return nth == 0 ? &state->parts : &state->tables[nth - 1];
}

static void write_head(struct kw_str *out, const struct kw_meta_state *state) {
    kw_str_append(out, magic, sizeof(magic));
    kw_str_append_number(out, 2, state->level);
    kw_str_append_number(out, 8, 0); /* total size, filled in later */
    kw_str_append_number(out, 8, state->index);
    kw_str_append_number(out, 8, state->recovery_epoch);
    kw_str_append_number(out, 8, state->clock);
    kw_str_append_number(out, 8, state->requests.added);
    kw_str_append_number(out, 8, state->parts_total);
    kw_str_append_number(out, 4, state->touched ? FLAG_TOUCHED : 0);
    kw_str_append_number(out, 4, TABLES);
    kw_str_append_number(out, 4, 0); /* map size, filled in later */
    kw_str_append_number(out, 4, kw_format_level_since(state->level));
    kw_str_append_number(out, 8, 0); /* the checksum */
    kw_map_codec_encode(out, state->map);
    kw_put32(out->data + MAP_AT, (uint32_t)(out->len - HEADER));
}

/* Lists the image's pieces in order. Done only once, because the list can take megabytes. */
static void collect_pieces(struct kw_meta_snapshot *image) {
    image->piece_count = 1 + image->requests.count;
    for (unsigned i = 0; i < TABLES; i++) image->piece_count += kw_pages_table_image_count(image->tables[i]);
    image->pieces = kw_malloc(image->piece_count * sizeof(*image->pieces));
    struct kw_image_piece *at = image->pieces;
    *at++ = (struct kw_image_piece){image->head.data, image->head.len};
    for (unsigned i = 0; i < TABLES; i++) {
        kw_pages_table_image_pieces(image->tables[i], at);
        at += kw_pages_table_image_count(image->tables[i]);
    }
    kw_pages_image_pieces(&image->requests, at);
    for (size_t i = 0; i < image->piece_count; i++) image->bytes += image->pieces[i].len;
}

struct kw_meta_snapshot *kw_meta_snapshot_take(struct kw_meta_state *state) {
    struct kw_meta_snapshot *image = kw_calloc(1, sizeof(*image));
    write_head(&image->head, state);
    for (unsigned i = 0; i < TABLES; i++) image->tables[i] = kw_pages_table_freeze(*table_field(state, i));
    kw_pages_freeze(&state->requests.pages, &image->requests);
    collect_pieces(image);
    char *head = image->head.data;
    kw_put64(head + TOTAL_AT, image->bytes);
    kw_put64(head + HEADER_SUMMED, kw_pages_hash(head, HEADER_SUMMED, SEED));
    return image;
}

const struct kw_image_piece *kw_meta_snapshot_pieces(const struct kw_meta_snapshot *image, size_t *count) {
    *count = image->piece_count;
    return image->pieces;
}

size_t kw_meta_snapshot_bytes(const struct kw_meta_snapshot *image) {
    return image->bytes;
}

void kw_meta_snapshot_free(struct kw_meta_snapshot *image) {
    if (!image) return;
    for (unsigned i = 0; i < TABLES; i++) kw_pages_table_image_free(image->tables[i]);
    kw_pages_image_deinit(&image->requests);
    kw_str_deinit(&image->head);
    kw_free(image->pieces);
    kw_free(image);
}

/* ---- loading ---- */

struct loader {
    struct kw_meta_state *state;
    struct kw_reader reader;
    size_t map_len;
    char *why;
    size_t why_size;
};

static int reject(struct loader *l, int rc, const char *why) {
    return kw_error_explain(rc, l->why, l->why_size, "%s", why);
}

static int reject_newer(struct loader *l, uint32_t since) {
    kw_format_level_advice(l->why, l->why_size, since);
    return KW_EUNKNOWN;
}

static int load_head(struct loader *l, size_t len) {
    const unsigned char *head = kw_reader_take(&l->reader, HEADER);
    if (!head) return reject(l, KW_EPROTOCOL, "too short to be a snapshot");
    if (memcmp(head, magic, sizeof(magic)) != 0) return reject(l, KW_EPROTOCOL, "not a keyway-meta snapshot");
    if (kw_get64(head + HEADER_SUMMED) != kw_pages_hash(head, HEADER_SUMMED, SEED)) {
        return reject(l, KW_EPROTOCOL, "corrupt header");
    }
    struct kw_reader fields = {head + TOTAL_AT, head + HEADER_SUMMED, false};
    struct kw_meta_state *state = l->state;
    state->level = kw_get16(head + 6);
    uint32_t since = kw_get32(head + SINCE_AT);
    if (state->level == 0 || state->level > kw_format_level()) return reject_newer(l, since);
    if (kw_reader_number(&fields, 8) != len) return reject(l, KW_EPROTOCOL, "truncated or followed by extra data");
    state->index = kw_reader_number(&fields, 8);
    state->recovery_epoch = kw_reader_number(&fields, 8);
    state->clock = kw_reader_number(&fields, 8);
    state->requests.added = kw_reader_number(&fields, 8);
    state->parts_total = kw_reader_number(&fields, 8);
    unsigned flags = (unsigned)kw_reader_number(&fields, 4);
    unsigned tables = (unsigned)kw_reader_number(&fields, 4);
    l->map_len = (size_t)kw_reader_number(&fields, 4);
    state->touched = flags & FLAG_TOUCHED;
    if (tables > TABLES || flags > FLAG_TOUCHED) return reject_newer(l, 0);
    bool valid = tables == TABLES && state->index <= KW_META_NUMBER_MAX &&
                 state->recovery_epoch <= KW_META_NUMBER_MAX && state->clock <= KW_META_NUMBER_MAX &&
                 since == kw_format_level_since(state->level);
    return valid ? 0 : reject(l, KW_EPROTOCOL, "invalid values in the header");
}

static int load_map(struct loader *l) {
    const unsigned char *bytes = kw_reader_take(&l->reader, l->map_len);
    struct kw_map *map;
    int rc = bytes ? kw_map_codec_decode(&map, bytes, l->map_len) : KW_EPROTOCOL;
    if (rc != 0) return reject(l, rc, "corrupt slot map");
    kw_map_unref(l->state->map);
    l->state->map = map;
    return map->version <= KW_META_NUMBER_MAX ? 0 : reject(l, KW_EPROTOCOL, "invalid slot map version");
}

static int load_table(struct loader *l, unsigned nth) {
    struct kw_pages_table *table, **field = table_field(l->state, nth);
    const char *name = nth == 0 ? "partially restored backup" : kw_meta_tables[nth - 1].name;
    char why[128];
    size_t used;
    int rc = kw_pages_table_load(&table, l->reader.at, kw_reader_left(&l->reader), &used, why, sizeof(why));
    if (rc != 0) return kw_error_explain(rc, l->why, l->why_size, "%s: %s", name, why);
    kw_pages_table_free(*field);
    *field = table;
    kw_reader_take(&l->reader, used);
    return kw_pages_table_newest(table) <= l->state->clock
               ? 0
               : reject(l, KW_EPROTOCOL, "record version is ahead of the snapshot");
}

static int load_requests(struct loader *l) {
    struct kw_dedup *requests = &l->state->requests;
    int rc = kw_pages_load(&requests->pages, kw_dedup_pages(requests->added), &l->reader);
    if (rc != 0) return reject(l, rc, "corrupt request history");
    return kw_dedup_adopt(requests) ? 0 : reject(l, KW_EPROTOCOL, "invalid request history");
}

int kw_meta_snapshot_read(struct kw_meta_state *state, const void *bytes, size_t len, char *why, size_t why_size) {
    struct loader l = {.state = state, .reader = kw_reader_of(bytes, len), .why = why, .why_size = why_size};
    int rc = load_head(&l, len);
    if (rc == 0) rc = load_map(&l);
    for (unsigned i = 0; rc == 0 && i < TABLES; i++) rc = load_table(&l, i);
    if (rc == 0) rc = load_requests(&l);
    if (rc == 0 && kw_reader_left(&l.reader) > 0) rc = reject(&l, KW_EPROTOCOL, "unexpected trailing data");
    return rc;
}
