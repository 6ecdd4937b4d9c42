/*
 * Families: keys of database 0 that belong together. The family `limiter:{*}:*` stores `limiter:42:window` as
 * `limiter:{42}:window`: by this hash tag all keys of limiter 42 share a slot, and the application keeps its names.
 *
 * Without the braces a pattern says which names are meant, with them how they are stored. The braced part is a text, or
 * a * for the bytes up to the character behind the braces. The first family that a name fits decides. No two names are
 * ever stored as one: a name that another one is stored under is refused.
 *
 * Constant once it is made; any thread.
 */
#ifndef KW_CLUSTER_KEYSPACE_FAMILY_H
#define KW_CLUSTER_KEYSPACE_FAMILY_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_families;

/* What a name is to the families. */
enum kw_family_fit {
    KW_FAMILY_NONE,   /* it is stored as it is */
    KW_FAMILY_PLAIN,  /* the same; it lacks the tag that its family would like it to have */
    KW_FAMILY_TAGGED, /* it is stored with a tag */
    KW_FAMILY_TAKEN,  /* another name is stored like this: it cannot be used */
    KW_FAMILY_BARE,   /* it lacks the tag that its family requires */
};

enum { KW_FAMILY_GROWTH = 2 }; /* a stored name is at most so many bytes longer */

/* What else holds for the keys of a family. 0: nothing. */
struct kw_family_rules {
    long long stream_maxlen; /* XADD trims a stream to about so many entries */
    long long member_max;    /* bytes of a member of a sorted set; longer ones are counted */
    long long script_ms;     /* of a script; slower ones are counted */
    long long durable;       /* replicas that must have a write */
};

/*
 * Makes the families of a configuration: one a line, `NAME PATTERN [tag add|required|warn] [OPTION NUMBER ...]`, where
 * an option is called like its rule. A pattern without braces changes no name: it is for options alone. NULL when one
 * is wrong, with the reason in `why`. Own.
 */
struct kw_families *kw_families_new(const char *lines, char *why, size_t why_size);
void kw_families_free(struct kw_families *families);
size_t kw_families_count(const struct kw_families *families);
/* The lines again, each always written in the same way, so that equal lists have equal texts. Borrowed. */
const char *kw_families_text(const struct kw_families *families);

/* None. */
extern const struct kw_families kw_families_none;

enum kw_family_fit kw_families_judge(const struct kw_families *families, const char *name, size_t len);
/* The same, with the number of the name's family; -1: it is in none. */
enum kw_family_fit kw_families_find(const struct kw_families *families, const char *name, size_t len, int *family);

/* The name and the rules of the family with this number. */
const char *kw_families_name(const struct kw_families *families, size_t family);
const struct kw_family_rules *kw_families_rules(const struct kw_families *families, size_t family);
/* The strictest of all: the shortest stream and script time, and the most replicas. 0: no family has that rule. */
const struct kw_family_rules *kw_families_strictest(const struct kw_families *families);

/* Appends the error for a name that was judged TAKEN or BARE. */
void kw_families_put_error(const struct kw_families *families, const struct kw_arg *name, struct kw_str *out);

/* Writes the stored name to `out`, which has room for it; NULL: nothing is written. Returns its length. */
size_t kw_families_store(const struct kw_families *families, const char *name, size_t len, char *out);

/*
 * The application's name for a stored one. It is in `room`, which has `len` bytes, or is `stored` itself. Its data is
 * NULL when no application can name that key: it was stored before there was the family.
 */
struct kw_arg kw_families_restore(const struct kw_families *families, const char *stored, size_t len, char *room);

/*
 * How many bytes the names that begin like this have in common with their stored names, at least. Less than `len`:
 * there may be a brace behind them.
 */
size_t kw_families_common(const struct kw_families *families, const char *begin, size_t len);

/*
 * Appends a pattern of the nodes that matches at least the stored names of what `pattern` matches. False when that is
 * `pattern` itself, and exactly those: nothing is appended.
 */
bool kw_families_widen(const struct kw_families *families, const struct kw_arg *pattern, struct kw_str *out);

/* Appends a text for people in which stored names become the application's. */
void kw_families_clean(const struct kw_families *families, const char *text, size_t len, struct kw_str *out);

/* Whether any family changes names or limits streams, so that a script's calls have to be translated. */
bool kw_families_affect_scripts(const struct kw_families *families);

/* The families as a Lua table on one line, for lua/scripts/keyspace/families.lua. Borrowed. */
const char *kw_families_lua(const struct kw_families *families);

#endif
