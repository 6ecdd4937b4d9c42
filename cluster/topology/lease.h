/*
 * The proxy lease (Gray and Cheriton, 1989): how long a proxy may run without contact with the metadata service, and
 * therefore how long the leader waits for a proxy that does not confirm a fence.
 *
 *   - A metadata node sends a heartbeat every KW_LEASE_ALIVE_MS, and reports immediately when it loses its leader.
 *   - A proxy considers the service lost after KW_LEASE_OVERDUE_MS without one. It then holds all requests, unless
 *     a majority of the primaries, which would report a new primary, replies within KW_LEASE_CONFIRM_MS.
 *   - The leader promotes a replica only after both periods have passed.
 *
 * All values are durations on monotonic clocks.
 */
#ifndef KW_CLUSTER_TOPOLOGY_LEASE_H
#define KW_CLUSTER_TOPOLOGY_LEASE_H

enum {
    KW_LEASE_ALIVE_MS = 200,
    KW_LEASE_OVERDUE_MS = 3 * KW_LEASE_ALIVE_MS,
    KW_LEASE_CONFIRM_MS = 500,
    KW_LEASE_SLACK_MS = 300, /* for the proxy's next discovery round, and to notify its workers */
};

/*
 * The family lease is separate and longer: how long a proxy may use its key families without confirming them (see
 * proxy/meta/family_lease.c). The leader expires a proxy only after it has been silent for longer than that.
 */
enum {
    KW_FAMILY_LEASE_MS = 5000,
    KW_FAMILY_LEASE_SLACK_MS = 500, /* for clocks that run at different rates */
    KW_PROXY_EXPIRY_S = 30,
};

/* The proxy's metadata node may be partitioned too, and takes up to two election timeouts to detect that. */
static inline unsigned kw_lease_ms(unsigned election_ms) {
    unsigned noticed_ms = 2 * election_ms > KW_LEASE_OVERDUE_MS ? 2 * election_ms : KW_LEASE_OVERDUE_MS;
    return noticed_ms + KW_LEASE_CONFIRM_MS + KW_LEASE_SLACK_MS;
}

#endif
