/*
 * The replicas that must have a write before it is acknowledged: a value of `durable`, or several values combined.
 * The proxy's setting, a key family and an ACL user can each have one. No I/O; thread-safe.
 */
#pragma once

#include "base/arg.h"

enum {
    KW_DURABLE_MAX = 5,                      /* replicas */
    KW_DURABLE_IN_SYNC = KW_DURABLE_MAX + 1, /* the index of "in-sync" in kw_durability_names */
};

/* All zero means that the write waits for no replica. */
struct kw_durability {
    uint8_t replicas : 6; /* every member of the primary's lease, and any this many replicas */
    bool is_auto : 1;     /* every member of the primary's lease; without a lease or the module, none */
    bool in_sync : 1;     /* every replica that an automatic failover could promote, which may be none */
};

/* The values of `durable`, NULL-terminated. A number has its own index. */
extern const char *const kw_durability_names[];

/* Returns the durability for an index into kw_durability_names. */
struct kw_durability kw_durability_of_index(unsigned index);

/* Parses a value of `durable`, ignoring case. Returns false, and leaves `out` unchanged, if it is invalid. */
bool kw_durability_parse(const struct kw_arg *text, struct kw_durability *out);

/* Returns the static text of a value that was parsed. A combination of values has none. */
const char *kw_durability_name(struct kw_durability durability);

/* Returns true if the write waits for replicas at all. */
static inline bool kw_durability_is_set(struct kw_durability durability) {
    return durability.replicas > 0 || durability.in_sync || durability.is_auto;
}

static inline bool kw_durability_equals(struct kw_durability a, struct kw_durability b) {
    return a.replicas == b.replicas && a.in_sync == b.in_sync && a.is_auto == b.is_auto;
}

/* Returns the weakest durability that satisfies both. */
static inline struct kw_durability kw_durability_combine(struct kw_durability a, struct kw_durability b) {
    if (a.replicas < b.replicas) a.replicas = b.replicas;
    a.in_sync |= b.in_sync;
    a.is_auto |= b.is_auto;
    return a;
}
