/*
 * What `keyway-cli top` measures: the counters of proxies and nodes, and what they grew by from one look to the next.
 * Main thread.
 */
#ifndef KW_CLI_INSPECT_TOP_H
#define KW_CLI_INSPECT_TOP_H

#include "cli/lib/command.h"
#include "cli/lib/node_pool.h"

enum { KW_TOP_TIMES = 32, KW_TOP_NAME_SIZE = 48 };

/* One command, or the sum of several. */
struct kw_top_row {
    char name[KW_TOP_NAME_SIZE];
    unsigned long long calls, errors;
    unsigned long long us;                  /* at a proxy: from parsed to replied, the node's time included */
    unsigned long long times[KW_TOP_TIMES]; /* at a node: calls that took up to 2^i microseconds, roughly */
};

struct kw_top_table {
    struct kw_top_row *rows; /* own */
    size_t count;
};

/* A proxy or a Redis node. */
struct kw_top_source {
    char address[KW_TOPO_ADDR_SIZE];
    unsigned shard; /* 0: it is a proxy */
    bool primary;
    struct kw_cli_fleet_node proxy; /* own: the link to a proxy */
    struct kw_cli_fleet_node *at;   /* ref: that, or the node in the fleet; NULL: it is gone */
    struct kw_top_table before;     /* own; its counters at the last look */
    struct kw_top_table grown;      /* own; by how much they grew since */
    struct kw_top_row times_before; /* of a proxy, which tells the times of all commands together */
    struct kw_top_row times;        /* by how much they grew */
    bool seen;                      /* `before` is set */
    bool answers;
    long long clients, memory, keys, in_flight, waiting;
    double cpu_before_s, cpu_s; /* of the thread that runs commands */
};

struct kw_top {
    struct kw_cli_context *cli;    /* ref */
    struct kw_top_source *sources; /* own; proxies first, then nodes by shard */
    size_t count;
    uint64_t looked_ms, opened_ms;
    double seconds; /* between the last two looks */
};

/* Finds the cluster, and again after a while, since nodes come and go. False, and reported: nobody tells of it. */
bool kw_top_open(struct kw_top *top);
void kw_top_close(struct kw_top *top);

/* Asks all of them. */
void kw_top_look(struct kw_top *top);

struct kw_top_row *kw_top_row_of(struct kw_top_table *table, const char *name);
void kw_top_row_add(struct kw_top_row *sum, const struct kw_top_row *row);

/* All commands of a source since the last look. */
struct kw_top_row kw_top_source_sum(const struct kw_top_source *source);

/* How long `percent` of the calls took at most, microseconds; 0: nothing is known. */
unsigned long long kw_top_row_within(const struct kw_top_row *row, unsigned percent);

#endif
