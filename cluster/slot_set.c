/* Bitmap operations on slot sets, and conversion to and from range lists. */
#include "cluster/slot_set.h"

#include "base/arg.h"

unsigned kw_slot_set_count(const struct kw_slot_set *set) {
    unsigned count = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(set->bits); i++) count += (unsigned)__builtin_popcountll(set->bits[i]);
    return count;
}

unsigned kw_slot_set_next(const struct kw_slot_set *set, unsigned slot) {
    while (slot < KW_SLOT_COUNT && !kw_slot_set_has(set, slot)) {
        slot = set->bits[slot / 64] >> (slot % 64) ? slot + 1 : (slot / 64 + 1) * 64;
    }
    return slot < KW_SLOT_COUNT ? slot : KW_SLOT_COUNT;
}

void kw_slot_set_print(struct kw_str *out, const struct kw_slot_set *set) {
    const char *comma = "";
    for (unsigned first = kw_slot_set_next(set, 0), last; first < KW_SLOT_COUNT;
         first = kw_slot_set_next(set, last + 1)) {
        last = first;
        while (last + 1 < KW_SLOT_COUNT && kw_slot_set_has(set, last + 1)) last++;
        kw_str_printf(out, last > first ? "%s%u-%u" : "%s%u", comma, first, last);
        comma = ",";
    }
}

const char *kw_slot_set_parse(struct kw_slot_set *set, const char *at, const char *end) {
    struct kw_arg ranges = kw_arg_cut(&(struct kw_arg){at, (size_t)(end - at)}, ' ');
    *set = (struct kw_slot_set){0};
    while (ranges.len > 0) {
        struct kw_arg range = kw_arg_cut(&ranges, ','), high = range, low = kw_arg_cut(&high, '-');
        uint64_t first, last;
        if (low.len == range.len) high = low;
        if (!kw_arg_uint(high, KW_SLOT_COUNT - 1, &last) || !kw_arg_uint(low, last, &first)) return NULL;
        for (; first <= last; first++) kw_slot_set_add(set, (unsigned)first);
    }
    return ranges.data;
}
