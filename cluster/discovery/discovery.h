/*
 * Discovers the cluster's nodes and keeps the topology up to date. It has a control link to every known node. Each
 * round sends CLUSTER NODES to a few of them, merges their views (topology_merge.c), and publishes
 * any change. CLUSTER MYID shows whether the other nodes respond.
 *
 * Discovery starts from the seeds, which may all be down, and runs until it is closed. Rounds are more frequent after a
 * lost connection, after kw_discovery_refresh_soon(), and while a slot has no working owner. An unresponsive node does
 * not delay the others. Nodes of another cluster, or nodes that lost their configuration, cannot replace a good
 * topology. If no node responds, the last topology is kept, with its nodes marked unreachable.
 *
 * Connections use the addresses from CLUSTER NODES, so seed names matter only while no node responds. A seed that
 * turns out to be a keyway-proxy (possibly this one), a Sentinel or a standalone server is logged and ignored.
 *
 * Runs on the event loop's thread. KW_TOPO_NODES_MAX limits the number of nodes; the control link limits reply size.
 */
#pragma once

#include <uv.h>

#include "base/str.h"
#include "cluster/nodes/control_link.h"
#include "cluster/topology/topology.h"

/* The `client_name` of a proxy without 'meta-nodes', by which `keyway-cli attach` finds one. */
#define KW_DISCOVERY_UNMANAGED_PROXY "keyway-proxy-without-meta-nodes"

struct kw_discovery;
struct redisReply;

struct kw_discovery_options {
    const char *seeds; /* see cluster/topology/seeds.h; if NULL, kw_discovery_set_hint() supplies the nodes */
    /*
     * Names that lead to nodes whose address has changed, as a valid seed list, or NULL. While a node is missing,
     * every address of each name is tried, and nodes that have lost each other are sent CLUSTER MEET.
     */
    const char *names;
    /* Sends that command, and is required with `names`. The command is repeated for as long as it is needed. */
    void (*send_meet)(void *ctx, struct kw_control_link *link, int argc, const char **argv);
    const char *user;            /* NULL or "" for the default user */
    const char *password;        /* NULL or "" skips AUTH */
    unsigned refresh_ms;         /* between rounds while all nodes are healthy; default 1000 */
    unsigned connect_timeout_ms; /* default 500 */
    unsigned command_timeout_ms; /* a node is unreachable after this long without a reply; default 1000 */
    /*
     * Another process observes the cluster and supplies the hints. Only every tenth round then polls, unless the hint
     * is stale or disputed, a slot is migrating or unavailable, or Redis Cluster's own failover is on.
     */
    bool follows_hints;
    /* A sentence for the log that states the impact of failing to authenticate to a node. Static, or NULL. */
    const char *auth_impact;
    /* The name of the control links in the nodes' CLIENT LIST. Static, or NULL. */
    const char *client_name;
    /* This process's `run_id`, to detect a seed that points back to it. NULL if this is not a proxy. */
    const char *own_id;
    /* Called if no seed is a Redis node, so there will be no topology. Never runs inline. May be NULL. */
    void (*on_no_valid_seed)(void *ctx);
    /* Called with each new topology, which is borrowed; use kw_topology_ref() to keep it. Never runs inline. */
    void (*on_topology)(void *ctx, struct kw_topology *topo);
    /* Receives a reply to COMMAND from each kind of server. Errors are logged. If NULL, COMMAND is not sent. */
    int (*learn)(void *ctx, const struct redisReply *reply);
    void *ctx;
};

/* Creates a discovery and copies the options. Returns 0, or KW_EINVALID if `seeds` is invalid. */
int kw_discovery_new(struct kw_discovery **out, uv_loop_t *loop, const struct kw_discovery_options *opts);

/* Starts connecting. Call this once. */
void kw_discovery_start(struct kw_discovery *d);

/* Starts a round now, or 50 ms after the last one started. Calls are coalesced. Use this after MOVED or a lost link. */
void kw_discovery_refresh_soon(struct kw_discovery *d);

/* Returns true if a node's last view had an unusable address, as Valkey reports for a Redis 8 node. */
bool kw_discovery_has_unusable_address(const struct kw_discovery *d);

/* Has a later round poll the slot's owner. Use this when it has redirected or rejected a request. */
void kw_discovery_prefer_owner(struct kw_discovery *d, unsigned slot);

/*
 * Sets the metadata service's view of the cluster, or removes it if `view` is NULL. Takes ownership. Its "myself" node
 * is ignored, and its nodes must be sorted by ID. The view is included in every merge, and covers nodes that have not
 * replied yet. A higher configuration epoch from any node overrides it, and it never marks a node reachable. Starts a
 * round, unless `follows_hints` is set and the merge confirms the view.
 */
void kw_discovery_set_hint(struct kw_discovery *d, struct kw_topology_view *view);

/* While the hint may be stale, any replica may have joined its in-sync set, so none is reported as KW_SYNC_OUT. */
void kw_discovery_set_hint_stale(struct kw_discovery *d, bool stale);

/* The flag of kw_topo_node that a failover sets on the old primary. */
enum kw_fence { KW_FENCE_FENCED, KW_FENCE_SUSPECT, KW_FENCE_LEAVING };

/*
 * Sets that flag on a node until the next call. `id` may be NULL. `done` (may be NULL) runs once,
 * later, when the published topology reflects the fence.
 */
void kw_discovery_fence(struct kw_discovery *d, const char *id, enum kw_fence fence, void (*done)(void *ctx),
                        void *ctx);

/* Sends a command to a node on its control link. Returns the same values as kw_control_link_command(). */
int kw_discovery_command(struct kw_discovery *d, const struct kw_topo_node *node, kw_control_link_reply_fn *fn,
                         void *ctx, int argc, const char **argv);

/* Sets the credentials for future connections. Copied. */
void kw_discovery_set_auth(struct kw_discovery *d, const char *user, const char *password);

/* Closes all links. Only `closed` (may be NULL) still runs: from the loop, after `d` is freed. */
void kw_discovery_close(struct kw_discovery *d, void (*closed)(void *ctx), void *ctx);

/* Appends INFO fields with this process's cost of polling and merging. Thread-safe. */
void kw_discovery_print_stats(struct kw_str *out);

/* Validates a configured seed list. Returns 0, or KW_EINVALID with the reason in `why`. Thread-safe. */
int kw_discovery_seeds_check(const char *seeds, char *why, size_t why_len);
