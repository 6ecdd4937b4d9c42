/* Hash slots and their tags are those of cluster/slot.c. */
#include "module/lib/key.h"

#include <string.h>

#include "base/database_selector.h"
#include "base/database_tags.h"

int kw_key_slot(struct kw_text key) {
    return (int)kw_slot_of_key(key.data, key.len);
}

bool kw_key_list_shares_slot(struct kw_text_list keys) {
    for (size_t i = 1; i < keys.count; i++)
        if (kw_key_slot(keys.items[i]) != kw_key_slot(keys.items[0])) return false;
    return true;
}

struct kw_text kw_key_internal_name(struct kw_arena *arena, int slot, const char *kind, struct kw_text id) {
    size_t fixed = sizeof("keyway:{@@@@}") - 1, kind_length = strlen(kind);
    char *name = kw_arena_alloc(arena, fixed + kind_length + id.len);
    memcpy(name, "keyway:{@@@@}", fixed); /* NOLINT(bugprone-not-null-terminated-result) */
    memcpy(name + strlen("keyway:{"), kw_slot_tag((unsigned)slot), KW_SLOT_TAG_LEN);
    memcpy(mempcpy(name + fixed, kind, kind_length), id.data, id.len);
    return (struct kw_text){name, fixed + kind_length + id.len};
}

bool kw_key_is_internal(struct kw_text key) {
    return kw_text_skip(&key, "keyway:") && (kw_text_skip(&key, "{") || kw_text_skip(&key, "fence:{"));
}

/* Returns the number of the database whose tag starts the key in these brackets, or 0. */
static int find_database(struct kw_text key, const char *opening, const char *closing) {
    static const char *const tags[] = {
#define X(database, tag, slot) tag,
        KW_DATABASE_TAGS(X)
#undef X
    };
    if (!kw_text_skip(&key, opening)) return 0;
    struct kw_text rest = key;
    if (!kw_text_skip(&rest, "db")) return 0; /* a fast path for other hash tags */
    for (size_t i = 0; i < KW_ARRAY_LEN(tags); i++) {
        if (kw_text_skip(&key, tags[i])) return kw_text_skip(&key, closing) ? (int)i + 1 : 0;
    }
    return 0;
}

int kw_key_database(struct kw_text key) {
    int database = find_database(key, "{", "}");
    return database ? database : find_database(key, "<", ">");
}

bool kw_key_is_in_slot_database(struct kw_text key) {
    return find_database(key, "{", "}") != 0;
}

bool kw_key_is_in_spread_database(struct kw_text key) {
    return find_database(key, "<", ">") != 0;
}

bool kw_key_is_shard(struct kw_text key) {
    return key.len == strlen("keyway:{@@@@}shard") && kw_text_skip(&key, "keyway:{") &&
           kw_text_equals(kw_text_from(key, strlen("@@@@")), KW_TEXT("}shard"));
}

bool kw_key_is_listing(struct kw_text command) {
    return kw_text_is(command, "keys") || kw_text_is(command, "scan") || kw_text_is(command, "dbsize") ||
           kw_text_is(command, "randomkey");
}

bool kw_key_is_selected_listing(struct kw_text command, int argc, struct kw_text last) {
    if (!kw_text_skip(&last, KW_DATABASE_SELECTOR) || !kw_key_is_listing(command)) return false;
    if (kw_text_is(command, "keys")) return argc == 3;
    return !kw_text_is(command, "scan") || argc % 2 == 1;
}
