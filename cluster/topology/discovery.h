/*
 * Discovery: finds the nodes of the cluster and keeps the topology up to date. It has a control link to every known
 * node. In each round it sends `CLUSTER NODES` to all at once, merges their views (topology_merge.c), and publishes the
 * topology when it has changed.
 *
 * It begins with the seeds, which may all be down, and runs until it is closed. Rounds come faster after a lost link,
 * after kw_discovery_refresh_soon(), and while slots have no working owner. A node that does not answer delays no one.
 * Once there is a good topology, it is not destroyed by nodes of another cluster, nor by nodes that have lost their
 * configuration. When no node answers, the last topology stays, with its nodes marked as unreachable.
 *
 * Nodes are connected to by the addresses in CLUSTER NODES, so the names of seeds matter only at the start. A seed may
 * turn out to be no Redis node but a keyway-proxy, perhaps this one, or a Sentinel. It is ignored then, with a line in
 * the log.
 *
 * Thread of the loop. The number of nodes is limited by KW_TOPO_NODES_MAX, the size of a reply by the control link.
 */
#ifndef KW_CLUSTER_TOPOLOGY_DISCOVERY_H
#define KW_CLUSTER_TOPOLOGY_DISCOVERY_H

#include <stdbool.h>
#include <stddef.h>
#include <uv.h>

#include "cluster/topology/control_link.h"
#include "cluster/topology/topology.h"

struct kw_discovery;
struct redisReply;

struct kw_discovery_options {
    const char *seeds;           /* see cluster/topology/seeds.h; NULL: none, and kw_discovery_hint() names the nodes */
    const char *user;            /* NULL or "": the default user */
    const char *password;        /* NULL or "": no AUTH */
    unsigned refresh_ms;         /* between rounds while all nodes work; 0: 1000 */
    unsigned connect_timeout_ms; /* 0: 500 */
    unsigned command_timeout_ms; /* a node that is silent for longer counts as unreachable; 0: 1000 */
    /* A sentence for the log that states the impact of failing to authenticate to a node. Static, or NULL. */
    const char *auth_impact;
    /* This process's `run_id`, to recognise a seed that leads back to it; NULL: it is not a proxy. */
    const char *own_id;
    /*
     * Runs when none of the seeds is a Redis node, so that there will be no topology. Never runs from within a call of
     * this header. May be NULL.
     */
    void (*on_stranded)(void *ctx);
    /*
     * Runs for each new topology. It is borrowed: kw_topology_ref() keeps it. Never runs from within a call of this
     * header.
     */
    void (*on_topology)(void *ctx, struct kw_topology *topo);
    /*
     * Gets each node's reply to `COMMAND`, once for each time it is connected. A negative result is logged. NULL:
     * COMMAND is not sent.
     */
    int (*learn)(void *ctx, const struct redisReply *reply);
    void *ctx;
};

/* Makes a discovery; copies the options. Returns 0, or KW_EINVALID when `seeds` is not a valid list. */
int kw_discovery_new(struct kw_discovery **out, uv_loop_t *loop, const struct kw_discovery_options *opts);

/* Begins to connect. Call it once. */
void kw_discovery_start(struct kw_discovery *d);

/*
 * Starts a round as soon as possible: now, or 50 ms after the last one began. Further calls until then have no effect.
 * For MOVED, lost links and the like.
 */
void kw_discovery_refresh_soon(struct kw_discovery *d);

/*
 * Adds a view from outside the cluster: that of the metadata service. Which node is "myself" in it does not matter.
 * Takes ownership; NULL removes it. The view is merged now, and from then on together with those of the nodes. It
 * serves for nodes that have not answered yet. A later configuration epoch of any node overrides it, and it makes no
 * node count as reachable. A round begins at once.
 */
void kw_discovery_hint(struct kw_discovery *d, struct kw_topo_view *view);

/*
 * Marks a node as fenced (or only `leaving`) from now on, until another is, or NULL, or a majority was needed for half
 * a minute. `done` (may be NULL) runs once, later, when the topology that was published last respects it.
 */
void kw_discovery_fence(struct kw_discovery *d, const char *id, bool leaving, void (*done)(void *ctx), void *ctx);

/*
 * While `on`, nothing is sent to any node unless a majority of the primaries answers: then a primary that was replaced
 * meanwhile cannot be the only one that is heard. For times without the metadata service. The first answers must
 * come within KW_LEASE_CONFIRM_MS (lease.h).
 */
void kw_discovery_need_majority(struct kw_discovery *d, bool on);

/* Asks a node for INFO, by its control link. Returns as kw_control_link_command does. */
int kw_discovery_info(struct kw_discovery *d, const struct kw_topo_node *node, kw_control_link_reply_fn *fn, void *ctx);

/* Sets the credentials for future connections. Copied. */
void kw_discovery_set_auth(struct kw_discovery *d, const char *user, const char *password);

/*
 * Closes all links. Of the callbacks only `closed` still runs (it may be NULL): from the loop, when all memory is freed
 * and `d` is gone.
 */
void kw_discovery_close(struct kw_discovery *d, void (*closed)(void *ctx), void *ctx);

/* Checks a list of seeds for the configuration. Returns 0, or KW_EINVALID with the reason in `why`. Any thread. */
int kw_discovery_seeds_check(const char *seeds, char *why, size_t why_len);

#endif
