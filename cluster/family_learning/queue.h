/*
 * Recognizes the job queues of known libraries by their key names. Their keys are too many or too large for slot moves
 * to keep them together, so Keyway learns a key family for them (families.h).
 *
 * No I/O. Thread-safe.
 */
#pragma once

#include "base/arg.h"

enum { KW_QUEUE_PREFIX_SIZE = 127, KW_QUEUE_PATTERN_SIZE = KW_QUEUE_PREFIX_SIZE + 4, KW_QUEUE_SHAPES_SIZE = 256 };

/* The keys that one family covers. It has no pointers and no padding. */
struct kw_queue {
    uint8_t library;                   /* 0 if this is no queue */
    char prefix[KW_QUEUE_PREFIX_SIZE]; /* such as bull:mail or rq; also the family's name */
};

/* Returns false if the library is unknown or the prefix is unsuitable. The prefix can be that of a group. */
bool kw_queue_init(struct kw_queue *queue, struct kw_arg library, struct kw_arg prefix);
/* Returns true if a queue from another process is one that kw_queue_init() accepts. */
bool kw_queue_is_valid(const struct kw_queue *queue);

/* Returns true, and fills in `queue`, if the keys of one operation are certain to belong to a queue. */
bool kw_queue_recognize(const struct kw_arg *names, size_t count, struct kw_queue *queue);

/* A key that shows that a queue exists, even if no client is using it. Its name is a stem and a suffix. */
struct kw_queue_marker {
    const char *library, *stem, *suffix; /* the stem is a shape (base/family_patterns.h) */
    const char *query, *reply; /* a command with %b for the stem, and the start of the text that confirms it */
};

extern const struct kw_queue_marker kw_queue_markers[]; /* the last one has no library */

/* Returns true, and fills in `queue`, if the name looks like the marker. */
bool kw_queue_of_marker(const struct kw_queue_marker *marker, struct kw_arg name, struct kw_queue *queue);

/*
 * A group, such as bull:*, stands for all queues under a library's default prefix. Its family gives each of them a
 * slot. Returns false if the queue is not in one.
 */
bool kw_queue_find_group(const struct kw_queue *queue, struct kw_queue *group);
bool kw_queue_is_group(const char *prefix);

/* Returns true if the library also uses the prefix itself as a key, like Laravel's queues:default. */
bool kw_queue_prefix_is_key(const struct kw_queue *queue);
/* Returns true if the library has only one prefix, and so only one family. */
bool kw_queue_prefix_is_fixed(const struct kw_queue *queue);

/* Returns the library's name in lowercase. */
const char *kw_queue_library(const struct kw_queue *queue);
/* Write the pattern and the shapes of the queue's family. */
void kw_queue_pattern(const struct kw_queue *queue, char out[KW_QUEUE_PATTERN_SIZE]);
void kw_queue_shapes(const struct kw_queue *queue, char out[KW_QUEUE_SHAPES_SIZE]);
