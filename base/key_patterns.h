/*
 * Maps key names to and from their stored form, by the patterns of the key families (cluster/keyspace/family.h). The
 * proxy and the server module share this code, so it allocates nothing and needs only libc. A pattern has three parts:
 *
 *   limiter:{*}:*     before "limiter:", any tag,  after ":", open-ended
 *   {rq}:*            before "",         tag "rq", after ":", open-ended
 *
 * The first pattern that matches a name applies. A stored name is outdated if no client's name leads to it: it lacks a
 * tag that its family adds, or has the tag of a deleted family. Immutable after creation, and thread-safe.
 */
#ifndef KW_BASE_KEY_PATTERNS_H
#define KW_BASE_KEY_PATTERNS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"

/*
 * An encoded pattern starts with four bytes: the lengths of the three parts, and these flags. The parts come next.
 * Without one of the last three flags, a pattern only keeps later ones from applying.
 */
enum {
    KW_PATTERN_OPEN = 1 << 0,     /* more may follow the last part */
    KW_PATTERN_WILDCARD = 1 << 1, /* the tag extends to the first byte of the last part */
    KW_PATTERN_ADDS_TAG = 1 << 2,
    KW_PATTERN_REQUIRES_TAG = 1 << 3,
    KW_PATTERN_RESERVED = 1 << 4, /* its family has been deleted; it matches no client's name */
};

enum { KW_PATTERN_HEADER = 4, KW_PATTERN_GROWTH = 2 }; /* bytes; the second is the most that a stored name gains */

struct kw_pattern {
    struct kw_arg before, tag, after;
    unsigned flags;
};

struct kw_patterns {
    bool first_bytes[256];     /* a name or a stored name that starts with this byte may match */
    uint64_t head_lengths;     /* a bit for each length of the literal text with which some pattern's names start */
    size_t shortest_head;      /* no such text is shorter */
    uint8_t prefixes[1 << 14]; /* a Bloom filter of all prefixes of those texts */
    uint32_t *cells;           /* a hash table of the texts; each cell has a pattern's index plus 1, or 0 */
    size_t cell_mask, count;
    struct kw_pattern list[];
};

/* Returns the bytes that kw_patterns_init() needs. Accepts any input, and ignores an incomplete pattern at its end. */
size_t kw_patterns_size(struct kw_arg encoded);
/* Indexes the patterns, which stay borrowed. `patterns` points to that many zeros. */
void kw_patterns_init(struct kw_patterns *patterns, struct kw_arg encoded);

/* A fast filter. If it returns false, the name is stored unchanged, and is nobody else's stored name. */
bool kw_patterns_may_match(const struct kw_patterns *patterns, struct kw_arg name);

/* The range of a tag in a client's name. */
struct kw_tag_range {
    size_t from, to;
};

/* Returns the pattern that applies to a client's name and sets `*tag`, or returns NULL. */
const struct kw_pattern *kw_patterns_find(const struct kw_patterns *patterns, struct kw_arg name,
                                          struct kw_tag_range *tag);
/* Returns the reserved pattern that has this stored name, or NULL. */
const struct kw_pattern *kw_patterns_find_reserved(const struct kw_patterns *patterns, struct kw_arg stored);

/* The remaining functions return either their input or a name in `buffer`, which has this size for that input. */
static inline size_t kw_patterns_buffer_size(struct kw_arg name) {
    return 3 * (name.len + KW_PATTERN_GROWTH);
}

/* Returns the name with braces around the range. It uses name.len + KW_PATTERN_GROWTH bytes, as does the next one. */
struct kw_arg kw_patterns_add_tag(struct kw_arg name, struct kw_tag_range tag, char *buffer);
/* Returns the stored name of a client's name. */
struct kw_arg kw_patterns_store(const struct kw_patterns *patterns, struct kw_arg name, char *buffer);
/* Like kw_patterns_store(), but the data is NULL if the result is another name's stored form, or is reserved. */
struct kw_arg kw_patterns_store_checked(const struct kw_patterns *patterns, struct kw_arg name, char *buffer);
/* Returns the client's name for a stored name. Its data is NULL if that is outdated. It uses stored.len bytes. */
struct kw_arg kw_patterns_restore(const struct kw_patterns *patterns, struct kw_arg stored, char *buffer);
/* Like kw_patterns_restore(), but for an outdated name, returns the client's name that it used to stand for. */
struct kw_arg kw_patterns_restore_any(const struct kw_patterns *patterns, struct kw_arg stored, char *buffer);

/* What a change of the patterns means for a stored key. */
enum kw_key_fate {
    KW_KEY_STAYS,
    KW_KEY_MOVES,    /* it must be renamed */
    KW_KEY_ARRIVES,  /* the name becomes the stored name of another key */
    KW_KEY_REJECTED, /* clients can no longer use its name */
    KW_KEY_OUTDATED, /* clients cannot reach it before or after the change */
};

/* With KW_KEY_MOVES, sets `*moved` to the new stored name. */
enum kw_key_fate kw_patterns_fate(const struct kw_patterns *from, const struct kw_patterns *to, struct kw_arg stored,
                                  char *buffer, struct kw_arg *moved);

#endif
