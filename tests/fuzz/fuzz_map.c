/*
 * Fuzzes cluster maps and diffs. The input is a 16-bit little-endian length, a map of that length, and a second map or
 * a diff. Each is tried as is and with a corrected checksum. A decoded map must encode to the same bytes and print as
 * valid CLUSTER NODES output. Applying the diff of two maps to one must yield the other.
 */
#include <stdint.h>
#include <string.h>

#include "base/base.h"
#include "base/str.h"
#include "meta/state/map.h"
#include "meta/state/map_internal.h"
#include "raft/pages/bytes.h"

enum { DIFF_FROM_VERSION = 12, DIFF_FROM_SUM = 36, DIFF_HEAD = 52 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_text(const struct kw_map *map) {
    struct kw_str text = {0};
    struct kw_topology_view *view = NULL;
    kw_map_nodes_text(&text, map, 0);
    int rc = kw_topology_view_parse(&view, text.data ? text.data : "", text.len, "10.0.0.1");
    KW_ASSERT((rc == 0) == (map->node_count > 0));
    kw_topology_view_free(view);
    kw_str_deinit(&text);
}

/* Decodes the bytes with a corrected checksum. Returns NULL if they are not a valid map. */
static struct kw_map *read_map(const uint8_t *data, size_t size) {
    struct kw_map *map = NULL;
    struct kw_str bytes = {0}, again = {0};
    if (kw_map_codec_decode(&map, data, size) == 0) kw_map_unref(map);
    map = NULL;
    kw_str_append(&bytes, data, size < KW_MAP_CHECKSUM_SIZE ? 0 : size - KW_MAP_CHECKSUM_SIZE);
    kw_map_codec_seal(&bytes, 0);
    if (kw_map_codec_decode(&map, bytes.data, bytes.len) == 0) {
        kw_map_codec_encode(&again, map);
        KW_ASSERT(again.len == bytes.len && memcmp(again.data, bytes.data, bytes.len) == 0);
        check_text(map);
    }
    kw_str_deinit(&bytes);
    kw_str_deinit(&again);
    return map;
}

static void check_diff(const struct kw_map *from, const struct kw_map *to) {
    struct kw_str diff = {0};
    struct kw_map *patched = NULL;
    if (kw_map_codec_diff(&diff, from, to)) {
        KW_ASSERT(kw_map_codec_patch(&patched, from, diff.data, diff.len) == 0);
        KW_ASSERT(kw_map_equal(patched, to) && patched->version == to->version);
        KW_ASSERT(patched->highest_epoch == to->highest_epoch);
        kw_map_unref(patched);
    }
    kw_str_deinit(&diff);
}

/* Applies the bytes as a diff against `from`. */
static void try_patch(const struct kw_map *from, const uint8_t *data, size_t size) {
    struct kw_map *patched = NULL;
    struct kw_str bytes = {0}, encoded = {0};
    if (kw_map_codec_patch(&patched, from, data, size) == 0) kw_map_unref(patched);
    kw_map_codec_encode(&encoded, from);
    kw_str_append(&bytes, data, size < KW_MAP_CHECKSUM_SIZE ? 0 : size - KW_MAP_CHECKSUM_SIZE);
    if (bytes.len >= DIFF_HEAD) {
        kw_put64(bytes.data + DIFF_FROM_VERSION, from->version);
        kw_put64(bytes.data + DIFF_FROM_SUM, kw_get64(encoded.data + encoded.len - KW_MAP_CHECKSUM_SIZE));
    }
    kw_map_codec_seal(&bytes, 0);
    if (kw_map_codec_patch(&patched, from, bytes.data, bytes.len) == 0) {
        KW_ASSERT(kw_map_valid(patched));
        kw_map_unref(patched);
    }
    kw_str_deinit(&bytes);
    kw_str_deinit(&encoded);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size < 2) return 0;
    size_t first = kw_get16(data);
    data += 2;
    size -= 2;
    if (first > size) first = size;
    struct kw_map *from = read_map(data, first), *to = read_map(data + first, size - first);
    if (from && to) {
        check_diff(from, to);
        check_diff(to, from);
    }
    if (from) try_patch(from, data + first, size - first);
    kw_map_unref(from);
    kw_map_unref(to);
    return 0;
}
