/*
 * Per-worker counters. Only the worker writes them, so the request path needs no locks or atomics. Totals are computed
 * by visiting each worker (request/reply/async.h).
 */
#pragma once

#include "base/metrics/histogram.h"
#include "base/str.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"

struct kw_stats_history;

enum { KW_STATS_ERRORS_MAX = 128, KW_STATS_ERROR_NAME = 24 };

/* Latency is tracked per command family, which is the lowest of these ACL category bits that the command has. */
enum {
    KW_STATS_FAMILY_BITS = KW_ACL_KEYSPACE | KW_ACL_SET | KW_ACL_SORTEDSET | KW_ACL_LIST | KW_ACL_HASH | KW_ACL_STRING |
                           KW_ACL_BITMAP | KW_ACL_HYPERLOGLOG | KW_ACL_GEO | KW_ACL_STREAM | KW_ACL_PUBSUB |
                           KW_ACL_TRANSACTION | KW_ACL_SCRIPTING,
    KW_STATS_FAMILY_OTHER = KW_ACL_BIT_SCRIPTING + 1,
    KW_STATS_FAMILIES,
};

/* The totals that the history keeps over time. */
struct kw_traffic {
    uint64_t commands, errors;
    struct kw_histogram times;
};

struct kw_command_stats {
    uint64_t calls;
    uint64_t total_us; /* from parse to reply, including the node's time */
    uint64_t rejected; /* rejected before they ran */
    uint64_t failed;   /* returned an error */
};

struct kw_error_stats {
    char name[KW_STATS_ERROR_NAME]; /* "ERR", "WRONGTYPE" */
    uint64_t count;
};

struct kw_stats {
    struct kw_command_stats *commands; /* owned; indexed by command ID */
    size_t command_count;
    struct kw_error_stats errors[KW_STATS_ERRORS_MAX];
    unsigned error_count;
    struct kw_histogram times[KW_STATS_FAMILIES]; /* without commands that may block */
    struct kw_traffic in_history;                 /* totals at the last kw_stats_history_record() */
    /* Every field from here on must be a uint64_t: kw_stats_add() sums them in a loop. */
    uint64_t error_replies; /* total of all errors */
    uint64_t requests;
    uint64_t in_database[KW_DATABASES_MAX]; /* requests by database; index 0 is the remainder */
    uint64_t connections;
    uint64_t redirects;
    uint64_t resent_writes; /* after their node was lost: see order/loss.h */
    uint64_t write_losses;  /* connections whose last acknowledged writes a failover has lost */
    uint64_t coalesced;     /* reads that got the reply to another client's read */
    uint64_t output_limit_closed;
    uint64_t logins_denied;
    uint64_t commands_denied, keys_denied, channels_denied; /* by ACL rules */
    uint64_t limits_denied;                                 /* commands and logins of users over a limit */
    uint64_t bytes_in, bytes_out;
    uint64_t txns;                    /* cross-slot transactions that have replied */
    uint64_t txns_distributed;        /* those that involved several shards */
    uint64_t txns_merged;             /* those that shared their commit with others */
    uint64_t txn_errors, txn_retries; /* their error replies, and their attempts after the first */
    uint64_t txn_recoveries;          /* transactions finished for a coordinator that had stopped */
    uint64_t batches_committed, batches_aborted;
    uint64_t batches_recovered; /* finished or purged for a proxy that had stopped */
    uint64_t reads_repeated;    /* reads that ran again in a batch, because their keys had changed */
    uint64_t clients, blocked, tracking, subscribed, watching, inflight, parked; /* set only in a sum */
    uint64_t links;
    uint64_t pool_bytes;
    uint64_t rejections; /* commands that did not run, which `requests` leaves out */
};

/* Frees the memory and zeroes the counters, which can then be used again. */
void kw_stats_deinit(struct kw_stats *stats);
/* Counts a completed command. `failed` is true if it returned an error. */
void kw_stats_command(struct kw_stats *stats, const struct kw_command *cmd, uint64_t total_us, bool failed);
/* Records the time from parse to reply. Blocking commands are skipped, because they wait by design. */
static inline void kw_stats_time(struct kw_stats *stats, const struct kw_command *cmd, uint64_t total_us) {
    unsigned family =
        (unsigned)__builtin_ctz(((unsigned)cmd->acl_categories & KW_STATS_FAMILY_BITS) | 1U << KW_STATS_FAMILY_OTHER);
    if (KW_LIKELY(!(cmd->flags & KW_CMD_BLOCKING))) kw_histogram_observe(&stats->times[family], total_us);
}
/* Returns a name such as "string" or "hash", or NULL for an unused index of `times`. */
const char *kw_stats_family_name(unsigned family);
/* Returns the combined histogram of all families. */
struct kw_histogram kw_stats_all_times(const struct kw_stats *stats);
/* Counts a command that was rejected before it ran. `cmd` is NULL if it is unknown. */
void kw_stats_rejected(struct kw_stats *stats, const struct kw_command *cmd);
/* Counts an error reply, which starts with "-NAME ". */
void kw_stats_error(struct kw_stats *stats, const char *reply, size_t len);
/* Adds `from` to `sum`. */
void kw_stats_add(struct kw_stats *sum, const struct kw_stats *from);
void kw_stats_print_commands(const struct kw_stats *stats, struct kw_str *out);
/* Writes cumulative counts by microseconds, like LATENCY HISTOGRAM: "2=7,64=12,...". */
void kw_stats_print_times(const struct kw_stats *stats, struct kw_str *out);
void kw_stats_print_errors(const struct kw_stats *stats, struct kw_str *out);

/* ---- History */

/*
 * The last hour of traffic and latency, for the status page's charts. Each worker submits its counters on its own tick,
 * so none is woken for it. Thread-safe: each call takes a lock.
 */

/* All times are monotonic. */
struct kw_stats_history *kw_stats_history_new(uint64_t now_us);
void kw_stats_history_free(struct kw_stats_history *history);

/* Records the change in `stats` since the last call. Call it on the thread that owns `stats`. */
void kw_stats_history_record(struct kw_stats_history *history, struct kw_stats *stats, uint64_t now_us);

/* Writes a RESP3 map: `step` in seconds, and `points`, oldest first, each [commands, errors, p50, p99] of a step. */
void kw_stats_history_print(struct kw_stats_history *history, uint64_t now_us, struct kw_str *out);
