/* The counters that `keyway-cli top` samples from proxies and Redis nodes, and their deltas. Main thread. */
#ifndef KW_CLI_INSPECT_TOP_H
#define KW_CLI_INSPECT_TOP_H

#include "cli/lib/command.h"
#include "cli/lib/node_pool.h"

enum { KW_TOP_BUCKETS = 32, KW_TOP_NAME_SIZE = 48 };

/* The counters of one command, or the sum of several. */
struct kw_top_row {
    char name[KW_TOP_NAME_SIZE];
    unsigned long long calls, errors;
    unsigned long long us;                    /* on a proxy: total time from parsing to reply */
    unsigned long long times[KW_TOP_BUCKETS]; /* latency histogram: calls that took about 2^i microseconds */
};

struct kw_top_table {
    struct kw_top_row *rows; /* owned */
    size_t count;
};

/* A proxy or a Redis node. */
struct kw_top_source {
    char address[KW_TOPO_ADDR_SIZE];
    unsigned shard; /* 0 for a proxy */
    bool primary;
    struct kw_cli_pool_node proxy;  /* owned; the connection, if this is a proxy */
    struct kw_cli_pool_node *at;    /* borrowed; `proxy` or a pool node, or NULL if the node is gone */
    struct kw_top_table before;     /* owned; counters at the last sample */
    struct kw_top_table delta;      /* owned; their increase since the sample before */
    struct kw_top_row times_before; /* a proxy's histogram, which covers all commands */
    struct kw_top_row times;        /* its increase */
    bool seen;                      /* `before` is set */
    bool reachable;
    long long clients, memory, keys, in_flight, waiting;
    double cpu_before_s, cpu_s; /* CPU time of the server's main thread */
};

struct kw_top {
    struct kw_cli_context *cli;    /* borrowed */
    struct kw_top_source *sources; /* owned; proxies first, then nodes by shard */
    size_t count;
    uint64_t sampled_ms, opened_ms;
    double seconds; /* between the last two samples */
};

/* Discovers the nodes and proxies, at most every 10 seconds. Returns false after reporting an error. */
bool kw_top_open(struct kw_top *top);
void kw_top_close(struct kw_top *top);

/* Samples the counters of every source. */
void kw_top_sample(struct kw_top *top);

struct kw_top_row *kw_top_row_of(struct kw_top_table *table, const char *name);
void kw_top_row_add(struct kw_top_row *sum, const struct kw_top_row *row);

/* Returns the sum of a source's commands since the previous sample. */
struct kw_top_row kw_top_source_sum(const struct kw_top_source *source);

/* Returns a latency percentile in microseconds, or 0 if there is no data. */
unsigned long long kw_top_row_percentile(const struct kw_top_row *row, unsigned percent);

#endif
