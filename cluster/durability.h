/*
 * The replicas that must have a write before it is acknowledged: a value of `durable`, or several values combined.
 * The proxy's setting, a key family and an ACL user can each have one. No I/O; thread-safe.
 */
#pragma once

#include "base/arg.h"

/* Indexes into kw_durability_names. A number of replicas is its own index. */
enum { KW_DURABLE_MAX = 5, KW_DURABLE_IN_SYNC, KW_DURABLE_AUTO, KW_DURABLE_OFF };

/* The first three fields are requirements. All zero is the value 0: a family or a user inherits the proxy's setting. */
struct kw_durability {
    uint8_t replicas : 5; /* every member of the primary's lease, and any this many replicas */
    bool is_auto : 1;     /* every member of the primary's lease; without a lease or the module, none */
    bool in_sync : 1;     /* every replica that an automatic failover could promote, which may be none */
    bool is_off : 1;      /* the proxy's setting does not apply; never set together with a requirement */
};

/* The values of `durable`, NULL-terminated. */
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

/* Returns true for a level that fails a write if it cannot hold, unlike `auto`. */
static inline bool kw_durability_is_explicit(struct kw_durability durability) {
    return durability.in_sync || durability.replicas > 0;
}

/* Returns true for the value 0, which neither requires anything nor opts out. */
static inline bool kw_durability_inherits(struct kw_durability durability) {
    return !kw_durability_is_set(durability) && !durability.is_off;
}

static inline bool kw_durability_equals(struct kw_durability a, struct kw_durability b) {
    return a.replicas == b.replicas && a.in_sync == b.in_sync && a.is_auto == b.is_auto && a.is_off == b.is_off;
}

/* Returns the weakest durability that satisfies both, such as that of two keys. It is off only if both are. */
static inline struct kw_durability kw_durability_combine(struct kw_durability a, struct kw_durability b) {
    if (a.replicas < b.replicas) a.replicas = b.replicas;
    a.in_sync |= b.in_sync;
    a.is_auto |= b.is_auto;
    a.is_off &= b.is_off;
    return a;
}

/*
 * Returns the level of a request from the values of its keys, its user and the proxy's setting. A requirement of the
 * keys or the user cancels the other's `off` and adds to the setting. Otherwise, their `off` overrides the setting.
 * The result can take the place of `keys` and then resolves to itself.
 */
static inline struct kw_durability kw_durability_resolve(struct kw_durability keys, struct kw_durability user,
                                                         struct kw_durability setting) {
    struct kw_durability own = kw_durability_combine(keys, user);
    if (kw_durability_is_set(own)) return kw_durability_combine(own, setting);
    bool is_off = keys.is_off || user.is_off || !kw_durability_is_set(setting);
    return is_off ? (struct kw_durability){.is_off = true} : setting;
}
