/*
 * Fuzzes log segment validation. The first byte selects open or closed, the second sets the number of trailing zeros (a
 * preallocated segment is mostly zeros), and the rest is the segment. An accepted segment must be consistent and keep
 * the same entries when truncated at the reported offset.
 */
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "raft/disk_internal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { ZEROS_STEP = 64 };

/* Checks that the valid batches alone form an intact segment. */
static void check_valid_prefix(const uint8_t *bytes, const struct kw_disk_segment *all) {
    struct kw_disk_segment part;
    uint64_t term;
    uint8_t *exact = malloc(all->at);
    KW_ASSERT(exact);
    memcpy(exact, bytes, all->at); /* exact size exposes overreads */
    kw_disk_segment_check(&part, exact, all->at, false);
    KW_ASSERT(part.status == KW_SEGMENT_VALID && part.entries == all->entries && part.at == all->at);
    KW_ASSERT(part.first_term == all->first_term && part.last_term == all->last_term);
    KW_ASSERT(kw_disk_segment_digest(exact, all->at, all->entries, &term) ==
              kw_disk_segment_digest(bytes, all->at, all->entries, &term));
    KW_ASSERT(term == all->last_term && all->first_term > 0 && all->first_term <= term);
    free(exact);
}

/* Checks that truncating a torn tail at the reported offset, as libraft does, loses no entries. */
static void check_truncated(const uint8_t *bytes, const struct kw_disk_segment *all) {
    struct kw_disk_segment kept;
    kw_disk_segment_check(&kept, bytes, (size_t)all->keep, true);
    KW_ASSERT(kept.status != KW_SEGMENT_CORRUPT && kept.entries == all->entries && kept.keep == all->keep);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size < 2) return 0;
    bool open = data[0] & 1;
    size_t zeros = (size_t)data[1] * ZEROS_STEP, len = size - 2 + zeros;
    uint8_t *bytes = calloc(1, len ? len : 1);
    KW_ASSERT(bytes);
    memcpy(bytes, data + 2, size - 2);
    struct kw_disk_segment segment;
    kw_disk_segment_check(&segment, bytes, len, open);
    KW_ASSERT(segment.at <= len && segment.keep <= len);
    KW_ASSERT(open || segment.status == KW_SEGMENT_VALID || segment.status == KW_SEGMENT_CORRUPT);
    KW_ASSERT((segment.status == KW_SEGMENT_CORRUPT) == (segment.error != NULL));
    if (segment.status != KW_SEGMENT_CORRUPT) {
        KW_ASSERT(segment.status != KW_SEGMENT_VALID || segment.entries > 0);
        if (segment.entries > 0) check_valid_prefix(bytes, &segment);
        if (open) check_truncated(bytes, &segment);
    }
    free(bytes);
    return 0;
}
