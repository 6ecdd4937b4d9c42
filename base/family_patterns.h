/*
 * Maps key names to and from their stored form, by the patterns of the key families (cluster/keyspace/families.h). The
 * proxy and the server module share this code, so it allocates nothing and needs only libc. A pattern has three parts:
 *
 *   limiter:{*}:*     before "limiter:", any tag,  after ":", open-ended
 *   {rq}:*            before "",         tag "rq", after ":", open-ended
 *
 * An operator's pattern stores a name with braces around its tag. A learned pattern stores it behind a prefix that no
 * client can use, as in keyway:q{ABCD}rq:job:7, and never applies to a name that has a brace of its own.
 *
 * The first pattern that matches a name applies. A stored name is outdated if no client's name leads to it: it lacks a
 * tag that its family adds, or has the tag of a deleted family. Immutable after creation, and thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/hash.h"

#define KW_LEARNED_PREFIX "keyway:q{" /* the hash tag and its closing brace follow */

/*
 * An encoded pattern starts with four bytes: the lengths of the three parts, and these flags. The parts come next. A
 * learned pattern then has a byte each for the length of its shapes and for its share, its hash tag, and the shapes.
 * Without one of the last four flags, a pattern only keeps later ones from applying.
 */
enum {
    KW_PATTERN_OPEN = 1 << 0,     /* more may follow the last part */
    KW_PATTERN_WILDCARD = 1 << 1, /* the tag extends to the first byte of the last part */
    KW_PATTERN_ADDS_TAG = 1 << 2,
    KW_PATTERN_REQUIRES_TAG = 1 << 3,
    KW_PATTERN_RESERVED = 1 << 4, /* its family has been deleted; it matches no client's name */
    KW_PATTERN_LEARNED = 1 << 5,
};

enum {
    KW_PATTERN_HEADER = 4, /* bytes, like the next two */
    KW_LEARNED_TAG_LEN = 4,
    KW_PATTERN_GROWTH = sizeof(KW_LEARNED_PREFIX) + KW_LEARNED_TAG_LEN, /* the most that a stored name gains */
    KW_SHARE_ALL = 255,
};

/* The rest of a learned pattern. It looks at the text of a name after the tag, which can be empty. */
struct kw_learned {
    struct kw_arg shapes;              /* that text must have one of them; see kw_family_patterns_find_shape() */
    unsigned share;                    /* except for fixed keys, only this many texts in KW_SHARE_ALL match */
    char hash_tag[KW_LEARNED_TAG_LEN]; /* not terminated; a wildcard pattern derives it from each name instead */
};

struct kw_pattern {
    struct kw_arg before, tag, after;
    unsigned flags;
    struct kw_learned learned;
};

/*
 * Returns the first of the shapes that matches all of `text`, or NULL data. Commas separate them, except that a
 * semicolon comes before those of a queue's fixed keys. In a shape, % matches up to the next colon. So does #FIELD,
 * which marks the names of jobs. A * matches any text, and only literal text can follow. = matches the empty text.
 */
struct kw_arg kw_family_patterns_find_shape(struct kw_arg shapes, struct kw_arg text);

/* Returns true if the name is reserved for the keys of learned families. */
static inline bool kw_family_patterns_has_learned_prefix(struct kw_arg name) {
    return name.len >= sizeof(KW_LEARNED_PREFIX) && kw_starts_with(name.data, name.len, KW_LEARNED_PREFIX);
}

/* Returns the client's name within the stored name of any learned family, past or present. Returns others unchanged. */
static inline struct kw_arg kw_family_patterns_strip_learned(struct kw_arg stored) {
    if (stored.len <= KW_PATTERN_GROWTH || !stored.data || !kw_family_patterns_has_learned_prefix(stored))
        return stored;
    return (struct kw_arg){stored.data + KW_PATTERN_GROWTH, stored.len - KW_PATTERN_GROWTH};
}

/* Identifies a list of families by the text of its lines, between a proxy and a node. */
static inline uint64_t kw_family_patterns_digest(struct kw_arg lines) {
    return kw_fnv1a64_bytes(KW_FNV1A64_INIT, lines.data, lines.len);
}

struct kw_family_patterns {
    bool first_bytes[256];     /* a name or a stored name that starts with this byte may match */
    uint64_t head_lengths;     /* a bit for each length of the literal text with which some pattern's names start */
    size_t shortest_head;      /* no such text is shorter */
    uint8_t prefixes[1 << 14]; /* a Bloom filter of all prefixes of those texts */
    uint32_t *cells;           /* a hash table of the texts; each cell has a pattern's index plus 1, or 0 */
    size_t cell_mask, count;
    struct kw_pattern list[];
};

