/*
 * Encodes and decodes slot maps and their diffs. A map is
 *
 *   "KWMP", u8 format, u8 flags (none so far), u16 nodes, u64 version, u64 highest epoch
 *   nodes: 40-byte ID, u8 flags (1: primary, 2: failed, 4: joining, 8: in sync, 16: has left, 32: lags,
 *          64: has a term, 128: replaced),
 *          u16 port, u16 primary index + 1 (0: unknown), u64 epoch, u8 host length, host,
 *          u64 history if it is in sync, u64 time if it has left, u64 owed offset if it lags, u64 term if it has one
 *   slots, run-length encoded: u16 slots, u16 owner + 1 (0: none)
 *   u64 checksum
 *
 * The encoding is canonical: adjacent runs have different owners. Lengths are validated before any allocation.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "meta/state/map_internal.h"
#include "raft/pages/hash.h"

enum { FORMAT = 1, SEED = 0x6d6170 /* "map" */ };
enum { FLAG_PRIMARY = 1, FLAG_FAILED = 2, FLAG_JOINING = 4, FLAG_IN_SYNC = 8, FLAG_LEFT = 16, FLAG_OWES = 32 };
enum { FLAG_TERM = 64, FLAG_REPLACED = 128 };

static const char magic[4] = {'K', 'W', 'M', 'P'};

void kw_map_codec_seal(struct kw_str *out, size_t start) {
    kw_str_append_number(out, KW_MAP_CHECKSUM_SIZE, kw_pages_hash(out->data + start, out->len - start, SEED));
}

/*
 * Verifies the checksum, magic and format, and positions `reader` after them. Returns 0, KW_EPROTOCOL or KW_EUNKNOWN.
 */
static int open_sealed(struct kw_reader *reader, const void *bytes, size_t len, const char expected[4],
                       unsigned format) {
    if (len < KW_MAP_CHECKSUM_SIZE) return KW_EPROTOCOL;
    *reader = kw_reader_of(bytes, len - KW_MAP_CHECKSUM_SIZE);
    if (kw_get64(reader->end) != kw_pages_hash(bytes, len - KW_MAP_CHECKSUM_SIZE, SEED)) return KW_EPROTOCOL;
    const unsigned char *start = kw_reader_take(reader, 4);
    uint64_t found = kw_reader_number(reader, 1);
    if (!start || memcmp(start, expected, 4) != 0 || found == 0) return KW_EPROTOCOL;
    return found > format ? KW_EUNKNOWN : 0;
}

static void encode_node(struct kw_str *out, const struct kw_map_node *node) {
    size_t host_len = strlen(node->host);
    unsigned flags = (node->primary ? FLAG_PRIMARY : 0U) | (node->failed ? FLAG_FAILED : 0U);
    if (node->sync == KW_SYNC_JOINING) flags |= FLAG_JOINING;
    if (node->sync == KW_SYNC_IN) flags |= FLAG_IN_SYNC;
    if (node->left_ms) flags |= FLAG_LEFT;
    if (node->owed_offset) flags |= FLAG_OWES;
    if (node->term) flags |= FLAG_TERM;
    if (node->replaced) flags |= FLAG_REPLACED;
    kw_str_append(out, node->id, KW_TOPO_ID_LEN);
    kw_str_append_number(out, 1, flags);
    kw_str_append_number(out, 2, node->port);
    kw_str_append_number(out, 2, (uint64_t)node->primary_index + 1);
    kw_str_append_number(out, 8, node->config_epoch);
    kw_str_append_number(out, 1, host_len);
    kw_str_append(out, node->host, host_len);
    if (flags & FLAG_IN_SYNC) kw_str_append_number(out, 8, node->history);
    if (flags & FLAG_LEFT) kw_str_append_number(out, 8, node->left_ms);
    if (flags & FLAG_OWES) kw_str_append_number(out, 8, (uint64_t)node->owed_offset);
    if (flags & FLAG_TERM) kw_str_append_number(out, 8, (uint64_t)node->term);
}

