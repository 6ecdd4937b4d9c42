/*
 * How each command is served: the rows of serve_table.inc, which explains the words used here. Code that has a struct
 * kw_command finds its row in `serving` and `traits`. Constant; any thread.
 */
#ifndef KW_CLUSTER_CATALOG_SERVING_H
#define KW_CLUSTER_CATALOG_SERVING_H

#include <stddef.h>

enum kw_serve {
    KW_SERVE_KEYS,      /* to the shard of its keys; most commands, which have no row */
    KW_SERVE_SPLIT_GET, /* split by slot; the reply is the list of values: MGET */
    KW_SERVE_SPLIT_SET, /* split by slot; takes pairs of key and value, and the reply is OK: MSET */
    KW_SERVE_SPLIT_SUM, /* split by slot; the reply is the sum: DEL, EXISTS... */
    KW_SERVE_ANSWERED,  /* answered by the proxy */
    KW_SERVE_SHARDS,    /* to every primary; the replies are merged */
    KW_SERVE_ANY,       /* has no key: to any primary */
    KW_SERVE_BLOCKING,  /* to the shard of its keys, on a private link while it blocks */
    KW_SERVE_PUBLISH,   /* to the shard of its channel */
    KW_SERVE_SLOT,      /* to the shard of the slot whose number is its first argument; for cluster clients */
    KW_SERVE_WATCH,     /* to the shard of its keys, on a private link that the client keeps */
    KW_SERVE_REFUSED,   /* refused, because it would harm other clients, or is not supported yet */
};

enum kw_when { KW_WHEN_AT_ONCE, KW_WHEN_IDLE, KW_WHEN_ALONE };
enum kw_merge { KW_MERGE_FIRST, KW_MERGE_SUM, KW_MERGE_LEAST, KW_MERGE_MOST, KW_MERGE_CONCAT };
enum kw_timeout { KW_TIMEOUT_UNKNOWN, KW_TIMEOUT_LAST, KW_TIMEOUT_FIRST, KW_TIMEOUT_BEHIND_BLOCK };
enum kw_taken {
    KW_TAKEN_NOTHING,
    KW_TAKEN_HEAD,
    KW_TAKEN_TAIL,
    KW_TAKEN_ELEMENTS,
    KW_TAKEN_MEMBERS,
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
};

/* Numbers for the functions of the rows ANSWERED. proxy/dispatch/handlers.c has the functions. */
enum kw_handler {
    KW_HANDLER_NONE,
#define ANSWERED(name, function, when, traits) KW_HANDLER_##function,
#include "cluster/catalog/serve_table.inc"
};

struct kw_serving {
    const char *name; /* as in struct kw_command; NULL when there is no row */
    enum kw_serve how;
    unsigned traits;         /* KW_TRAIT_ flags, without the container's: use those of struct kw_command */
    enum kw_handler handler; /* for ANSWERED; NONE for a container */
    enum kw_when when;       /* for ANSWERED */
    enum kw_merge merge;     /* for SHARDS */
    enum kw_timeout timeout; /* for BLOCKING */
    enum kw_taken taken;     /* for BLOCKING */
    const char *why;         /* for REFUSED: the reason; else NULL */
};

/* The n-th row; NULL behind the last one. */
const struct kw_serving *kw_serving_row(size_t n);
/* The row with this full name ("config|get"); NULL when there is none. */
const struct kw_serving *kw_serving_find(const char *name);

/* The row of all commands without one: to the shard of their keys, like GET. */
extern const struct kw_serving kw_serving_by_keys;

#endif
