/*
 * Scans the keys that the nodes store, and converts between their stored names and those of the applications. To limit
 * the load on the nodes, a scan sleeps after each page in proportion to the time that the page took. Main thread.
 */
#ifndef KW_CLI_CONNECT_KEY_SCAN_H
#define KW_CLI_CONNECT_KEY_SCAN_H

#include <hiredis/hiredis.h>

#include "base/arg.h"
#include "base/str.h"
#include "cli/connect/node_pool.h"
#include "cluster/keyspace/family.h"

enum { KW_CLI_KEYS_QUERIES_MAX = 3 };

/* A scanned key with one reply per query. Valid only during the callback. */
struct kw_cli_key {
    unsigned node; /* index in the node pool */
    const redisReply *name;
    redisReply *const *replies; /* the key may have been deleted since SCAN returned it */
};

struct kw_cli_key_scan {
    const char *queries[KW_CLI_KEYS_QUERIES_MAX]; /* commands, such as "PTTL"; the key is appended */
    unsigned query_count;
    unsigned share;              /* percentage of a node's time to use */
    unsigned long long max_keys; /* per node; 0 for no limit */
    unsigned limit_ms;           /* for the entire scan; 0 for no limit */
    void (*on_key)(void *ctx, const struct kw_cli_key *key);
    void (*on_page)(void *ctx, unsigned long long seen); /* optional */
    bool (*should_stop)(void);                           /* optional; returns true to stop early */
    void *ctx;
};

/* Scans the pool's nodes at the indexes `nodes` in parallel, skipping unreachable ones. Returns the number of keys
 * seen. */
unsigned long long kw_cli_keys_scan(struct kw_cli_node_pool *pool, const unsigned *nodes, unsigned count,
                                    const struct kw_cli_key_scan *scan);

/*
 * Appends a stored key's name as clients see it, and its database unless that is 0. Truncates the name to `max_len`
 * bytes, and escapes unprintable bytes as \xNN.
 */
void kw_cli_keys_format(struct kw_str *out, const char *name, size_t len, size_t max_len);

/* The settings that determine stored key names (cluster/keyspace/namespace.h), as a proxy reports them. */
struct kw_cli_naming {
    unsigned databases;           /* the 'databases' directive */
    unsigned spread;              /* bit mask of 'databases-spread' */
    struct kw_families *families; /* owned */
};

/*
 * Reads the settings, and applies `spread` to this process. Returns false after reporting an error. Call
 * kw_cli_naming_deinit either way.
 */
bool kw_cli_naming_read(struct kw_cli_naming *naming, redisContext *proxy);
void kw_cli_naming_deinit(struct kw_cli_naming *naming);

/* Returns the database of a stored key, or -1 for one of Keyway's internal keys. */
int kw_cli_naming_database(const struct kw_cli_naming *naming, struct kw_arg stored);

/* Appends the stored name for a key of database 0. Returns false if the families reject the name. */
bool kw_cli_naming_store(const struct kw_families *families, struct kw_arg name, struct kw_str *out);

#endif
