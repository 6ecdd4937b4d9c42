/*
 * Namespaces map the keys of numbered databases onto the nodes, which have only database 0. Key `foo` of database 3 is
 * stored as `{db3q}foo`. The hash tag puts the database in one slot, so any command can combine its keys. Database 0
 * keeps its names and uses all slots, although key families (families.h) may add hash tags. A numbered database can
 * also be distributed: `foo` is then stored as `<db3q>foo`, which adds no hash tag.
 *
 * All name mapping must use these functions, and must not assume a format for stored names. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/family_patterns.h"
#include "base/str.h"

#define KW_RESERVED_NAME_ERROR                                                                                         \
    "ERR Key names that begin with 'keyway:{', 'keyway:q{' or 'keyway:fence:{' are reserved for Keyway"

struct kw_families;

enum {
    KW_DATABASES_MAX = 16,
    KW_NAMESPACE_FAMILIES = KW_DATABASES_MAX, /* namespace number of database 0 when it has key families */
    KW_NAME_GROWTH = KW_PATTERN_GROWTH,       /* maximum bytes added to a stored name */
};

/* The key namespace of one database. */
struct kw_namespace {
    unsigned database;
    unsigned slot;   /* slot of all its keys, unless it is distributed */
    bool spread;     /* distributed across all slots */
    const char *tag; /* prefix of its stored names; used by scripts that scan the database */
    size_t tag_len;
    const struct kw_families *families; /* database 0 only; the three fields above are then unused */
};

/* Returns namespace 1 to 15 or KW_NAMESPACE_FAMILIES. Returns NULL for 0, whose names are stored unchanged. */
const struct kw_namespace *kw_namespace_get(unsigned number);

/* Returns true if all keys share a slot, so that a command can combine any of them. */
static inline bool kw_namespace_is_single_slot(const struct kw_namespace *ns) {
    return !ns->spread && !ns->families;
}

/* Parses a list of database numbers into a bit mask. Returns false if an entry is invalid. */
bool kw_namespace_parse_spread(const char *list, unsigned *databases);
/* Marks these databases as distributed. Call this once, before starting other threads. */
void kw_namespace_set_spread(unsigned databases);
bool kw_namespace_any_spread(void);

/* Returns the current namespace number of a database. */
unsigned kw_namespace_number(unsigned database);

/* Sets the key families of database 0 for the calling thread. They are borrowed until its next call. */
void kw_namespace_set_families(const struct kw_families *families);
/* Returns the calling thread's key families. */
const struct kw_families *kw_namespace_families(void);

/* Returns the length of the stored name, at most `len` + KW_NAME_GROWTH. */
size_t kw_namespace_stored_len(const struct kw_namespace *ns, const char *name, size_t len);
/* Writes the stored name to `out`, which must be large enough. */
void kw_namespace_store(const struct kw_namespace *ns, const char *name, size_t len, char *out);
/* Appends the stored name. If `ns` is NULL, that is `name` itself. */
void kw_namespace_append_stored(const struct kw_namespace *ns, const struct kw_arg *name, struct kw_str *out);
/* Appends the stored name as a RESP bulk string. */
void kw_namespace_append_bulk(const struct kw_namespace *ns, const struct kw_arg *name, struct kw_str *out);

/*
 * Returns the application's name for a stored name, with NULL data if it is not in this namespace. The result points
 * into `buf` (`len` bytes) or `stored`. Databases 1 to 15 always use `stored`, so `buf` may be NULL for them.
 */
struct kw_arg kw_namespace_restore(const struct kw_namespace *ns, const char *stored, size_t len, char *buf);

/*
 * Like kw_namespace_restore(), but also accepts a name that earlier key families have produced. Returns `stored` itself
 * if `ns` is NULL or does not contain the name.
 */
struct kw_arg kw_namespace_client_name(const struct kw_namespace *ns, struct kw_arg stored, char *buf);

/* Returns true for a stored name that only earlier key families have produced. */
bool kw_namespace_is_outdated(struct kw_arg stored);
/* Appends the current stored name of a key in database 0 as a RESP bulk string. `stored` may be outdated. */
void kw_namespace_append_current(struct kw_arg stored, struct kw_str *out);

/* Returns the namespace of a stored name, or NULL for an unmapped name in database 0. */
const struct kw_namespace *kw_namespace_of_stored(const char *stored, size_t len);

/* Returns the database of a stored name. */
unsigned kw_namespace_database_of(const char *stored, size_t len);

/*
 * Returns true for Keyway's internal keys, which are hidden from clients: fencing tokens (keyway:fence:{...) and the
 * temporary keys of cross-slot operations (keyway:{...).
 */
bool kw_namespace_is_internal(const char *stored, size_t len);

/*
 * Returns true for the name of an internal key. While there are no families, also returns true for a name with the
 * prefix of learned families. Otherwise, kw_families_find() rejects that before names are mapped.
 */
bool kw_namespace_is_reserved(struct kw_arg name);

/* Bitmap of the numbered databases' slots, indexed by the low ten bits so that it fits in two cache lines. */
enum { KW_NAMESPACE_SLOT_WORDS = 16 };
extern uint64_t kw_namespace_slots[KW_NAMESPACE_SLOT_WORDS];

/* Returns true if the slot may hold keys of a numbered database. About 1 in 68 slots is a false positive. */
static inline bool kw_namespace_may_use_slot(int slot) {
    return (kw_namespace_slots[(unsigned)slot / 64 % KW_NAMESPACE_SLOT_WORDS] >> ((unsigned)slot % 64)) & 1;
}

/* Does the same without false positives. */
bool kw_namespace_shares_slot(unsigned slot);

/* Appends a message with stored names replaced by the application's names. */
void kw_namespace_restore_text(const struct kw_namespace *ns, const char *text, size_t len, struct kw_str *out);
