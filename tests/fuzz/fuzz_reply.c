/*
 * Fuzzes the reply scanner. Fragmentation must not change reply boundaries or errors. The first reply is also scanned
 * alone: it must end at the same byte, and no prefix of it may be complete. The first byte seeds the fragment sizes.
 */
#include <stdint.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/reply_scanner.h"
#include "base/str.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { PREFIX_MAX = 128 }; /* longest reply whose prefixes are all tried */

/* Scans an exactly sized copy, so that the sanitizer catches overreads. */
static enum kw_reply_result scan_copy(struct kw_reply_scanner *scan, const char *bytes, size_t len, size_t *used) {
    char *exact = kw_malloc(len);
    memcpy(exact, bytes, len);
    enum kw_reply_result result = kw_reply_scanner_feed(scan, exact, len, used);
    kw_free(exact);
    if (result == KW_REPLY_MORE) KW_ASSERT(*used == len);
    if (result == KW_REPLY_DONE) KW_ASSERT(*used <= len && scan->state == 0 && scan->pending == 0);
    return result;
}

static void scan_stream(const char *bytes, size_t len, size_t piece_max, uint32_t seed, struct kw_str *out) {
    struct kw_reply_scanner scan = {0};
    size_t at = 0;
    while (at < len) {
        seed = seed * 1664525 + 1013904223;
        size_t piece = 1 + (seed >> 8) % piece_max;
        if (piece > len - at || piece_max == SIZE_MAX) piece = len - at;
        size_t used = 0;
        enum kw_reply_result result = scan_copy(&scan, bytes + at, piece, &used);
        if (result == KW_REPLY_ERROR) {
            kw_str_append_text(out, "error\n");
            return;
        }
        at += used;
        if (result == KW_REPLY_DONE) kw_str_printf(out, "%c ends at %zu\n", scan.first, at);
    }
    kw_str_printf(out, "idle %d\n", scan.state == 0 && scan.pending == 0);
}

static void check_prefixes(const char *bytes, size_t len) {
    struct kw_reply_scanner scan = {0};
    size_t end = 0;
    if (scan_copy(&scan, bytes, len, &end) != KW_REPLY_DONE || end > PREFIX_MAX) return;
    for (size_t cut = 0; cut <= end; cut++) {
        struct kw_reply_scanner alone = {0};
        size_t used = 0;
        enum kw_reply_result result = scan_copy(&alone, bytes, cut, &used);
        KW_ASSERT(result == (cut < end ? KW_REPLY_MORE : KW_REPLY_DONE));
        KW_ASSERT(used == cut);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size < 1) return 0;
    const char *bytes = (const char *)data + 1;
    size_t len = size - 1;
    struct kw_str unsplit = {0}, fragmented = {0}, single = {0};
    scan_stream(bytes, len, SIZE_MAX, 0, &unsplit);
    scan_stream(bytes, len, 1 + data[0] % 32, data[0], &fragmented);
    scan_stream(bytes, len, 1, 0, &single);
    KW_ASSERT(unsplit.len == fragmented.len && memcmp(unsplit.data, fragmented.data, unsplit.len) == 0);
    KW_ASSERT(unsplit.len == single.len && memcmp(unsplit.data, single.data, unsplit.len) == 0);
    check_prefixes(bytes, len);
    kw_str_deinit(&unsplit);
    kw_str_deinit(&fragmented);
    kw_str_deinit(&single);
    return 0;
}
