/*
 * See namespace.h. The tags are fixed for ever: with another one, the keys that are stored would be gone. No
 * application names its own tags so by chance. The letter was chosen for the slot: databases 1 to k lie evenly on 3 to
 * 12 equal shards, for every k, and none near the border of a shard.
 */
#include "cluster/keyspace/namespace.h"

#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/keyspace/family.h"

/*        database, word, slot of the word in braces */
#define DATABASES(X)                                                                                                   \
    X(1, "db1h", 15650)                                                                                                \
    X(2, "db2s", 2859)                                                                                                 \
    X(3, "db3q", 6232)                                                                                                 \
    X(4, "db4s", 8589)                                                                                                 \
    X(5, "db5u", 12922)                                                                                                \
    X(6, "db6n", 1139)                                                                                                 \
    X(7, "db7o", 10083)                                                                                                \
    X(8, "db8t", 5127)                                                                                                 \
    X(9, "db9y", 13979)                                                                                                \
    X(10, "db10s", 7572)                                                                                               \
    X(11, "db11n", 11577)                                                                                              \
    X(12, "db12i", 2189)                                                                                               \
    X(13, "db13a", 15028)                                                                                              \
    X(14, "db14e", 9127)                                                                                               \
    X(15, "db15e", 4246)

static const struct kw_space spaces[KW_DATABASES_MAX] = {
#define X(database_, word, slot_)                                                                                      \
    [database_] = {.database = (database_), .slot = (slot_), .tag = "{" word "}", .tag_len = sizeof(word) + 1},
    DATABASES(X)
#undef X
};

/* The same databases where they are spread. Without braces in front, names have the slots that their own tags say. */
static const struct kw_space spread_spaces[KW_DATABASES_MAX] = {
#define X(database_, word, slot_)                                                                                      \
    [database_] = {.database = (database_), .spread = true, .tag = "<" word ">", .tag_len = sizeof(word) + 1},
    DATABASES(X)
#undef X
};

/* One bit for each database that is spread. Constant after start. */
static unsigned spread;

uint64_t kw_space_slots[KW_SPACE_SLOT_WORDS];

__attribute__((constructor)) static void mark_slots(void) {
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        unsigned slot = spaces[n].slot;
        kw_space_slots[slot / 64 % KW_SPACE_SLOT_WORDS] |= 1ULL << slot % 64;
    }
}

bool kw_space_parse_spread(const char *list, unsigned *databases) {
    *databases = 0;
    while (*(list += strspn(list, ", "))) {
        char *end;
        unsigned long database = strtoul(list, &end, 10);
        if (end == list || !strchr(", ", *end) || database == 0 || database >= KW_DATABASES_MAX) return false;
        *databases |= 1U << database;
        list = end;
    }
    return true;
}

void kw_space_spread(unsigned databases) {
    spread = databases;
    if (spread) memset(kw_space_slots, 0xff, sizeof(kw_space_slots));
}

/* K is KEYS, still with the stored names. */
bool kw_space_any_spread(void) {
    return spread != 0;
}

/* Database 0 with its families. Who has read the pointer may go on using it, so older ones stay. */
struct zero {
    struct kw_space space;
    struct zero *older;
};
static _Atomic(struct zero *) with_families; /* NULL: there never were any */

void kw_space_use_families(const struct kw_families *families) {
    struct zero *zero = kw_calloc(1, sizeof(*zero));
    zero->space.families = families;
    zero->older = atomic_load(&with_families);
    atomic_store_explicit(&with_families, zero, memory_order_release);
}

static const struct zero *zero_now(void) {
    return atomic_load_explicit(&with_families, memory_order_acquire);
}

const struct kw_families *kw_space_families(void) {
    const struct zero *zero = zero_now();
    return zero ? zero->space.families : &kw_families_none;
}

const struct kw_space *kw_space_of(unsigned number) {
    const struct zero *zero = number == KW_SPACE_FAMILIES ? zero_now() : NULL;
    if (zero) return &zero->space;
    if (number == 0 || number >= KW_DATABASES_MAX) return NULL;
    return spread >> number & 1 ? &spread_spaces[number] : &spaces[number];
}

