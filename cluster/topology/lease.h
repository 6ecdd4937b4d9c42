/* How proxies and the metadata service notice that they have lost each other. All values are durations. */
#ifndef KW_CLUSTER_TOPOLOGY_LEASE_H
#define KW_CLUSTER_TOPOLOGY_LEASE_H

/* A metadata node sends heartbeats. A proxy that misses three can no longer rely on its slot map being current. */
enum { KW_HEARTBEAT_MS = 200, KW_HEARTBEAT_OVERDUE_MS = 3 * KW_HEARTBEAT_MS };

/*
 * The family lease is how long a proxy may use its key families without confirming them (see
 * proxy/meta/family_lease.c). The leader expires a proxy only after it has been silent for longer than that.
 */
enum {
    KW_FAMILY_LEASE_MS = 5000,
    KW_FAMILY_LEASE_SLACK_MS = 500, /* for clocks that run at different rates */
    KW_PROXY_EXPIRY_S = 30,
};

#endif
