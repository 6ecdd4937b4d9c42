/* The hash slot function is that of the Redis Cluster specification. */
#include "module/lib/slots.h"

#include <string.h>

int kw_text_slot(kw_text key) {
    const char *open = memchr(key.bytes, '{', key.length);
    const char *close = open ? memchr(open, '}', key.length - (size_t)(open - key.bytes)) : NULL;
    if (close && close > open + 1) key = (kw_text){open + 1, (size_t)(close - open - 1)};

    /* CRC-16/XMODEM, a byte at a time. The shifts are the terms of its polynomial, x^16 + x^12 + x^5 + 1. */
    unsigned crc = 0;
    for (size_t i = 0; i < key.length; i++) {
        unsigned top = (crc >> 8) ^ (uint8_t)key.bytes[i];
        top ^= top >> 4;
        crc = ((crc << 8) ^ (top << 12) ^ (top << 5) ^ top) & 0xffff;
    }
    return (int)(crc % KW_SLOTS);
}

/* The tags are those of kw_slot_tag() in cluster/slot.c. */
kw_text kw_slot_key(kw_arena *arena, int slot, const char *kind, kw_text id) {
    enum { TAG_LENGTH = 4 };
    static char tags[KW_SLOTS][TAG_LENGTH];
    for (unsigned number = tags[slot][0] ? KW_SLOTS : 0; number < KW_SLOTS; number++) {
        char tag[TAG_LENGTH];
        for (unsigned i = 0; i < TAG_LENGTH; i++) tag[i] = (char)('@' | (number >> (12 - 4 * i) & 0xf));
        memcpy(tags[kw_text_slot((kw_text){tag, TAG_LENGTH})], tag, TAG_LENGTH);
    }
    size_t fixed = sizeof "keyway:{@@@@}" - 1, kind_length = strlen(kind);
    char *name = kw_arena_alloc(arena, fixed + kind_length + id.length);
    memcpy(name, "keyway:{@@@@}", fixed); /* NOLINT(bugprone-not-null-terminated-result) */
    memcpy(name + strlen("keyway:{"), tags[slot], TAG_LENGTH);
    memcpy(mempcpy(name + fixed, kind, kind_length), id.bytes, id.length);
    return (kw_text){name, fixed + kind_length + id.length};
}

bool kw_key_is_internal(kw_text key) {
    return kw_text_skip(&key, "keyway:") && (kw_text_skip(&key, "{") || kw_text_skip(&key, "fence:{"));
}

bool kw_key_is_shard(kw_text key) {
    return key.length == strlen("keyway:{@@@@}shard") && kw_text_skip(&key, "keyway:{") &&
           kw_text_equals(kw_text_from(key, strlen("@@@@")), KW_TEXT("}shard"));
}

void kw_slots_add(kw_slot_set *set, long long first, long long last) {
    for (long long slot = first < 0 ? 0 : first; slot <= last && slot < KW_SLOTS; slot++)
        set->bits[slot / 8] |= (uint8_t)(1 << slot % 8);
}

bool kw_slots_are_empty(const kw_slot_set *set) {
    return memcmp(set, &(kw_slot_set){0}, sizeof *set) == 0;
}
