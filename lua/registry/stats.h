/*
 * Per-worker call counts and latencies of scripts and functions, in a fixed-size table with LRU replacement. Not
 * thread-safe.
 *
 * A call holds a versioned reference to its row. If the row has been reused by the time of the reply, the call is not
 * counted.
 */
#ifndef KW_LUA_REGISTRY_STATS_H
#define KW_LUA_REGISTRY_STATS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/digest.h"

enum {
    KW_SCRIPT_NAME_SIZE = 64, /* longer function names are truncated */
    KW_SCRIPT_BUCKETS = 96,   /* four per power of two, starting at 8 us */
};

struct kw_script_stat {
    uint64_t key;             /* 0 marks a free row */
    uint64_t known;           /* kw_scripts_changes() when last seen in the registry; 0 if never */
    uint64_t absent_until_us; /* negative cache: the metadata service does not have the script */
    uint64_t last_us;         /* time of the last call */
    uint64_t reported;        /* `calls` at the last report: see proxy/scripting/registry.c */
    uint16_t version;         /* incremented when the row is reused */
    bool function;
    uint8_t analysis;               /* flags from analysis.h; 0 until needed, or for an unknown function */
    char name[KW_SCRIPT_NAME_SIZE]; /* SHA-1, or the function's name */
    uint64_t calls, errors, slow;
    uint64_t total_us, max_us;
    uint64_t shards; /* bitmap of the nodes it ran on, by node number modulo 64 */
    uint32_t buckets[KW_SCRIPT_BUCKETS];
};

struct kw_script_stat_table;

struct kw_script_stat_table *kw_script_stat_table_new(void);
void kw_script_stat_table_free(struct kw_script_stat_table *table);

/* Returns the row for a digest in any case, or NULL if its length is wrong. Valid until the next row is added. */
struct kw_script_stat *kw_script_stat_of_digest(struct kw_script_stat_table *table, const char *sha1, size_t len,
                                                uint64_t now_us);
/* Returns the row for a function. */
struct kw_script_stat *kw_script_stat_of_function(struct kw_script_stat_table *table, const struct kw_arg *name,
                                                  uint64_t now_us);
/* Returns the row cached by kw_script_stat_set_text(), or NULL if the digest must be computed. */
struct kw_script_stat *kw_script_stat_of_text(struct kw_script_stat_table *table, const struct kw_arg *text,
                                              uint64_t now_us);
void kw_script_stat_set_text(struct kw_script_stat_table *table, const struct kw_arg *text,
                             const struct kw_script_stat *stat);

/* These convert between a row and a nonzero reference. The second returns NULL if `ref` is 0 or the row was reused. */
uint32_t kw_script_stat_ref(const struct kw_script_stat_table *table, const struct kw_script_stat *stat);
struct kw_script_stat *kw_script_stat_deref(struct kw_script_stat_table *table, uint32_t ref);

void kw_script_stat_record(struct kw_script_stat *stat, uint64_t us, bool failed);
/* Adds `from` to `sum`. */
void kw_script_stat_add(struct kw_script_stat *sum, const struct kw_script_stat *from);
/* Returns a latency quantile in microseconds; 1 is the maximum. Bucketing overestimates it by up to 25%. */
uint64_t kw_script_stat_quantile(const struct kw_script_stat *stat, double quantile);

/* Iterates over the rows in use. Start with `*at` at 0. Returns NULL at the end. */
struct kw_script_stat *kw_script_stat_table_next(struct kw_script_stat_table *table, size_t *at);
/* Sets all counters to 0. */
void kw_script_stat_table_reset(struct kw_script_stat_table *table);

#endif
