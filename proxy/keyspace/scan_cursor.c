/*
 * See scan_cursor.h. From the lowest bit on a cursor has: its form, the number of the shard, the names of the process
 * and of the sharing, the node's cursor. The form says how wide the second, third and fourth are.
 */
#include "proxy/keyspace/scan_cursor.h"

#include "base/base.h"

enum { FORM_BITS = 3, EXACT_BITS = 53 };

/* In order of preference. The last form takes whatever the others cannot. */
static const struct {
    unsigned shard_bits, name_bits; /* each of the two names has so many */
} forms[] = {{4, 12}, {4, 9}, {4, 6}, {4, 2}, {10, 9}, {10, 6}, {10, 4}, {10, 0}};
_Static_assert(KW_ARRAY_LEN(forms) == 1 << FORM_BITS, "every form has a number");
_Static_assert(KW_SCAN_SHARDS_MAX == 1 << 10, "as wide as in the last forms");
_Static_assert(KW_SCAN_NODE_BITS == 64 - FORM_BITS - 10, "what the last form leaves");

static bool has_room(unsigned form, const struct kw_scan_cursor *cursor) {
    unsigned below = FORM_BITS + forms[form].shard_bits + 2 * forms[form].name_bits;
    return cursor->shard >> forms[form].shard_bits == 0 && cursor->node >> (EXACT_BITS - below) == 0;
}

uint64_t kw_scan_cursor_write(const struct kw_scan_cursor *cursor) {
    /* Form 0 could make the beginning of shard 0 the number 0. */
    unsigned form = cursor->node == 0;
    while (form + 1 < KW_ARRAY_LEN(forms) && !has_room(form, cursor)) form++;
    unsigned bits = forms[form].name_bits;
    uint32_t mask = (1U << bits) - 1;
    uint64_t number = cursor->node << bits | (cursor->sharing & mask);
    number = number << bits | (cursor->node ? cursor->run & mask : 0);
    return (number << forms[form].shard_bits | cursor->shard) << FORM_BITS | form;
}

static bool has_name(const struct kw_scan_cursor *cursor, uint32_t name) {
    return ((cursor->sharing ^ name) & cursor->known) == 0;
}

/* Without any bits the second round is assumed: otherwise there would always be another one. */
void kw_scan_cursor_complete(struct kw_scan_cursor *cursor, const struct kw_scan_slots *slots) {
    if (slots->moving && has_name(cursor, ~slots->name)) {
        cursor->sharing = ~slots->name;
    } else if (has_name(cursor, slots->name)) {
        cursor->sharing = slots->name;
    }
}

bool kw_scan_cursor_ends(struct kw_scan_cursor *cursor, const struct kw_scan_slots *slots) {
    bool same = has_name(cursor, slots->name);
    if (slots->moving ? has_name(cursor, ~slots->name) : same) return true;
    *cursor =
        (struct kw_scan_cursor){.sharing = slots->moving && same ? ~slots->name : slots->name, .known = UINT32_MAX};
    return false;
}

struct kw_scan_cursor kw_scan_cursor_read(uint64_t number) {
    unsigned form = (unsigned)number & ((1U << FORM_BITS) - 1), bits = forms[form].name_bits;
    struct kw_scan_cursor cursor = {.known = (1U << bits) - 1};
    number >>= FORM_BITS;
    cursor.shard = (unsigned)number & ((1U << forms[form].shard_bits) - 1);
    number >>= forms[form].shard_bits;
    cursor.run = (uint32_t)number & cursor.known;
    number >>= bits;
    cursor.sharing = (uint32_t)number & cursor.known;
    cursor.node = number >> bits;
    return cursor;
}
