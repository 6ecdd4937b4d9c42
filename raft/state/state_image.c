/*
 * The state as a snapshot, and back:
 *
 *   "KWMETA", u16 format level, u64 bytes in all, u64 index, u64 recovery epoch, u64 clock, u64 requests ever
 * remembered, u64 bytes of the backup that is coming in, u32 flags (1: touched), u32 tables, u32 bytes of the map, u32
 * first version that reads the level, u64 checksum of these; the map (map.h); the parts of that backup, then the tables
 * in their order (table.h); the pages of the requests (pages.h)
 *
 * The beginning, up to that first version, is the same at every level, so that
 * an older version can say which one it takes. A snapshot of a lower level may
 * have fewer tables: the others are empty then.
 * Loading builds a state beside the present one and puts it in its place at
 * the end, so that a failure changes nothing.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "raft/state/bytes.h"
#include "raft/state/hash.h"
#include "raft/state/state_internal.h"

enum { HEADER = 80, HEADER_SUMMED = 72, TOTAL_AT = 8, MAP_AT = 64, SINCE_AT = 68, FLAG_TOUCHED = 1 };
enum { SEED = 0x6d657461 /* "meta" */ };
enum { TABLES = KW_META_TABLE_COUNT + 1 }; /* and the parts */

static const char mark[6] = {'K', 'W', 'M', 'E', 'T', 'A'};

struct kw_meta_image {
    struct kw_str head; /* header and map */
    struct kw_ptable_image *tables[TABLES];
    unsigned table_count;
    struct kw_pages_image requests;
    struct kw_piece *pieces; /* own */
    size_t piece_count;
    size_t bytes;
};

/* Table `nth` of a snapshot. */
static struct kw_ptable **table_place(struct kw_meta_state *state, unsigned nth) {
    return nth == 0 ? &state->parts : &state->tables[nth - 1];
}

static unsigned tables_at(unsigned level) {
    return kw_meta_table_count(level) + 1;
}

static void write_head(struct kw_str *out, const struct kw_meta_state *state) {
    kw_str_append(out, mark, sizeof(mark));
    kw_str_append_number(out, 2, state->level);
    kw_str_append_number(out, 8, 0); /* bytes in all, once known */
    kw_str_append_number(out, 8, state->index);
    kw_str_append_number(out, 8, state->recovery_epoch);
    kw_str_append_number(out, 8, state->clock);
    kw_str_append_number(out, 8, state->requests.added);
    kw_str_append_number(out, 8, state->parts_total);
    kw_str_append_number(out, 4, state->touched ? FLAG_TOUCHED : 0);
    kw_str_append_number(out, 4, tables_at(state->level));
    kw_str_append_number(out, 4, 0); /* bytes of the map, once known */
    kw_str_append_number(out, 4, kw_format_since(state->level));
    kw_str_append_number(out, 8, 0); /* the checksum */
    kw_map_encode(out, state->map);
    kw_put32(out->data + MAP_AT, (uint32_t)(out->len - HEADER));
}

/* Lists the pieces of the image in order. Done once, since the list itself may have megabytes. */
static void collect_pieces(struct kw_meta_image *image) {
    image->piece_count = 1 + image->requests.count;
    for (unsigned i = 0; i < image->table_count; i++) image->piece_count += kw_ptable_image_count(image->tables[i]);
    image->pieces = kw_malloc(image->piece_count * sizeof(*image->pieces));
    struct kw_piece *at = image->pieces;
    *at++ = (struct kw_piece){image->head.data, image->head.len};
    for (unsigned i = 0; i < image->table_count; i++) {
        kw_ptable_image_pieces(image->tables[i], at);
        at += kw_ptable_image_count(image->tables[i]);
    }
    kw_pages_image_pieces(&image->requests, at);
    for (size_t i = 0; i < image->piece_count; i++) image->bytes += image->pieces[i].len;
}

struct kw_meta_image *kw_meta_state_freeze(struct kw_meta_state *state) {
    struct kw_meta_image *image = kw_calloc(1, sizeof(*image));
    write_head(&image->head, state);
    image->table_count = tables_at(state->level);
    for (unsigned i = 0; i < image->table_count; i++) image->tables[i] = kw_ptable_freeze(*table_place(state, i));
    kw_pages_freeze(&state->requests.pages, &image->requests);
    collect_pieces(image);
    char *head = image->head.data;
    kw_put64(head + TOTAL_AT, image->bytes);
    kw_put64(head + HEADER_SUMMED, kw_hash64(head, HEADER_SUMMED, SEED));
    return image;
}

const struct kw_piece *kw_meta_image_pieces(const struct kw_meta_image *image, size_t *count) {
    *count = image->piece_count;
    return image->pieces;
}

size_t kw_meta_image_bytes(const struct kw_meta_image *image) {
    return image->bytes;
}

void kw_meta_image_free(struct kw_meta_image *image) {
    if (!image) return;
    for (unsigned i = 0; i < image->table_count; i++) kw_ptable_image_free(image->tables[i]);
    kw_pages_image_deinit(&image->requests);
    kw_str_deinit(&image->head);
    kw_free(image->pieces);
    kw_free(image);
}

/* ---- back ---- */

struct loading {
    struct kw_meta_state *state;
    struct kw_reader reader;
    unsigned tables;
    size_t map_len;
    char *why;
    size_t why_size;
};

static int refuse(struct loading *l, int rc, const char *why) {
    return kw_error_explain(rc, l->why, l->why_size, "%s", why);
}

