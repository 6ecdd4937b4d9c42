/* Bitmap operations on slot sets, and conversion to and from range lists. */
#include "cluster/migration/slot_set.h"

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

void kw_slot_set_subtract(struct kw_slot_set *set, const struct kw_slot_set *other) {
    for (size_t i = 0; i < KW_ARRAY_LEN(set->bits); i++) set->bits[i] &= ~other->bits[i];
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

static const char *parse_slot(const char *at, const char *end, size_t *number) {
    *number = kw_digits(at, end);
    while (at < end && *at >= '0' && *at <= '9') at++;
    return *number < KW_SLOT_COUNT ? at : NULL;
}

const char *kw_slot_set_parse(struct kw_slot_set *set, const char *at, const char *end) {
    *set = (struct kw_slot_set){0};
    while (at < end && *at != ' ') {
        size_t first, last;
        at = parse_slot(at, end, &first);
        if (!at) return NULL;
        last = first;
        if (at < end && *at == '-') at = parse_slot(at + 1, end, &last);
        if (!at || last < first) return NULL;
        for (; first <= last; first++) kw_slot_set_add(set, (unsigned)first);
        if (at < end && *at == ',') {
            at++;
        } else if (at < end && *at != ' ') {
            return NULL;
        }
    }
    return at;
}
