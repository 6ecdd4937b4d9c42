/*
 * Watches the health of the Redis nodes, from this process's point of view. Each node has one lasting connection, on
 * which it is sent a PING ten times a second and INFO once a second. When an answer is late or the connection ends, new
 * connections are tried: a refused one proves that the process has ended. After kill -9 of a process with much memory
 * the old connections end late, and while a saving child lives they do not end at all.
 *
 * A node that rejects the login or the TLS handshake is alive, so its health is UP. `access` says what is wrong.
 *
 * Thread of the loop. Callbacks never run inline.
 */
#ifndef KW_CLUSTER_TOPOLOGY_PROBER_H
#define KW_CLUSTER_TOPOLOGY_PROBER_H

#include <stdint.h>
#include <uv.h>

#include "cluster/topology/access.h"
#include "cluster/topology/control_link.h"
#include "cluster/topology/node_info.h"
#include "cluster/topology/topology.h"

struct kw_prober;

struct kw_probe_target {
    const char *id, *host; /* borrowed for the call */
    unsigned port;
};

/* What is known of one node. */
struct kw_probe {
    char id[KW_TOPO_ID_LEN + 1];
    char host[KW_TOPO_HOST_MAX + 1];
    unsigned port;
    enum kw_health health;
    struct kw_node_info info; /* as it was at info_ms or later */
    uint64_t info_ms;         /* monotonic; 0: there was no answer yet, or the process has ended since */
    uint64_t told_ms;         /* when that answer came */
    uint64_t unlinked_ms;     /* since when a replica has had no link to its primary; 0: it has one, or is none */
    long long offset_before;  /* info.offset as it was an INFO earlier: about a second */
    int save_points;          /* 1: it has some; -1: none; 0: not known */
    uint64_t asked_ms;        /* since when an answer to kw_prober_ask is awaited; 0: none is */
    struct kw_access access;  /* the result of the last conclusive check; rechecked every two seconds */
    bool access_pending;      /* no check has concluded on the current connection */
    bool never_replied;       /* it accepts connections, but has never replied to this process */
};

struct kw_prober_options {
    const struct kw_control_link_auth *auth; /* borrowed until the prober is closed */
    const long long *down_after_ms;          /* borrowed; silence that counts; read each time */
    /* The health of a node has changed, or an INFO that kw_prober_ask wanted has come. */
    void (*on_news)(void *ctx, const struct kw_probe *probe);
    void *ctx;
};

struct kw_prober *kw_prober_new(uv_loop_t *loop, const struct kw_prober_options *options);
/* From now on watches these nodes and no others. */
void kw_prober_follow(struct kw_prober *prober, const struct kw_probe_target *targets, unsigned count);
/* Borrowed until the next turn of the loop; NULL: it is not watched. */
const struct kw_probe *kw_prober_find(const struct kw_prober *prober, const char *id);
/* Asks the node for INFO now. No news comes when it is not connected. */
void kw_prober_ask(struct kw_prober *prober, const char *id);
/* Sends a command on the node's connection; see kw_control_link_command. KW_EUNREACHABLE also for an unknown node. */
int kw_prober_command(struct kw_prober *prober, const char *id, kw_control_link_reply_fn *fn, void *ctx, int argc,
                      const char **argv, const size_t *argv_len);
/* `closed` runs from the loop, when all memory is freed. */
void kw_prober_close(struct kw_prober *prober, void (*closed)(void *ctx), void *ctx);

#endif
