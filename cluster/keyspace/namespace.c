/* Maps key names to stored names, with the tags in base/database_tags.h. */
#include "cluster/keyspace/namespace.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/database_tags.h"
#include "cluster/keyspace/families.h"

static const struct kw_namespace namespaces[KW_DATABASES_MAX] = {
#define X(database_, word, slot_)                                                                                      \
    [database_] = {.database = (database_), .slot = (slot_), .tag = "{" word "}", .tag_len = sizeof(word) + 1},
    KW_DATABASE_TAGS(X)
#undef X
};

/* The distributed variants. Their prefix has no braces, so the application's own hash tags decide the slot. */
static const struct kw_namespace spread_namespaces[KW_DATABASES_MAX] = {
#define X(database_, word, slot_)                                                                                      \
    [database_] = {.database = (database_), .spread = true, .tag = "<" word ">", .tag_len = sizeof(word) + 1},
    KW_DATABASE_TAGS(X)
#undef X
};

/* Bit mask of the distributed databases. Constant after startup. */
static unsigned spread;

uint64_t kw_namespace_slots[KW_NAMESPACE_SLOT_WORDS];

__attribute__((constructor)) static void mark_slots(void) {
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        unsigned slot = namespaces[n].slot;
        kw_namespace_slots[slot / 64 % KW_NAMESPACE_SLOT_WORDS] |= 1ULL << slot % 64;
    }
}

bool kw_namespace_parse_spread(const char *list, unsigned *databases) {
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

void kw_namespace_set_spread(unsigned databases) {
    KW_ASSERT(!(databases & 1)); /* database 0 has no prefix */
    spread = databases;
    if (spread) memset(kw_namespace_slots, 0xff, sizeof(kw_namespace_slots));
}

bool kw_namespace_any_spread(void) {
    return spread != 0;
}

bool kw_namespace_shares_slot(unsigned slot) {
    bool is_shared = spread != 0;
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) is_shared |= namespaces[database].slot == slot;
    return is_shared;
}

static thread_local struct kw_namespace database_0; /* its families are NULL until there are any */

void kw_namespace_set_families(const struct kw_families *families) {
    /* Requests that are in flight may still ask for this namespace after its last family is gone. */
    if (database_0.families || !kw_families_are_empty(families)) database_0.families = families;
}

const struct kw_families *kw_namespace_families(void) {
    return database_0.families ? database_0.families : &kw_families_none;
}

KW_INLINE const struct kw_namespace *kw_namespace_get(unsigned number) {
    if (number == KW_NAMESPACE_FAMILIES && database_0.families) return &database_0;
    if (number == 0 || number >= KW_DATABASES_MAX) return NULL;
    return spread >> number & 1 ? &spread_namespaces[number] : &namespaces[number];
}

unsigned kw_namespace_number(unsigned database) {
    return database == 0 && !kw_families_are_empty(kw_namespace_families()) ? KW_NAMESPACE_FAMILIES : database;
}

const struct kw_namespace *kw_namespace_of_stored(const char *stored, size_t len) {
    return kw_namespace_get(kw_namespace_number(kw_namespace_database_of(stored, len)));
}

size_t kw_namespace_stored_len(const struct kw_namespace *ns, const char *name, size_t len) {
    return ns->families ? kw_families_store(ns->families, name, len, NULL) : ns->tag_len + len;
}

KW_INLINE void kw_namespace_store(const struct kw_namespace *ns, const char *name, size_t len, char *out) {
    if (ns->families) {
        kw_families_store(ns->families, name, len, out);
        return;
    }
    memcpy(out, ns->tag, ns->tag_len);
    if (len) memcpy(out + ns->tag_len, name, len);
}

void kw_namespace_append_stored(const struct kw_namespace *ns, const struct kw_arg *name, struct kw_str *out) {
    size_t len = ns ? kw_namespace_stored_len(ns, name->data, name->len) : name->len;
    char *stored = ns ? kw_malloc(len + 1) : NULL;
    if (ns) kw_namespace_store(ns, name->data, name->len, stored);
    kw_str_append(out, ns ? stored : name->data, len);
    kw_free(stored);
}

