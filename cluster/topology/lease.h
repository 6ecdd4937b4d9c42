/*
 * How long a proxy may go on without news of the metadata service, and how long the leader therefore waits for a proxy
 * that does not confirm a fence (a lease: Gray and Cheriton, 1989). Three parties count on each other's times:
 *
 *   a metadata node     tells its watchers each KW_LEASE_ALIVE_MS that it lives, and at once when it has lost its
 * leader a proxy             has lost the service after KW_LEASE_OVERDUE_MS without that. Then it holds all requests,
 * unless most primaries answer within KW_LEASE_CONFIRM_MS: they will name a new primary the leader          promotes a
 * replica when both have passed
 *
 * All are durations on monotonic clocks.
 */
#ifndef KW_CLUSTER_TOPOLOGY_LEASE_H
#define KW_CLUSTER_TOPOLOGY_LEASE_H

enum {
    KW_LEASE_ALIVE_MS = 200,
    KW_LEASE_OVERDUE_MS = 3 * KW_LEASE_ALIVE_MS,
    KW_LEASE_CONFIRM_MS = 500,
    KW_LEASE_SLACK_MS = 300, /* for the proxy's next round of questions, and for its workers to hear of it */
};

/* The proxy may follow a metadata node that is cut off too, and that notices after two election timeouts at most. */
static inline unsigned kw_lease_ms(unsigned election_ms) {
    unsigned noticed_ms = 2 * election_ms > KW_LEASE_OVERDUE_MS ? 2 * election_ms : KW_LEASE_OVERDUE_MS;
    return noticed_ms + KW_LEASE_CONFIRM_MS + KW_LEASE_SLACK_MS;
}

#endif
