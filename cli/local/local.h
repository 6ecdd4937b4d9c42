/*
 * `keyway-cli local`: runs Redis nodes, metadata nodes and a proxy on this host, in one directory. Functions return
 * false after reporting an error on standard error, unless noted otherwise. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>
#include <limits.h>

#include "cli/connect/meta.h"
#include "cli/lib/local_state.h"
#include "cluster/slot_set.h"
#include "cluster/topology/topology.h"

/* The default ports, used if they are free. */
enum { KW_CLI_LOCAL_PROXY_PORT = 7379, KW_CLI_LOCAL_META_PORT = 7380 };

/* The distance from a node's client port to its cluster bus port, which is the Redis default, or to its Raft port. */
enum { KW_PORT_BUS_OFFSET = 10000, KW_PORT_RAFT_OFFSET = 10000 };

/* The command line. The `_given` flags distinguish explicit values from defaults. */
struct kw_cli_local_options {
    const char *dir;    /* borrowed from argv; shorter than PATH_MAX */
    const char *server; /* borrowed from argv; NULL for the default or the saved server */
    const char *bind;   /* borrowed from argv; the proxy's addresses, or NULL for loopback only */
    unsigned shards;
    unsigned replicas;
    unsigned spares; /* the least number of nodes to run outside the cluster */
    unsigned meta;   /* number of metadata nodes */
    unsigned port;   /* 0 for any free port */
    unsigned timeout_s;
    bool shards_given;
    bool replicas_given;
    bool meta_given;
    bool port_given;
    bool no_module;
    bool wipe;
};

/* Prints the status. Returns an enum kw_exit. */
int kw_cli_local_status(const char *dir, bool json);

/* ---- plan.c */

/* Loads the directory's state and validates the options against it, or creates a new state. */
bool kw_cli_local_plan(struct kw_cli_local_state *state, const struct kw_cli_local_options *options);

/* Chooses ports for `count` more Redis nodes, and saves the state. */
bool kw_cli_local_plan_spares(struct kw_cli_local_state *state, unsigned count);

/* ---- nodes.c */

/* The view that one Redis node has of itself and of the others. */
struct kw_cli_local_view {
    bool reachable;         /* if false, only `error` is valid */
    bool loading;           /* it is loading its data, so the fields after `error` are invalid */
    char error[256];        /* its first error reply, such as "NOAUTH ...", or "" */
    bool primary;           /* false for a replica */
    bool spare;             /* it is not in the cluster */
    bool state_ok;          /* cluster_state is ok */
    bool link_up;           /* the replication link is up; always true for a primary */
    bool peers_settled;     /* no known node is failing or in handshake */
    unsigned slots_ok;      /* slots that it considers served */
    unsigned slot_count;    /* slots that it owns */
    unsigned replica_count; /* connected replicas of a primary */
    uint16_t primary_port;  /* of a replica's primary; 0 if unknown */
    long long offset;       /* replication offset */
    char id[KW_TOPO_ID_LEN + 1];
    struct kw_slot_set slots;
};

/* Returns true if the node is healthy, and is either a spare or sees a healthy cluster. */
bool kw_cli_local_nodes_view_settled(const struct kw_cli_local_view *view);

/* The views of all nodes. Commands add and remove nodes, so only the cluster itself knows which ones belong to it. */
struct kw_cli_local_survey {
    struct kw_cli_local_view *views; /* one per node; the caller frees them */
    unsigned count;
    unsigned source;     /* index of the first primary with slots, whose view determines the members */
    bool knows_replicas; /* it lists every replica in that role; gossip takes a moment to spread a new one */
    unsigned shards, replicas, spares;
};

/* Queries the running nodes. Replaces `survey`, which must be zeroed or have an earlier result. */
void kw_cli_local_nodes_survey(struct kw_cli_local_survey *survey, const struct kw_cli_local_state *state);

/* Starts every node that is not running, and records each in the state file first. Adds their number to *started. */
bool kw_cli_local_nodes_start(struct kw_cli_local_state *state, unsigned *started);

/* Waits until every node has loaded its data. */
bool kw_cli_local_nodes_wait(const struct kw_cli_local_state *state, uint64_t deadline_ms);

/* Forms a cluster from the nodes, then sets and saves state->formed. Safe to repeat after an interruption. */
bool kw_cli_local_nodes_form(struct kw_cli_local_state *state, uint64_t deadline_ms);

/* Waits until every node is settled, and stores the last survey. */
bool kw_cli_local_nodes_converge(const struct kw_cli_local_state *state, struct kw_cli_local_survey *survey,
                                 uint64_t deadline_ms);

