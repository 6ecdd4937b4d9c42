/*
 * Key families: related keys in database 0. The family `limiter:{*}:*` stores `limiter:42:window` as
 * `limiter:{42}:window`, so all keys of limiter 42 share a slot while the application keeps its key names.
 *
 * A pattern without its braces selects the names, and the braces show where the hash tag is added. They contain literal
 * text, or a * that matches up to the character after the braces. The first matching family wins. The mapping is
 * injective: a name that collides with another name's stored form is rejected.
 *
 * Keyway learns families for job queues (cluster/family_learning/). Their stored names are invisible to clients, and
 * they come after the operator's families. Their lines also have the fields of struct kw_learned.
 *
 * A deleted family stays in the list with `tag reserved`. It changes no names, and makes the stored names of its
 * pattern unreachable, so that the nodes can reject a proxy that still uses them. It has no index. A deleted learned
 * family has `tag deleted`, and only keeps Keyway from learning it again.
 *
 * Immutable after creation, and thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/args.h"
#include "base/family_patterns.h"
#include "base/str.h"
#include "cluster/durability.h"

/* Records of the metadata service's `families` table. One record has all families, because their order matters. */
#define KW_FAMILIES_ROW    "of-all-proxies"
#define KW_FAMILIES_CHANGE "change"      /* exists while keys are being moved (meta/families/mover.h) */
#define KW_FAMILIES_EVENT  "last-change" /* describes it for the event history */

struct kw_families;

/* How the families treat a key name. */
enum kw_family_match {
    KW_FAMILY_NONE,        /* stored unchanged */
    KW_FAMILY_PLAIN,       /* stored unchanged, but lacks the tag that its family recommends */
    KW_FAMILY_TAGGED,      /* stored with a hash tag */
    KW_FAMILY_COLLISION,   /* rejected: collides with another name's stored form */
    KW_FAMILY_TAG_MISSING, /* rejected: lacks the tag that its family requires */
};

/* Optional rules for a family's keys. 0 disables a rule. */
struct kw_family_rules {
    long long stream_maxlen;      /* XADD trims streams to about this many entries */
    long long member_max;         /* sorted set members longer than this many bytes are counted */
    long long script_ms;          /* scripts slower than this are counted */
    struct kw_durability durable; /* the replicas that must confirm a write */
};

/*
 * Parses a configuration with one family per line: `NAME PATTERN [tag add|required|warn] [OPTION VALUE ...]`. A
 * pattern without braces only applies options and changes no names. The caller owns the result. Returns NULL and fills
 * `why` if a line is invalid.
 */
struct kw_families *kw_families_new(const char *lines, char *why, size_t why_size);
void kw_families_free(struct kw_families *families);
size_t kw_families_count(const struct kw_families *families);
/* Returns true if there is no family, and no deleted one either. */
bool kw_families_are_empty(const struct kw_families *families);
/* Returns the configuration in canonical form (borrowed), so equal lists have equal text. */
const char *kw_families_text(const struct kw_families *families);

/* Returns a hash of what the nodes see of the families, which is the same in all processes, and 0 for no families. */
uint64_t kw_families_hash(const struct kw_families *families);

/* The empty list. */
extern const struct kw_families kw_families_none;

/* A fast filter. If it returns false, the name belongs to no family and is stored unchanged. */
bool kw_families_may_match(const struct kw_families *families, const char *name, size_t len);
enum kw_family_match kw_families_classify(const struct kw_families *families, const char *name, size_t len);
/* Like kw_families_classify(), and sets `*family` to the index of the matching family, or -1. */
enum kw_family_match kw_families_find(const struct kw_families *families, const char *name, size_t len, int *family);

/* Returns the index of the family with this name, or -1. */
int kw_families_index(const struct kw_families *families, struct kw_arg name);
/* Return the fields of the family at this index. The first one is NULL unless Keyway has learned the family. */
const struct kw_learned *kw_families_learned(const struct kw_families *families, size_t family);
const char *kw_families_pattern(const struct kw_families *families, size_t family);
const char *kw_families_name(const struct kw_families *families, size_t family);
const struct kw_family_rules *kw_families_rules(const struct kw_families *families, size_t family);
/* Returns the strictest stream length, script time and replica count of any family, each 0 if unset. */
const struct kw_family_rules *kw_families_strictest(const struct kw_families *families);

/* Appends the error reply for a name classified as COLLISION or TAG_MISSING. */
void kw_families_append_error(const struct kw_families *families, const struct kw_arg *name, struct kw_str *out);

/* Returns the length of the stored name, and writes the name to `out` unless that is NULL. */
size_t kw_families_store(const struct kw_families *families, const char *name, size_t len, char *out);

/*
 * Returns the application's name for a stored name. It points into `buf` (`len` bytes) or into `stored`. Its data
 * is NULL if the key is unreachable, because it was stored before the family existed or its name is reserved.
 */
struct kw_arg kw_families_restore(const struct kw_families *families, const char *stored, size_t len, char *buf);

/* Like kw_families_restore(), but for an unreachable key, returns the name that it had under earlier families. */
struct kw_arg kw_families_restore_any(const struct kw_families *families, const char *stored, size_t len, char *buf);

/* Returns true if the pattern is reserved, or may match keys of a deleted family that has not been released. */
bool kw_families_was_deleted(const struct kw_families *families, const char *pattern);

/* Adds the other prefixes that the stored form of a name with this prefix can have. They may cover more names. */
void kw_families_add_prefixes(const struct kw_families *families, struct kw_arg prefix, struct kw_args *out);

/*
 * Appends a glob pattern that matches at least the stored names of all keys that `pattern` matches. Returns false and
 * appends nothing if `pattern` itself does.
 */
bool kw_families_widen_pattern(const struct kw_families *families, const struct kw_arg *pattern, struct kw_str *out);

/* Appends a message with stored names replaced by the application's names. */
void kw_families_restore_text(const struct kw_families *families, const char *text, size_t len, struct kw_str *out);

/* What the families mean for the key names that a script or a SORT computes. */
enum kw_family_effect {
    KW_EFFECT_NONE,
    KW_EFFECT_LEARNED, /* only learned families change them, and the module does that by itself
                          (module/families/families.c) */
    KW_EFFECT_ANY,     /* the calls must be translated, also on nodes that lack the families */
};

/* `families` may be NULL for a numbered database, whose effect is KW_EFFECT_ANY. */
enum kw_family_effect kw_families_effect(const struct kw_families *families);

/* Returns the families as a one-line Lua table (borrowed), for lua/scripts/keyspace/families.lua. */
const char *kw_families_lua(const struct kw_families *families);

/* Returns true if a name that starts with `prefix`, which has a hash tag, may be stored with another one. */
bool kw_families_may_retag(const struct kw_families *families, struct kw_arg prefix);

/* Returns all patterns as base/family_patterns.h encodes them, borrowed. */
struct kw_arg kw_families_encoded(const struct kw_families *families);

/*
 * Returns the rule for the calls of a script (module/families/script_keys.h), borrowed. Its data is NULL if there are
 * many or learned families, or if their prefixes overlap, unless the nodes store them.
 */
struct kw_arg kw_families_rule(const struct kw_families *families);
/* Declares that the nodes store these families. Call it before sharing them. */
void kw_families_use_nodes(struct kw_families *families);
