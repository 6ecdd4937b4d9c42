/*
 * Monitors the health of the Redis nodes from this process. Each node has a persistent connection that carries ten
 * PINGs and one INFO per second. When a reply is late or the connection closes, the prober tries new connections: a
 * refused one proves that the process has exited. Existing connections are not enough, because they close late after
 * kill -9 of a large process, and not at all while a forked child is saving.
 *
 * The first such connection that succeeds stays open, unused, until the node replies. The node's kernel
 * acknowledges its keepalive probes even while the process is stalled, which tells a busy node from a lost host.
 *
 * A node that rejects the login or the TLS handshake is alive, so its health is UP. `access` describes the problem.
 *
 * Each connection also checks the node's ID. If another node has taken over the address, the monitored one is GONE, and
 * no command is sent there.
 *
 * Runs on the event loop's thread. Callbacks never run inline.
 */
#pragma once

#include <uv.h>

#include "cluster/nodes/control_link.h"
#include "cluster/nodes/headroom.h"
#include "cluster/nodes/node_access.h"
#include "cluster/nodes/node_info.h"
#include "cluster/topology/topology.h"

struct kw_failure_detector;

struct kw_probe_target {
    const char *id, *host; /* borrowed for the call */
    unsigned port;
};

/* The observed state of one node. */
struct kw_probe {
    char id[KW_TOPO_ID_LEN + 1];
    char host[KW_TOPO_HOST_MAX + 1];
    unsigned port;
    enum kw_health health;
    bool busy;                    /* it is UNRESPONSIVE, but its host is not, and 'busy-timeout' has not passed */
    struct kw_node_info info;     /* as of info_ms or later */
    struct kw_cpu_meter cpu;      /* likewise */
    uint64_t info_ms;             /* monotonic; 0 if there was no reply yet, or the process has exited since */
    long long clock_ahead_us;     /* the node's Unix time minus this process's monotonic time; rather too low */
    uint64_t unlinked_ms;         /* when a replica lost its replication link; otherwise 0 */
    int save_points;              /* 1 if configured, -1 if not, 0 if unknown */
    uint64_t queried_ms;          /* send time of the pending kw_failure_detector_query(); 0 if none */
    struct kw_node_access access; /* the result of the last conclusive check; rechecked every two seconds */
    bool access_pending;          /* no check has concluded on the current connection */
    bool never_replied;           /* it accepts connections, but has never replied to this process */
    /* A restarted primary has loaded at least the writes up to this position from its append-only file. */
    struct kw_replication_position recovered;
};

struct kw_failure_detector_options {
    const struct kw_control_link_auth *auth; /* borrowed until the prober is closed */
    const long long *down_after_ms;          /* borrowed and reread on each check; timeout for UNRESPONSIVE */
    const long long *busy_timeout_ms;        /* likewise; for how long a node can be busy */
    struct kw_control_link_gate gate;        /* for the connections that kw_failure_detector_command() uses */
    /* Called when a node's health, access or lease changes, or a reply to kw_failure_detector_query() arrives. */
    void (*on_update)(void *ctx, const struct kw_probe *probe);
    void *ctx;
};

struct kw_failure_detector *kw_failure_detector_new(uv_loop_t *loop, const struct kw_failure_detector_options *options);
/* Replaces the set of monitored nodes. */
void kw_failure_detector_set_targets(struct kw_failure_detector *prober, const struct kw_probe_target *targets,
                                     unsigned count);
/* Returns the node's state, valid until the next loop iteration, or NULL if it is not monitored. */
const struct kw_probe *kw_failure_detector_find(const struct kw_failure_detector *prober, const char *id);
/* Sends INFO to the node now. on_update is not called if the node is disconnected. */
void kw_failure_detector_query(struct kw_failure_detector *prober, const char *id);
/* Sends a command on the node's connection; see kw_control_link_command. KW_EUNREACHABLE also for an unknown node. */
int kw_failure_detector_command(struct kw_failure_detector *prober, const char *id, kw_control_link_reply_fn *fn,
                                void *ctx, int argc, const char **argv, const size_t *argv_len);
/* Closes the prober. `closed` runs later, from the loop. */
void kw_failure_detector_close(struct kw_failure_detector *prober, void (*closed)(void *ctx), void *ctx);
