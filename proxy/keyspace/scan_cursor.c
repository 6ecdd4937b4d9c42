/*
 * Bit layout of a SCAN cursor, from the lowest bit: form, shard index, process hash, layout hash, node cursor. The form
 * determines the widths of the shard index and the hashes.
 */
#include "proxy/keyspace/scan_cursor.h"

enum { FORM_BITS = 3, EXACT_BITS = 53, ALTERNATE_BITS = 0x55555555 };

/* In order of preference. The last form is the fallback. */
static const struct {
    unsigned shard_bits, hash_bits; /* hash_bits is the width of each hash */
} forms[] = {{4, 12}, {4, 9}, {4, 6}, {4, 2}, {10, 9}, {10, 6}, {10, 4}, {10, 0}};
_Static_assert(KW_ARRAY_LEN(forms) == 1 << FORM_BITS, "every form has a number");
_Static_assert(KW_SCAN_SHARDS_MAX == 1 << 10, "as wide as in the last forms");
_Static_assert(KW_SCAN_NODE_BITS == 64 - FORM_BITS - 10, "what the last form leaves");

static bool fits_form(unsigned form, const struct kw_scan_cursor *cursor) {
    unsigned below = FORM_BITS + forms[form].shard_bits + 2 * forms[form].hash_bits;
    return cursor->shard >> forms[form].shard_bits == 0 && cursor->node >> (EXACT_BITS - below) == 0;
}

uint64_t kw_scan_cursor_encode(const struct kw_scan_cursor *cursor) {
    /* Form 0 could encode the start of shard 0 as 0. */
    unsigned form = cursor->node == 0;
    while (form + 1 < KW_ARRAY_LEN(forms) && !fits_form(form, cursor)) form++;
    unsigned bits = forms[form].hash_bits;
    uint32_t mask = (1U << bits) - 1;
    uint64_t number = cursor->node << bits | (cursor->layout & mask);
    number = number << bits | (cursor->node ? cursor->run & mask : 0);
    return (number << forms[form].shard_bits | cursor->shard) << FORM_BITS | form;
}

static bool matches_layout(const struct kw_scan_cursor *cursor, uint32_t name) {
    return ((cursor->layout ^ name) & cursor->hash_mask) == 0;
}

/* With no hash bits, assume the second round. Otherwise the scan would never finish. */
void kw_scan_cursor_restore_layout(struct kw_scan_cursor *cursor, const struct kw_scan_slots *slots) {
    if (slots->migrating && matches_layout(cursor, ~slots->layout)) {
        cursor->layout = ~slots->layout;
    } else if (matches_layout(cursor, slots->layout)) {
        cursor->layout = slots->layout;
    } else {
        cursor->layout = slots->layout ^ ALTERNATE_BITS; /* the round must not count if the layout changes back */
    }
}

bool kw_scan_cursor_finish_round(struct kw_scan_cursor *cursor, const struct kw_scan_slots *slots) {
    bool same = matches_layout(cursor, slots->layout);
    if (slots->migrating ? matches_layout(cursor, ~slots->layout) : same) return true;
    *cursor = (struct kw_scan_cursor){.layout = slots->migrating && same ? ~slots->layout : slots->layout,
                                      .hash_mask = UINT32_MAX};
    return false;
}

struct kw_scan_cursor kw_scan_cursor_decode(uint64_t number) {
    unsigned form = (unsigned)number & ((1U << FORM_BITS) - 1), bits = forms[form].hash_bits;
    struct kw_scan_cursor cursor = {.hash_mask = (1U << bits) - 1};
    number >>= FORM_BITS;
    cursor.shard = (unsigned)number & ((1U << forms[form].shard_bits) - 1);
    number >>= forms[form].shard_bits;
    cursor.run = (uint32_t)number & cursor.hash_mask;
    number >>= bits;
    cursor.layout = (uint32_t)number & cursor.hash_mask;
    cursor.node = number >> bits;
    return cursor;
}