unsigned kw_space_number(unsigned database) {
    return database == 0 && kw_families_count(kw_space_families()) ? KW_SPACE_FAMILIES : database;
}

const struct kw_space *kw_space_of_stored(const char *stored, size_t len) {
    return kw_space_of(kw_space_number(kw_space_owner(stored, len)));
}

size_t kw_space_stored_length(const struct kw_space *space, const char *name, size_t len) {
    return space->families ? kw_families_store(space->families, name, len, NULL) : space->tag_len + len;
}

void kw_space_store(const struct kw_space *space, const char *name, size_t len, char *out) {
    if (space->families) {
        kw_families_store(space->families, name, len, out);
        return;
    }
    memcpy(out, space->tag, space->tag_len);
    if (len) memcpy(out + space->tag_len, name, len);
}

void kw_space_append_stored(const struct kw_space *space, const struct kw_arg *name, struct kw_str *out) {
    size_t len = space ? kw_space_stored_length(space, name->data, name->len) : name->len;
    char *stored = space ? kw_malloc(len + 1) : NULL;
    if (space) kw_space_store(space, name->data, name->len, stored);
    kw_str_append(out, space ? stored : name->data, len);
    kw_free(stored);
}

void kw_space_put_stored(const struct kw_space *space, const struct kw_arg *name, struct kw_str *out) {
    char small[256];
    size_t len = kw_space_stored_length(space, name->data, name->len);
    char *stored = len <= sizeof(small) ? small : kw_malloc(len);
    kw_space_store(space, name->data, name->len, stored);
    kw_str_resp_bulk(out, stored, len);
    if (stored != small) kw_free(stored);
}

static bool has_tag(const struct kw_space *space, const char *stored, size_t len) {
    return len >= space->tag_len && memcmp(stored, space->tag, space->tag_len) == 0;
}

struct kw_arg kw_space_restore(const struct kw_space *space, const char *stored, size_t len, char *room) {
    if (space->families) {
        if (!room) return (struct kw_arg){NULL, 0};
        return kw_families_restore(space->families, stored, len, room);
    }
    if (!has_tag(space, stored, len)) return (struct kw_arg){NULL, 0};
    return (struct kw_arg){stored + space->tag_len, len - space->tag_len};
}

unsigned kw_space_owner(const char *stored, size_t len) {
    if (KW_LIKELY(len < 6 || memcmp(stored + 1, "db", 2) != 0)) return 0;
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) {
        if (has_tag(kw_space_of(database), stored, len)) return database;
    }
    return 0;
}

bool kw_space_is_own(const char *stored, size_t len) {
    static const char begins[] = "keyway:", fence[] = "fence:{";
    const size_t head = sizeof(begins) - 1, more = sizeof(fence) - 1;
    if (KW_LIKELY(len <= head || memcmp(stored, begins, head) != 0)) return false;
    return stored[head] == '{' || (len >= head + more && memcmp(stored + head, fence, more) == 0);
}

void kw_space_clean(const struct kw_space *space, const char *text, size_t len, struct kw_str *out) {
    const char *end = text + len, *tag;
    if (space->families) {
        kw_families_clean(space->families, text, len, out);
        return;
    }
    while ((tag = memmem(text, (size_t)(end - text), space->tag, space->tag_len))) {
        kw_str_append(out, text, (size_t)(tag - text));
        text = tag + space->tag_len;
        if (!has_tag(space, text, (size_t)(end - text))) continue;
        kw_str_append(out, text, space->tag_len); /* the application's own name begins like that */
        text += space->tag_len;
    }
    kw_str_append(out, text, (size_t)(end - text));
}

struct kw_arg kw_space_client_name(const struct kw_space *space, struct kw_arg stored, char *room) {
    struct kw_arg name = space ? kw_space_restore(space, stored.data, stored.len, room) : stored;
    return name.data ? name : stored;
}