void kw_namespace_append_bulk(const struct kw_namespace *ns, const struct kw_arg *name, struct kw_str *out) {
    char small[256];
    size_t len = kw_namespace_stored_len(ns, name->data, name->len);
    char *stored = len <= sizeof(small) ? small : kw_malloc(len);
    kw_namespace_store(ns, name->data, name->len, stored);
    kw_str_resp_bulk(out, stored, len);
    if (stored != small) kw_free(stored);
}

static bool has_tag(const struct kw_namespace *ns, const char *stored, size_t len) {
    return len >= ns->tag_len && memcmp(stored, ns->tag, ns->tag_len) == 0;
}

struct kw_arg kw_namespace_restore(const struct kw_namespace *ns, const char *stored, size_t len, char *buf) {
    if (ns->families) {
        if (!buf) return (struct kw_arg){NULL, 0};
        return kw_families_restore(ns->families, stored, len, buf);
    }
    if (!has_tag(ns, stored, len)) return (struct kw_arg){NULL, 0};
    return (struct kw_arg){stored + ns->tag_len, len - ns->tag_len};
}

static KW_NOINLINE unsigned find_database(const char *stored, size_t len) {
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) {
        if (has_tag(kw_namespace_get(database), stored, len)) return database;
    }
    return 0;
}

KW_INLINE unsigned kw_namespace_database_of(const char *stored, size_t len) {
    return KW_LIKELY(len < 6 || memcmp(stored + 1, "db", 2) != 0) ? 0 : find_database(stored, len);
}

bool kw_namespace_is_internal(const char *stored, size_t len) {
    static const char prefix[] = "keyway:", tokens[] = "fence:{";
    const size_t head = sizeof(prefix) - 1, more = sizeof(tokens) - 1;
    if (KW_LIKELY(len <= head || memcmp(stored, prefix, head) != 0)) return false;
    return stored[head] == '{' || (len >= head + more && memcmp(stored + head, tokens, more) == 0);
}

bool kw_namespace_is_reserved(struct kw_arg name) {
    return kw_namespace_is_internal(name.data, name.len) ||
           (kw_family_patterns_has_learned_prefix(name) && !kw_namespace_number(0));
}

void kw_namespace_restore_text(const struct kw_namespace *ns, const char *text, size_t len, struct kw_str *out) {
    const char *end = text + len, *tag;
    if (ns->families) {
        kw_families_restore_text(ns->families, text, len, out);
        return;
    }
    while ((tag = memmem(text, (size_t)(end - text), ns->tag, ns->tag_len))) {
        kw_str_append(out, text, (size_t)(tag - text));
        text = tag + ns->tag_len;
        if (!has_tag(ns, text, (size_t)(end - text))) continue;
        kw_str_append(out, text, ns->tag_len); /* the application's name also starts with the tag */
        text += ns->tag_len;
    }
    kw_str_append(out, text, (size_t)(end - text));
}

struct kw_arg kw_namespace_client_name(const struct kw_namespace *ns, struct kw_arg stored, char *buf) {
    if (ns && ns->families && buf) return kw_families_restore_any(ns->families, stored.data, stored.len, buf);
    struct kw_arg name =
        ns ? kw_namespace_restore(ns, stored.data, stored.len, buf) : kw_family_patterns_strip_learned(stored);
    return name.data ? name : stored;
}

bool kw_namespace_is_outdated(struct kw_arg stored) {
    if (!kw_families_may_match(kw_namespace_families(), stored.data, stored.len) ||
        kw_namespace_database_of(stored.data, stored.len) || kw_namespace_is_internal(stored.data, stored.len))
        return false;
    char *buf = kw_malloc(stored.len + 1);
    bool is_outdated = !kw_families_restore(kw_namespace_families(), stored.data, stored.len, buf).data;
    kw_free(buf);
    return is_outdated;
}

void kw_namespace_append_current(struct kw_arg stored, struct kw_str *out) {
    char *buf = kw_malloc(stored.len + 1);
    struct kw_arg name = kw_families_restore_any(kw_namespace_families(), stored.data, stored.len, buf);
    kw_namespace_append_bulk(&database_0, &name, out);
    kw_free(buf);
}