/* Returns the bytes that kw_family_patterns_init() needs. Accepts any input, and ignores an incomplete pattern at its
 * end. */
size_t kw_family_patterns_size(struct kw_arg encoded);
/* Indexes the patterns, which stay borrowed. `patterns` points to that many zeros. */
void kw_family_patterns_init(struct kw_family_patterns *patterns, struct kw_arg encoded);

/* A fast filter. If it returns false, the name is stored unchanged, and is nobody else's stored name. */
bool kw_family_patterns_may_match(const struct kw_family_patterns *patterns, struct kw_arg name);

/* The range of a tag in a client's name. */
struct kw_tag_range {
    size_t from, to;
};

/* Returns the pattern that applies to a client's name and sets `*tag`, or returns NULL. */
const struct kw_pattern *kw_family_patterns_find(const struct kw_family_patterns *patterns, struct kw_arg name,
                                                 struct kw_tag_range *tag);
/* Returns the reserved pattern that has this stored name, or NULL. */
const struct kw_pattern *kw_family_patterns_find_reserved(const struct kw_family_patterns *patterns,
                                                          struct kw_arg stored);

/* If a learned pattern takes the client's name for a job's, returns the hash field that jobs have. Else NULL data. */
struct kw_arg kw_family_patterns_job_field(const struct kw_family_patterns *patterns, struct kw_arg name);
/* Returns true if the pattern renames some names that start with the prefix. */
bool kw_family_patterns_may_rename(const struct kw_pattern *pattern, struct kw_arg prefix);

/* Returns how many bytes the pattern adds to the names that it matches. `pattern` may be NULL. */
static inline size_t kw_family_patterns_growth(const struct kw_pattern *pattern) {
    if (!pattern || pattern->flags & KW_PATTERN_RESERVED) return 0;
    return pattern->flags & KW_PATTERN_LEARNED ? KW_PATTERN_GROWTH : pattern->flags & KW_PATTERN_ADDS_TAG ? 2 : 0;
}

/* The remaining functions return a part of their input or a name in `buffer`, which has this size for that input. */
static inline size_t kw_family_patterns_buffer_size(struct kw_arg name) {
    return 3 * (name.len + KW_PATTERN_GROWTH);
}

/* Returns the name with the pattern's hash tag. It uses only the bytes of its result, as does the next function. */
struct kw_arg kw_family_patterns_add_tag(const struct kw_pattern *pattern, struct kw_arg name, struct kw_tag_range tag,
                                         char *buffer);
/* Returns the stored name of a client's name. */
struct kw_arg kw_family_patterns_store(const struct kw_family_patterns *patterns, struct kw_arg name, char *buffer);
/* Like kw_family_patterns_store(), but the data is NULL if the result is another name's stored form, or is reserved. */
struct kw_arg kw_family_patterns_store_checked(const struct kw_family_patterns *patterns, struct kw_arg name,
                                               char *buffer);
/* Returns the client's name for a stored name. Its data is NULL if that is outdated. It uses stored.len bytes. */
struct kw_arg kw_family_patterns_restore(const struct kw_family_patterns *patterns, struct kw_arg stored, char *buffer);
/* Like kw_family_patterns_restore(), but for an outdated name, returns the client's name that it used to stand for. */
struct kw_arg kw_family_patterns_restore_any(const struct kw_family_patterns *patterns, struct kw_arg stored,
                                             char *buffer);
/* Returns a glob that matches at least the stored names of all keys that `glob` matches. `patterns` may be NULL. */
struct kw_arg kw_family_patterns_widen_glob(const struct kw_family_patterns *patterns, struct kw_arg glob,
                                            char *buffer);

/* What a change of the patterns means for a stored key. */
enum kw_key_fate {
    KW_KEY_STAYS,
    KW_KEY_MOVES,    /* it must be renamed */
    KW_KEY_ARRIVES,  /* the name becomes the stored name of another key */
    KW_KEY_REJECTED, /* clients can no longer use its name */
    KW_KEY_OUTDATED, /* clients cannot reach it before or after the change */
};

/* With KW_KEY_MOVES, sets `*moved` to the new stored name. */
enum kw_key_fate kw_family_patterns_fate(const struct kw_family_patterns *from, const struct kw_family_patterns *to,
                                         struct kw_arg stored, char *buffer, struct kw_arg *moved);