/* Returns false if the encoding is malformed. kw_map_valid checks the contents. */
static bool decode_node(struct kw_map_node *node, struct kw_reader *reader) {
    memset(node, 0, sizeof(*node));
    const unsigned char *id = kw_reader_take(reader, KW_TOPO_ID_LEN);
    unsigned flags = (unsigned)kw_reader_number(reader, 1);
    node->port = (unsigned)kw_reader_number(reader, 2);
    node->primary_index = (int)kw_reader_number(reader, 2) - 1;
    node->config_epoch = kw_reader_number(reader, 8);
    size_t host_len = (size_t)kw_reader_number(reader, 1);
    const unsigned char *host = kw_reader_take(reader, host_len);
    if (flags & FLAG_IN_SYNC) node->history = kw_reader_number(reader, 8);
    if (flags & FLAG_LEFT) node->left_ms = kw_reader_number(reader, 8);
    if (flags & FLAG_OWES) node->owed_offset = (long long)kw_reader_number(reader, 8);
    if (flags & FLAG_TERM) node->term = (long long)kw_reader_number(reader, 8);
    if (flags & (flags & FLAG_PRIMARY ? FLAG_REPLACED : FLAG_TERM) || (flags & FLAG_TERM && node->term <= 0))
        return false;
    if (flags & FLAG_OWES && (node->owed_offset <= 0 || !(flags & FLAG_IN_SYNC))) return false;
    if (!id || !host || reader->bad) return false;
    if ((flags & FLAG_JOINING && flags & FLAG_IN_SYNC) || (flags & FLAG_LEFT && !node->left_ms)) return false;
    node->sync = flags & FLAG_IN_SYNC ? KW_SYNC_IN : flags & FLAG_JOINING ? KW_SYNC_JOINING : KW_SYNC_OUT;
    memcpy(node->id, id, KW_TOPO_ID_LEN);
    memcpy(node->host, host, host_len);
    node->primary = flags & FLAG_PRIMARY;
    node->failed = flags & FLAG_FAILED;
    node->replaced = flags & FLAG_REPLACED;
    return strlen(node->id) == KW_TOPO_ID_LEN && strlen(node->host) == host_len;
}

void kw_map_codec_encode(struct kw_str *out, const struct kw_map *map) {
    size_t start = out->len;
    KW_ASSERT(map->node_count <= KW_TOPO_NODES_MAX);
    kw_str_append(out, magic, sizeof(magic));
    kw_str_append_number(out, 1, FORMAT);
    kw_str_append_number(out, 1, 0); /* flags */
    kw_str_append_number(out, 2, map->node_count);
    kw_str_append_number(out, 8, map->version);
    kw_str_append_number(out, 8, map->highest_epoch);
    for (unsigned i = 0; i < map->node_count; i++) encode_node(out, &map->nodes[i]);
    for (unsigned slot = 0, first = 0; slot < KW_SLOT_COUNT; first = slot) {
        while (slot < KW_SLOT_COUNT && map->owner[slot] == map->owner[first]) slot++;
        kw_str_append_number(out, 2, slot - first);
        kw_str_append_number(out, 2, (uint64_t)map->owner[first] + 1);
    }
    kw_map_codec_seal(out, start);
}

static bool decode_nodes(struct kw_map *map, struct kw_reader *reader) {
    for (unsigned i = 0; i < map->node_count; i++) {
        if (!decode_node(&map->nodes[i], reader)) return false;
    }
    return true;
}

static bool decode_slots(struct kw_map *map, struct kw_reader *reader) {
    int prev_owner = -2;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT;) {
        unsigned count = (unsigned)kw_reader_number(reader, 2);
        int owner = (int)kw_reader_number(reader, 2) - 1;
        if (count == 0 || count > KW_SLOT_COUNT - slot || owner == prev_owner || owner > INT16_MAX) return false;
        for (unsigned end = slot + count; slot < end; slot++) map->owner[slot] = (int16_t)owner;
        prev_owner = owner;
    }
    return kw_reader_left(reader) == 0 && !reader->bad;
}

int kw_map_codec_decode(struct kw_map **out, const void *bytes, size_t len) {
    struct kw_reader reader;
    int rc = open_sealed(&reader, bytes, len, magic, FORMAT);
    if (rc != 0) return rc;
    unsigned flags = (unsigned)kw_reader_number(&reader, 1), nodes = (unsigned)kw_reader_number(&reader, 2);
    if (flags != 0 || nodes > kw_reader_left(&reader) / KW_MAP_NODE_BYTES) return KW_EPROTOCOL;
    struct kw_map *map = kw_map_new_try(nodes);
    if (!map) return KW_ENOMEM;
    map->version = kw_reader_number(&reader, 8);
    map->highest_epoch = kw_reader_number(&reader, 8);
    if (!decode_nodes(map, &reader) || !decode_slots(map, &reader) || !kw_map_valid(map)) {
        kw_map_unref(map);
        return KW_EPROTOCOL;
    }
    *out = map;
    return 0;
}

