/* Hash slots and their tags are those of cluster/slot.c. */
#include "module/lib/slots.h"

#include <string.h>

int kw_text_slot(kw_text key) {
    return (int)kw_slot_of_key(key.bytes, key.length);
}

kw_text kw_slot_key(kw_arena *arena, int slot, const char *kind, kw_text id) {
    size_t fixed = sizeof "keyway:{@@@@}" - 1, kind_length = strlen(kind);
    char *name = kw_arena_alloc(arena, fixed + kind_length + id.length);
    memcpy(name, "keyway:{@@@@}", fixed); /* NOLINT(bugprone-not-null-terminated-result) */
    memcpy(name + strlen("keyway:{"), kw_slot_tag((unsigned)slot), KW_SLOT_TAG_LEN);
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
