/*
 * What a proxy knows at one moment, for metrics and the status page. It is gathered only when somebody asks: from every
 * worker in turn, from the Redis nodes and from the metadata service. Main thread.
 */
#ifndef KW_PROXY_ADMIN_SNAPSHOT_H
#define KW_PROXY_ADMIN_SNAPSHOT_H

#include <stdbool.h>
#include <uv.h>

#include "base/metrics/histogram.h"
#include "base/str.h"
#include "cluster/topology/discovery.h"
#include "cluster/topology/node_info.h"
#include "proxy/core/hot_keys.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/stats.h"

/* What is gathered beside the workers' counters. */
enum {
    KW_SNAPSHOT_NODES = 1,   /* INFO of the Redis nodes */
    KW_SNAPSHOT_KEYS = 2,    /* hot keys and slow commands */
    KW_SNAPSHOT_SERVICE = 4, /* the overview of the metadata service */
};

enum { KW_SNAPSHOT_ROWS = 10 }; /* of each list that the page shows */

struct kw_snapshot_worker {
    uint64_t clients, cpu_us;
    struct kw_histogram times;
};

struct kw_snapshot_node {
    struct kw_snapshot *snapshot; /* that it is part of */
    struct kw_histogram times;
    bool answered; /* `info` is filled */
    struct kw_node_info info;
};

struct kw_snapshot {
    struct kw_server *server;     /* borrowed */
    struct kw_topology *topology; /* own reference; NULL: there is none yet */
    unsigned node_count;
    struct kw_snapshot_node *nodes;     /* own; in the order of the topology */
    unsigned *shards;                   /* own; see kw_topology_number_shards */
    struct kw_snapshot_worker *workers; /* own */
    struct kw_stats stats;
    struct kw_hot_ranking hot;
    struct kw_slow_list slow;
    struct kw_str service; /* own; the reply to KEYWAY OVERVIEW, in RESP3; empty: none came */
};

struct kw_snapshot_order {
    struct kw_server *server;
    struct kw_discovery *discovery;
    struct kw_topology *topology; /* may be NULL */
    unsigned parts;               /* KW_SNAPSHOT_ flags */
    /* The snapshot is borrowed for the call. NULL: a worker has ended, so the sums would be wrong. */
    void (*done)(void *ctx, const struct kw_snapshot *snapshot);
    void *ctx;
};

/* `done` runs exactly once, later. Nodes and a metadata service that take over half a second are left out. */
void kw_snapshot_take(uv_loop_t *loop, const struct kw_snapshot_order *order);

/* By how many bytes the replica with this index is behind its primary; -1: not known, or it is no replica. */
long long kw_snapshot_lag(const struct kw_snapshot *snapshot, unsigned node);
/* Whether that replica has a link to its primary, 1 or 0; -1 likewise. */
long long kw_snapshot_linked(const struct kw_snapshot *snapshot, unsigned node);

#endif
