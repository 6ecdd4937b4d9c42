/*
 * Proves that no client has created some keys since a given time, from the nodes' logs
 * (module/keyspace/creation_log.h). A key that was missing then has therefore not changed. Worker thread only.
 */
#pragma once

#include "base/str.h"

struct kw_creation_check;
struct kw_worker;

enum kw_creation_verdict {
    KW_CREATION_PENDING,
    KW_CREATION_NONE,        /* no key was created before the check started */
    KW_CREATION_POSSIBLE,    /* a key was created, or a node cannot rule that out */
    KW_CREATION_UNAVAILABLE, /* a node could not reply, so a later check may succeed */
};

/* Returns false if no check can succeed for that time, which is from kw_clock_us(), or 0 if it is unknown. */
bool kw_creation_check_covers(const struct kw_worker *worker, uint64_t since_us);

/* Queries the nodes about `count` stored names, which are borrowed bulk strings. The caller owns the result. */
struct kw_creation_check *kw_creation_check_new(struct kw_worker *worker, const struct kw_str *names, size_t count,
                                                uint64_t since_us);

/* A check has no callback and no timeout. The caller polls this function for as long as it can wait. */
enum kw_creation_verdict kw_creation_check_verdict(const struct kw_creation_check *check);

/* `check` may be pending, or NULL. */
void kw_creation_check_free(struct kw_creation_check *check);