static int refuse_newer(struct loading *l, uint32_t since) {
    kw_format_advice(l->why, l->why_size, since);
    return KW_EUNKNOWN;
}

static int load_head(struct loading *l, size_t len) {
    const unsigned char *head = kw_reader_take(&l->reader, HEADER);
    if (!head) return refuse(l, KW_EPROTOCOL, "too short to be a snapshot");
    if (memcmp(head, mark, sizeof(mark)) != 0) return refuse(l, KW_EPROTOCOL, "not a keyway-meta snapshot");
    if (kw_get64(head + HEADER_SUMMED) != kw_hash64(head, HEADER_SUMMED, SEED)) {
        return refuse(l, KW_EPROTOCOL, "corrupt header");
    }
    struct kw_reader fields = {head + TOTAL_AT, head + HEADER_SUMMED, false};
    struct kw_meta_state *state = l->state;
    state->level = kw_get16(head + 6);
    uint32_t since = kw_get32(head + SINCE_AT);
    if (state->level == 0 || state->level > kw_format_level()) return refuse_newer(l, since);
    if (kw_reader_number(&fields, 8) != len) return refuse(l, KW_EPROTOCOL, "truncated or followed by extra data");
    state->index = kw_reader_number(&fields, 8);
    state->recovery_epoch = kw_reader_number(&fields, 8);
    state->clock = kw_reader_number(&fields, 8);
    state->requests.added = kw_reader_number(&fields, 8);
    state->parts_total = kw_reader_number(&fields, 8);
    unsigned flags = (unsigned)kw_reader_number(&fields, 4);
    l->tables = (unsigned)kw_reader_number(&fields, 4);
    l->map_len = (size_t)kw_reader_number(&fields, 4);
    state->touched = flags & FLAG_TOUCHED;
    if (l->tables > tables_at(state->level) || flags > FLAG_TOUCHED) return refuse_newer(l, 0);
    bool possible = state->index <= KW_META_NUMBER_MAX && state->recovery_epoch <= KW_META_NUMBER_MAX &&
                    state->clock <= KW_META_NUMBER_MAX && since == kw_format_since(state->level);
    return possible ? 0 : refuse(l, KW_EPROTOCOL, "invalid values in the header");
}

static int load_map(struct loading *l) {
    const unsigned char *bytes = kw_reader_take(&l->reader, l->map_len);
    struct kw_map *map;
    int rc = bytes ? kw_map_decode(&map, bytes, l->map_len) : KW_EPROTOCOL;
    if (rc != 0) return refuse(l, rc, "corrupt slot map");
    kw_map_unref(l->state->map);
    l->state->map = map;
    return map->version <= KW_META_NUMBER_MAX ? 0 : refuse(l, KW_EPROTOCOL, "invalid slot map version");
}

static int load_table(struct loading *l, unsigned nth) {
    struct kw_ptable *table, **place = table_place(l->state, nth);
    const char *name = nth == 0 ? "partially restored backup" : kw_meta_tables[nth - 1].name;
    char why[128];
    size_t used;
    int rc = kw_ptable_load(&table, l->reader.at, kw_reader_left(&l->reader), &used, why, sizeof(why));
    if (rc != 0) return kw_error_explain(rc, l->why, l->why_size, "%s: %s", name, why);
    kw_ptable_free(*place);
    *place = table;
    kw_reader_take(&l->reader, used);
    return kw_ptable_newest(table) <= l->state->clock
               ? 0
               : refuse(l, KW_EPROTOCOL, "record version is ahead of the snapshot");
}

static int load_requests(struct loading *l) {
    struct kw_requests *requests = &l->state->requests;
    size_t pages = kw_requests_pages(requests->added), used;
    int rc = kw_pages_load(&requests->pages, pages, l->reader.at, kw_reader_left(&l->reader), &used);
    if (rc != 0) return refuse(l, rc, "corrupt request history");
    kw_reader_take(&l->reader, used);
    return kw_requests_adopt(requests) ? 0 : refuse(l, KW_EPROTOCOL, "invalid request history");
}

static int load_all(struct loading *l, size_t len) {
    int rc = load_head(l, len);
    if (rc == 0) rc = load_map(l);
    for (unsigned i = 0; rc == 0 && i < l->tables; i++) rc = load_table(l, i);
    if (rc == 0 && !kw_meta_parts_valid(l->state)) rc = refuse(l, KW_EPROTOCOL, "invalid backup parts");
    if (rc == 0 && !kw_lock_state_valid(l->state)) rc = refuse(l, KW_EPROTOCOL, "invalid lock state");
    if (rc == 0 && !kw_recipe_state_valid(l->state)) rc = refuse(l, KW_EPROTOCOL, "invalid keys under the lock prefix");
    if (rc == 0) kw_recipe_usage_rebuild(l->state);
    if (rc == 0) rc = load_requests(l);
    if (rc == 0 && kw_reader_left(&l->reader) > 0) rc = refuse(l, KW_EPROTOCOL, "unexpected trailing data");
    return rc;
}

int kw_meta_state_load(struct kw_meta_state *state, const void *bytes, size_t len, char *why, size_t why_size) {
    struct kw_meta_state fresh;
    struct loading l = {.state = &fresh, .reader = kw_reader_of(bytes, len), .why = why, .why_size = why_size};
    kw_meta_state_init(&fresh);
    int rc = load_all(&l, len);
    if (rc != 0) {
        kw_meta_state_deinit(&fresh);
        return rc;
    }
    kw_meta_state_replace(state, &fresh);
    return 0;
}