/*
 * ---- diffs
 * Encodes and applies the diff between two maps, for proxies that have the older one:
 *
 *   "KWMD", u8 format, u8 flags (none so far), u16 removed nodes, u16 new or changed nodes, u16 slot runs
 *   u64 old version, u64 new version, u64 highest epoch, u64 old map's checksum, u64 new map's checksum
 *   u16 old index of each removed node; the new and changed nodes, as in a map
 *   runs: u16 first slot, u16 slots, u16 owner + 1 in the new map
 *   u64 checksum
 *
 * Nodes are matched by ID, so a shifted index is not a change. The map checksums verify both the base and the result.
 */

enum { DIFF_FORMAT = 1 };

static const char diff_magic[4] = {'K', 'W', 'M', 'D'};

enum { COUNTS_AT = 6 }; /* offset in the diff */

/* Returns the checksum of the map's encoding, which identifies the map. */
static uint64_t map_checksum(const struct kw_map *map) {
    struct kw_str bytes = {0};
    kw_map_codec_encode(&bytes, map);
    uint64_t sum = kw_get64(bytes.data + bytes.len - KW_MAP_CHECKSUM_SIZE);
    kw_str_deinit(&bytes);
    return sum;
}

/* Maps each node index in `from` to its index in `to`, or -1 if removed. The caller frees the array. */
static int *map_indexes(const struct kw_map *from, const struct kw_map *to) {
    int *new_index = kw_malloc(from->node_count * sizeof(*new_index));
    for (unsigned i = 0; i < from->node_count; i++) new_index[i] = kw_map_find(to, from->nodes[i].id);
    return new_index;
}

static int remap(const int *new_index, int index) {
    return index < 0 ? -1 : new_index[index];
}

/* ---- encoding a diff */

static unsigned write_removed(struct kw_str *out, const struct kw_map *from, const int *new_index) {
    unsigned removed_count = 0;
    for (unsigned i = 0; i < from->node_count; i++) {
        if (new_index[i] >= 0) continue;
        kw_str_append_number(out, 2, i);
        removed_count++;
    }
    return removed_count;
}

static unsigned write_changed(struct kw_str *out, const struct kw_map *from, const struct kw_map *to,
                              const int *new_index) {
    unsigned changed = 0;
    for (unsigned j = 0; j < to->node_count; j++) {
        int i = kw_map_find(from, to->nodes[j].id);
        if (i >= 0) {
            struct kw_map_node was = from->nodes[i];
            was.primary_index = remap(new_index, was.primary_index);
            if (kw_map_node_equal(&was, &to->nodes[j])) continue;
        }
        encode_node(out, &to->nodes[j]);
        changed++;
    }
    return changed;
}

static unsigned write_runs(struct kw_str *out, const struct kw_map *from, const struct kw_map *to,
                           const int *new_index) {
    unsigned runs = 0;
    for (unsigned slot = 0, first; slot < KW_SLOT_COUNT;) {
        int owner = to->owner[slot];
        for (first = slot; slot < KW_SLOT_COUNT; slot++) {
            if (to->owner[slot] != owner || remap(new_index, from->owner[slot]) == owner) break;
        }
        if (slot == first) {
            slot++;
            continue;
        }
        kw_str_append_number(out, 2, first);
        kw_str_append_number(out, 2, slot - first);
        kw_str_append_number(out, 2, (uint64_t)owner + 1);
        runs++;
    }
    return runs;
}

bool kw_map_codec_diff(struct kw_str *out, const struct kw_map *from, const struct kw_map *to) {
    struct kw_str full = {0};
    size_t start = out->len;
    int *new_index = map_indexes(from, to);

    kw_map_codec_encode(&full, to);
    kw_str_append(out, diff_magic, sizeof(diff_magic));
    kw_str_append_number(out, 1, DIFF_FORMAT);
    kw_str_append_number(out, 1, 0); /* flags */
    kw_str_append_number(out, 6, 0); /* counts, filled in later */
    kw_str_append_number(out, 8, from->version);
    kw_str_append_number(out, 8, to->version);
    kw_str_append_number(out, 8, to->highest_epoch);
    kw_str_append_number(out, 8, map_checksum(from));
    kw_str_append_number(out, 8, kw_get64(full.data + full.len - KW_MAP_CHECKSUM_SIZE));
    unsigned removed_count = write_removed(out, from, new_index);
    unsigned changed = write_changed(out, from, to, new_index);
    unsigned runs = write_runs(out, from, to, new_index);
    kw_put16(out->data + start + COUNTS_AT, (uint16_t)removed_count);
    kw_put16(out->data + start + COUNTS_AT + 2, (uint16_t)changed);
    kw_put16(out->data + start + COUNTS_AT + 4, (uint16_t)runs);
    kw_map_codec_seal(out, start);

    bool shorter = out->len - start < full.len;
    if (!shorter) {
        out->len = start;
        out->data[start] = '\0';
    }
    kw_str_deinit(&full);
    kw_free(new_index);
    return shorter;
}

