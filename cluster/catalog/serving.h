/*
 * Types for the rows of serve_table.inc, which documents these values. Each struct kw_command points to its row through
 * `serving` and `traits`. Constant and thread-safe.
 */
#pragma once

#include "base/base.h"

enum kw_serve {
    KW_SERVE_KEYS,      /* routed by its keys; the default for commands without a row */
    KW_SERVE_SPLIT_GET, /* split by slot; replies with a list of values (MGET) */
    KW_SERVE_SPLIT_SET, /* split by slot; takes key-value pairs and replies OK (MSET) */
    KW_SERVE_SPLIT_SUM, /* split by slot; replies with the sum (DEL, EXISTS) */
    KW_SERVE_LOCAL,     /* handled by the proxy */
    KW_SERVE_SHARDS,    /* sent to every primary; the replies are merged */
    KW_SERVE_ANY,       /* keyless; sent to any primary */
    KW_SERVE_BLOCKING,  /* routed by its keys, on a dedicated connection while it blocks */
    KW_SERVE_PUBLISH,   /* routed by its channel */
    KW_SERVE_SLOT,      /* routed by the slot number in its first argument; for cluster clients */
    KW_SERVE_WATCH,     /* routed by its keys, on a dedicated connection that the client keeps */
    KW_SERVE_REJECTED,  /* unsupported, or would harm other clients */
};

enum kw_when { KW_WHEN_IMMEDIATE, KW_WHEN_IDLE, KW_WHEN_ALONE };
enum kw_merge { KW_MERGE_FIRST, KW_MERGE_SUM, KW_MERGE_MIN, KW_MERGE_MAX, KW_MERGE_CONCAT };
enum kw_timeout { KW_TIMEOUT_UNKNOWN, KW_TIMEOUT_LAST, KW_TIMEOUT_FIRST, KW_TIMEOUT_AFTER_BLOCK };
enum kw_popped {
    KW_POPPED_NOTHING,
    KW_POPPED_HEAD,
    KW_POPPED_TAIL,
    KW_POPPED_ELEMENTS,
    KW_POPPED_MEMBERS,
};

enum {
    KW_TRAIT_MULTI_NOW = 1 << 0,
    KW_TRAIT_MULTI_NODE = 1 << 1,
    KW_TRAIT_EXEC = 1 << 2,
    KW_TRAIT_SUBSCRIBED = 1 << 3,
    KW_TRAIT_CLUSTER = 1 << 4,
    KW_TRAIT_PLAIN_SINCE_8 = 1 << 5,
    KW_TRAIT_PLAIN_SINCE_9 = 1 << 6,
    KW_TRAIT_SCRIPT_TEXT = 1 << 7,
    KW_TRAIT_SCRIPT_DIGEST = 1 << 8,
    KW_TRAIT_SCRIPT_LOAD = 1 << 9,
    KW_TRAIT_SCRIPT_FLUSH = 1 << 10,
    KW_TRAIT_CACHING = 1 << 11,
    KW_TRAIT_DATABASE = 1 << 12,
    KW_TRAIT_CLIENT_USER = 1 << 13,
    KW_TRAIT_SCRIPT_WRAP = 1 << 14,
    KW_TRAIT_NEWER = 1 << 15,
    KW_TRAIT_CURSOR = 1 << 16,
    KW_TRAIT_VALKEY_ONLY = 1 << 17,
    KW_TRAIT_STATE = 1 << 18,
    KW_TRAIT_SUSPENDS = 1 << 19,
    KW_TRAIT_CAS = 1 << 20,
    KW_TRAIT_UNROUTED = 1 << 21,
};

/* Handler IDs of the LOCAL rows. proxy/features.c maps them to the functions. */
enum kw_handler {
    KW_HANDLER_NONE,
#define LOCAL(name, id, function, when, traits) KW_HANDLER_##id,
#include "cluster/catalog/serve_table.inc"
};

struct kw_serving {
    const char *name; /* as in struct kw_command; NULL if there is no row */
    enum kw_serve how;
    unsigned traits;         /* KW_TRAIT_ flags without the container's; prefer kw_command.traits */
    enum kw_handler handler; /* for LOCAL; NONE for a container */
    enum kw_when when;       /* for LOCAL */
    enum kw_merge merge;     /* for SHARDS */
    enum kw_timeout timeout; /* for BLOCKING */
    enum kw_popped popped;   /* for BLOCKING */
    const char *why;         /* for REJECTED; otherwise NULL */
};

/* Returns the n-th row, or NULL past the end. */
const struct kw_serving *kw_serving_row(size_t n);
/* Returns the row with this full name ("config|get"), or NULL. */
const struct kw_serving *kw_serving_find(const char *name);

/* The default row: routed by its keys, like GET. */
extern const struct kw_serving kw_serving_by_keys;
