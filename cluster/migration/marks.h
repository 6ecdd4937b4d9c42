/*
 * Decides whether a slot's MIGRATING or IMPORTING mark still has a purpose, if no migration of Keyway explains it. It
 * may belong to another tool, which marks the target first, and assigns the slot on the target first. No I/O.
 */
#pragma once

#include "base/arg.h"
#include "cluster/slot_set.h"
#include "cluster/topology/topology.h"

enum { KW_MARKS_LISTED_MAX = 64 };

struct kw_mark {
    unsigned slot;
    bool is_importing;
    char peer[KW_TOPO_ID_LEN + 1]; /* the node that the mark names */
};

/* What one node reports about its own slots. */
struct kw_migration_marks {
    bool is_primary;
    struct kw_slot_set owned, migrating, importing;
    struct kw_mark listed[KW_MARKS_LISTED_MAX]; /* the first marks */
    unsigned listed_count;
};

/* Parses a reply to CLUSTER NODES. Does not list the marks of the `ignored` slots. Returns false if it is invalid. */
bool kw_migration_marks_parse(struct kw_migration_marks *marks, struct kw_arg text, const struct kw_slot_set *ignored);

/* The reports are borrowed. Each but `holder` is NULL if it is missing. */
struct kw_mark_evidence {
    const struct kw_migration_marks *holder;  /* of the node that has the mark */
    const struct kw_migration_marks *primary; /* of its shard's primary in the slot map, which may be the same node */
    const struct kw_migration_marks *peer;    /* of the primary of the shard that the mark names */
    const struct kw_migration_marks *owner;   /* of the slot's owner in the slot map */
    bool shard_owns_slot;                     /* according to the slot map */
    bool peer_is_empty;                       /* it is known to have no key in the slot */
};

enum kw_mark_verdict {
    KW_MARK_UNKNOWN,  /* the evidence is incomplete or inconsistent */
    KW_MARK_IN_USE,   /* another tool may be migrating the slot */
    KW_MARK_STALE,    /* SETSLOT STABLE on the shard's primary hides no key and disturbs no migration */
    KW_MARK_STRANDED, /* the mark redirects clients to a node that rejects them, but that may have keys */
};

enum kw_mark_verdict kw_migration_marks_judge(const struct kw_mark *mark, const struct kw_mark_evidence *evidence);