/* ---- applying a diff */

static int by_id(const void *a, const void *b) {
    return strcmp(((const struct kw_map_node *)a)->id, ((const struct kw_map_node *)b)->id);
}

/*
 * Fills `map` with the nodes of `changed`, and the other nodes of `from` with their slots. `removed` has the ascending
 * indexes of those to leave out, and is consumed if it is valid.
 */
static void merge_nodes(struct kw_map *map, const struct kw_map *from, const struct kw_map *changed,
                        struct kw_reader *removed) {
    memcpy(map->nodes, changed->nodes, changed->node_count * sizeof(*map->nodes));
    map->node_count = changed->node_count;
    for (unsigned i = 0; i < from->node_count; i++) {
        if (kw_map_find(changed, from->nodes[i].id) >= 0) continue;
        if (kw_reader_left(removed) > 0 && kw_get16(removed->at) == i) {
            kw_reader_take(removed, 2);
        } else {
            map->nodes[map->node_count++] = from->nodes[i];
        }
    }
    qsort(map->nodes, map->node_count, sizeof(*map->nodes), by_id);

    int *new_index = map_indexes(from, map);
    for (unsigned i = 0; i < from->node_count; i++) {
        if (new_index[i] >= 0 && kw_map_find(changed, from->nodes[i].id) < 0)
            map->nodes[new_index[i]].primary_index = remap(new_index, from->nodes[i].primary_index);
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        map->owner[slot] = (int16_t)remap(new_index, from->owner[slot]);
    kw_free(new_index);
}

static bool read_runs(struct kw_map *map, unsigned count, struct kw_reader *reader) {
    for (unsigned i = 0; i < count; i++) {
        unsigned first = (unsigned)kw_reader_number(reader, 2), slots = (unsigned)kw_reader_number(reader, 2);
        int owner = (int)kw_reader_number(reader, 2) - 1;
        if (first >= KW_SLOT_COUNT || slots > KW_SLOT_COUNT - first || owner > INT16_MAX) return false;
        for (unsigned slot = first; slot < first + slots; slot++) map->owner[slot] = (int16_t)owner;
    }
    return !reader->bad && kw_reader_left(reader) == 0;
}

/* Decodes the removed nodes, and the new or changed ones into `changed`. Returns false if malformed. */
static bool patch_nodes(struct kw_map *map, const struct kw_map *from, size_t removed_count, struct kw_map *changed,
                        struct kw_reader *reader) {
    const unsigned char *indexes = kw_reader_take(reader, 2 * removed_count);
    if (!indexes || !decode_nodes(changed, reader)) return false;
    struct kw_reader removed = kw_reader_of(indexes, 2 * removed_count);
    merge_nodes(map, from, changed, &removed);
    return kw_reader_left(&removed) == 0;
}

int kw_map_codec_patch(struct kw_map **out, const struct kw_map *from, const void *bytes, size_t len) {
    struct kw_reader reader;
    int rc = open_sealed(&reader, bytes, len, diff_magic, DIFF_FORMAT);
    if (rc != 0) return rc;
    unsigned flags = (unsigned)kw_reader_number(&reader, 1), removed_count = (unsigned)kw_reader_number(&reader, 2);
    unsigned changed_count = (unsigned)kw_reader_number(&reader, 2), runs = (unsigned)kw_reader_number(&reader, 2);
    uint64_t from_version = kw_reader_number(&reader, 8), version = kw_reader_number(&reader, 8);
    uint64_t highest_epoch = kw_reader_number(&reader, 8);
    uint64_t from_sum = kw_reader_number(&reader, 8), sum = kw_reader_number(&reader, 8);
    if (reader.bad || flags != 0) return KW_EPROTOCOL;
    if (from_version != from->version || from_sum != map_checksum(from)) return KW_EINVALID;
    if (changed_count > kw_reader_left(&reader) / KW_MAP_NODE_BYTES) return KW_EPROTOCOL;

    struct kw_map *changed = kw_map_new_try(changed_count), *map = kw_map_new_try(from->node_count + changed_count);
    rc = KW_ENOMEM;
    if (changed && map) {
        map->version = version;
        map->highest_epoch = highest_epoch;
        bool decoded = patch_nodes(map, from, removed_count, changed, &reader) && read_runs(map, runs, &reader);
        rc = decoded && kw_map_valid(map) && map_checksum(map) == sum ? 0 : KW_EPROTOCOL;
    }
    if (rc == 0) *out = kw_map_ref(map);
    kw_map_unref(map);
    kw_map_unref(changed);
    return rc;
}