/* ---- metas.c. These do nothing if there are no metadata nodes. */

/* Checks that keyway-meta exists, its ports are free, and a majority of the nodes still have their data. */
bool kw_cli_local_metas_check(const struct kw_cli_local_state *state);

/* Like kw_cli_local_nodes_start, for the metadata nodes. Generates their secret on the first start. */
bool kw_cli_local_metas_start(struct kw_cli_local_state *state, unsigned *started);

/* Waits until all metadata nodes follow a leader, then sets and saves state->meta_formed. */
bool kw_cli_local_metas_wait(struct kw_cli_local_state *state, uint64_t deadline_ms);

/* Attaches the converged cluster, unless one is attached. The service then tracks its changes. */
bool kw_cli_local_metas_attach(const struct kw_cli_local_state *state, const struct kw_cli_local_survey *survey,
                               uint64_t deadline_ms);

/* Waits until the proxy has contacted the metadata service at or after `since_ms` (kw_clock_ms), and then for the
 * in-sync sets. */
bool kw_cli_local_metas_wait_registered(const struct kw_cli_local_state *state, uint64_t since_ms,
                                        uint64_t deadline_ms);

/* ---- proxy.c */

/* Checks that the proxy's port is free. */
bool kw_cli_local_proxy_check_port(const struct kw_cli_local_state *state);

/* Records the proxy in the state file and starts it. `bind` is as in struct kw_cli_local_options. */
bool kw_cli_local_proxy_start(struct kw_cli_local_state *state, const struct kw_cli_local_survey *survey,
                              const char *bind);

/* Connects to a local port, and logs in with KEYWAY_REQUIREPASS, which the proxy inherits. Reports no errors. */
redisContext *kw_cli_local_proxy_open(uint16_t port, unsigned timeout_ms);

/* Waits until a read and a write through the proxy reach every primary. Creates no keys. */
bool kw_cli_local_proxy_wait(const struct kw_cli_local_state *state, const struct kw_cli_local_survey *survey,
                             uint64_t deadline_ms);

/* Waits until the proxy accepts cross-slot writes. Returns at once if this cluster is not set up for them. */
bool kw_cli_local_proxy_wait_cross_slot(const struct kw_cli_local_state *state, uint64_t deadline_ms);

/* ---- process.c */

/* Finds a Keyway program in the same directory as keyway-cli. */
bool kw_cli_local_process_find_program(const char *name, char path[PATH_MAX]);

/* Finds keyway.so next to this program or in the installed library directory. Otherwise, warns and clears `path`. */
void kw_cli_local_process_find_module(char path[PATH_MAX]);

/*
 * Starts argv[0] in `cwd`. Before exec, stores it in `process` and saves `state`. The child has its own session, reads
 * /dev/null, appends its output to the file `log` in `cwd`, and inherits no other descriptors.
 */
bool kw_cli_local_process_start(struct kw_cli_local_state *state, struct kw_process *process, char *const argv[],
                                const char *cwd, const char *log);

/* Returns how many of the nodes are running. */
unsigned kw_cli_local_process_count_alive(const struct kw_cli_local_node *nodes, unsigned count);

/* Stops all processes with SIGTERM, then SIGKILL. Saves the state, and prints how many there were. */
bool kw_cli_local_process_stop_all(struct kw_cli_local_state *state);

/* ---- dir.c */

/* Like kw_cli_local_state_load, but reports every error except KW_EUNKNOWN. */
int kw_cli_local_dir_load(struct kw_cli_local_state *state);

/* Like kw_cli_local_state_lock, but reports errors. `verb` completes "Cannot ... DIR". */
int kw_cli_local_dir_lock(const char *dir, const char *verb);

/* Atomically writes a file with mode 0600. */
bool kw_cli_local_dir_write_private(const char *path, const char *text, size_t len);

/* Deletes the directories of the Redis and metadata nodes. A failure sets errno, and is not reported. */
bool kw_cli_local_dir_remove_nodes(const struct kw_cli_local_state *state);

/* ---- port.c */

/* Returns true if 127.0.0.1:port can be bound. Another process may still take it before the caller does. */
bool kw_cli_local_port_is_free(uint16_t port);

/* Returns a free port below the ephemeral range, or 0 if there is none. */
uint16_t kw_cli_local_port_find_any(void);

/* Checks that both ports of `what`, such as "Redis node", are free. */
bool kw_cli_local_port_check_pair(uint16_t port, uint16_t other, const char *what);
