/*
 * The names that keys of a numbered database have at the nodes, which have database 0 only. Key `foo` of database 3 is
 * stored as `{db3q}foo`: by this hash tag a database lies whole in one slot, and every command may combine its keys.
 * Database 0 keeps its names, and is spread over all slots; families (family.h) may add hash tags there. A numbered
 * database may be spread, too: `foo` is then stored as `<db3q>foo`, which has no hash tag but the application's own.
 *
 * Whoever maps names does it by these functions, and supposes nothing of how a stored name looks. Constant; any thread.
 */
#ifndef KW_CLUSTER_KEYSPACE_NAMESPACE_H
#define KW_CLUSTER_KEYSPACE_NAMESPACE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_families;

enum {
    KW_DATABASES_MAX = 16,
    KW_SPACE_FAMILIES = KW_DATABASES_MAX, /* the number of database 0's space, where families are configured */
    KW_NAME_GROWTH = 8,                   /* a stored name is at most so many bytes longer */
};

/* The names of one database. */
struct kw_space {
    unsigned database;
    unsigned slot;   /* where all its keys are, unless they are spread */
    bool spread;     /* a numbered database over all slots */
    const char *tag; /* the name of its empty key at the nodes; for scripts that go through a whole database */
    size_t tag_len;
    const struct kw_families *families; /* database 0: they alone change names, and the three fields above are empty */
};

/*
 * The space with this number: that of database 1 to 15, or KW_SPACE_FAMILIES. NULL for 0: names are stored as they are.
 */
const struct kw_space *kw_space_of(unsigned number);

/* Whether all keys share a slot: then a command may combine any of them. */
static inline bool kw_space_is_whole(const struct kw_space *space) {
    return !space->spread && !space->families;
}

/* Reads a list of numbered databases, one bit for each. False when one is none. */
bool kw_space_parse_spread(const char *list, unsigned *databases);
/* Has these databases spread. Once, before other threads begin. */
void kw_space_spread(unsigned databases);
bool kw_space_any_spread(void);

/* The number of the space that a database has now. */
unsigned kw_space_number(unsigned database);

/*
 * Has database 0 use these families, borrowed for the life of the process, as are those before. One thread; others see
 * them at their next call of these functions.
 */
void kw_space_use_families(const struct kw_families *families);
/* Those that it uses. Any thread. */
const struct kw_families *kw_space_families(void);

/* The length of the stored name: at most `len` + KW_NAME_GROWTH. */
size_t kw_space_stored_length(const struct kw_space *space, const char *name, size_t len);
/* Writes the stored name to `out`, which has room for it. */
void kw_space_store(const struct kw_space *space, const char *name, size_t len, char *out);
/* Appends the stored name. If `space` is NULL, that is `name` itself. */
void kw_space_append_stored(const struct kw_space *space, const struct kw_arg *name, struct kw_str *out);
/* Appends the stored name as a bulk string of RESP. */
void kw_space_put_stored(const struct kw_space *space, const struct kw_arg *name, struct kw_str *out);

/*
 * The application's name for a stored one. It is in `room`, which has `len` bytes, or borrows from `stored`, as names
 * of databases 1 to 15 always do: `room` may be NULL for them. Its data is NULL when the stored name is not of this
 * space.
 */
struct kw_arg kw_space_restore(const struct kw_space *space, const char *stored, size_t len, char *room);

/* Like kw_space_restore(), but returns `stored` itself if `space` is NULL or does not have the name. */
struct kw_arg kw_space_client_name(const struct kw_space *space, struct kw_arg stored, char *room);

/* The space that a stored name belongs to; NULL: it is the application's name in database 0. */
const struct kw_space *kw_space_of_stored(const char *stored, size_t len);

/* The database that a stored name belongs to. */
unsigned kw_space_owner(const char *stored, size_t len);

/*
 * Whether the key is one of Keyway's own, which no client is shown: the tokens of locks (keyway:fence:{...), and what
 * work over several slots leaves for a moment (keyway:{...).
 */
bool kw_space_is_own(const char *stored, size_t len);

/* One bit for each slot of a numbered database, by its last ten bits: two lines of the processor's cache. */
enum { KW_SPACE_SLOT_WORDS = 16 };
extern uint64_t kw_space_slots[KW_SPACE_SLOT_WORDS];

/* Whether keys of a numbered database may be in this slot. Quick, and wrong for one other slot in 68. */
static inline bool kw_space_may_own(int slot) {
    return (kw_space_slots[(unsigned)slot / 64 % KW_SPACE_SLOT_WORDS] >> ((unsigned)slot % 64)) & 1;
}

/* Appends a text for people in which stored names become the application's. */
void kw_space_clean(const struct kw_space *space, const char *text, size_t len, struct kw_str *out);

#endif
