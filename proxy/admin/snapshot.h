/*
 * A point-in-time view of the proxy for metrics and the status page. It is collected on demand from each worker in
 * turn, from the Redis nodes and from the metadata service. Main thread only.
 */
#pragma once

#include <uv.h>

#include "base/metrics/exposition.h"
#include "base/metrics/histogram.h"
#include "base/str.h"
#include "cluster/discovery/discovery.h"
#include "cluster/nodes/node_info.h"
#include "proxy/core/error_log.h"
#include "proxy/core/hot_keys.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/stats.h"

/* Optional parts to collect in addition to the workers' counters. */
enum {
    KW_SNAPSHOT_NODES = 1,   /* INFO of the Redis nodes */
    KW_SNAPSHOT_KEYS = 2,    /* hot keys, errors and slow commands */
    KW_SNAPSHOT_SERVICE = 4, /* the overview of the metadata service */
};

enum { KW_SNAPSHOT_ROWS = 10 };           /* rows per list on the status page */
enum { KW_SNAPSHOT_SLOW_REQUESTS = 256 }; /* that are searched for the cause of the others */

struct kw_admin_snapshot_worker {
    uint64_t clients, cpu_us;
    struct kw_histogram times;
};

struct kw_admin_snapshot_node {
    struct kw_admin_snapshot *snapshot; /* parent */
    struct kw_histogram times;
    bool replied; /* `info` is valid */
    struct kw_node_info info;
};

struct kw_admin_snapshot {
    struct kw_server *server;     /* borrowed */
    struct kw_topology *topology; /* owned reference; NULL until discovered */
    unsigned node_count;
    struct kw_admin_snapshot_node *nodes;     /* owned; in topology order */
    unsigned *shards;                         /* owned; each node's shard ID, or 0 */
    struct kw_admin_snapshot_worker *workers; /* owned */
    struct kw_stats stats;
    struct kw_hot_keys_ranking hot;
    struct kw_slowlog_list slow;
    struct kw_error_log errors;
    struct kw_str service; /* owned; the RESP3 reply to KEYWAY OVERVIEW, or empty if none arrived */
};

struct kw_admin_snapshot_options {
    struct kw_server *server;
    struct kw_discovery *discovery;
    struct kw_topology *topology; /* may be NULL */
    unsigned parts;               /* KW_SNAPSHOT_ flags */
    /* The snapshot is borrowed for the call. It is NULL if a worker has stopped, since the totals would be wrong. */
    void (*done)(void *ctx, const struct kw_admin_snapshot *snapshot);
    void *ctx;
};

/* Calls `done` exactly once, asynchronously. Omits any node or metadata service that takes over 500 ms to reply. */
void kw_admin_snapshot_take(uv_loop_t *loop, const struct kw_admin_snapshot_options *options);

/* Returns the replica's replication lag in bytes, or -1 if it is unknown or the node is not a replica. */
long long kw_admin_snapshot_lag(const struct kw_admin_snapshot *snapshot, unsigned node);
/* Returns 1 if the replica's replication link is up, 0 if it is down, or -1 as above. */
long long kw_admin_snapshot_link_up(const struct kw_admin_snapshot *snapshot, unsigned node);
