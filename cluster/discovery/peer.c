/*
 * Polls one node for discovery. On connect, INFO metadata shows whether the peer is a proxy. If it is not, the peer is
 * queried for its server profile (HELLO, CLIENT INFO, INFO server). The first few peers are also queried for their view
 * (CLUSTER NODES) and their commands (COMMAND), and the others only for their ID. The peer has an ID while the link is
 * up and its replies are valid. Any failure clears the ID and the view and is logged; the link reconnects
 * automatically.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/printable.h"
#include "base/warning.h"
#include "cluster/discovery/internal.h"
#include "cluster/redis_reply.h"

enum { SIZE_LIMITS_MS = 5000 }; /* between queries for a node's size limits */

/* Suggested fixes, by a substring of the error. The first match wins. */
static const struct {
    const char *word, *help;
} remedies[] = {
    {KW_WARNING_TEXT("WRONGPASS"), "Correct 'cluster-username' and 'cluster-password'."},
    {KW_WARNING_TEXT("invalid password"), "Correct 'cluster-username' and 'cluster-password'."},
    {KW_WARNING_TEXT("NOAUTH"), "The node requires a password. Set 'cluster-password'."},
    {KW_WARNING_TEXT("NOPERM"), "Grant 'cluster-username' the missing permissions. ACL LOG on the node lists them."},
    {KW_WARNING_TEXT("DENIED"), "The node is in protected mode. Set a password on the node and in 'cluster-password'."},
    {KW_WARNING_TEXT("max number of clients"),
     "Raise 'maxclients' on the node, or run CLIENT LIST there to see what uses its connections."},
    {KW_WARNING_TEXT("name not resolved"), "Check DNS and /etc/hosts on this host, or use the node's IP address."},
    {KW_WARNING_TEXT("connection refused"),
     "Start the node, or remove it from 'cluster-nodes' if it no longer exists."},
    {KW_WARNING_TEXT("no connection within"),
     "Check that its host is running and that no firewall blocks the connection."},
    {KW_WARNING_TEXT("unreachable"), "Check that its host is running and that no firewall blocks the connection."},
    {KW_WARNING_TEXT("no reply within"), "Check the node's SLOWLOG, and the CPU, memory and disk of its host."},
    {KW_WARNING_TEXT("no response to PING"), "Check the node's SLOWLOG, and the CPU, memory and disk of its host."},
    {KW_WARNING_TEXT("too many open files"),
     "This process is out of file descriptors. Raise its limit (`ulimit -n`, or LimitNOFILE= with systemd)."},
    {"", "Check the node's log."},
};

/* Logs a problem when it starts, when its cause changes, and periodically while it lasts. */
static void warn_failure(struct kw_discovery_peer *peer, const char *what, const char *why) {
    char subject[KW_TOPO_HOST_MAX + 32];
    size_t row = 0;
    while (!strcasestr(why, remedies[row].word)) row++;
    snprintf(subject, sizeof(subject), "node %s:%u", peer->host, peer->port);
    size_t len = strlen(why);
    if (len > 0 && why[len - 1] == '.') len--; /* Redis ends some errors with a period. */
    const char *impact = strstr(remedies[row].help, "'cluster-password'") ? peer->d->opts.auth_impact : NULL;
    kw_warning_ongoing(subject, 0, "%s: %.*s. %s%s%s", what, (int)len, why, impact ? impact : "", impact ? " " : "",
                       remedies[row].help);
    peer->warned = true;
}

static void recovered(struct kw_discovery_peer *peer) {
    char subject[KW_TOPO_HOST_MAX + 32];
    if (!peer->warned) return;
    peer->warned = false;
    snprintf(subject, sizeof(subject), "node %s:%u", peer->host, peer->port);
    uint64_t lasted_ms = kw_warning_clear(subject);
    kw_log(KW_LOG_NOTICE, "%s: Responding again after %.1fs.", subject, (double)lasted_ms / 1000);
}

/* Replaces the peer's view and ID. Takes ownership of `view`, which may be NULL. Returns true if either changed. */
static bool set_view(struct kw_discovery_peer *peer, struct kw_topology_view *view) {
    bool same = peer->view && view ? kw_topology_view_equal(peer->view, view) : !view && !peer->id[0];
    kw_topology_view_free(peer->view);
    peer->view = view;
    peer->viewed_us = kw_clock_us();
    snprintf(peer->id, sizeof(peer->id), "%s", view ? kw_topology_view_self_id(view) : "");
    return !same;
}

/* Ignores a peer that is not a Redis Cluster node, and logs what it is. Reports if no valid seed is left. */
static void ignore_peer(struct kw_discovery_peer *peer, const char *what) {
    kw_log(KW_LOG_WARNING, "Ignoring %s%s:%u, which is %s, not a Redis Cluster node.%s",
           peer->seed ? "seed node " : "node ", peer->host, peer->port, what,
           peer->seed ? " List only Redis Cluster nodes in 'cluster-nodes'." : "");
    peer->ignored = peer->decided = true;
    peer->wanted = false;
    kw_discovery_on_peer_done(peer, true);
    struct kw_discovery *d = peer->d;
    if (!d->opts.on_no_valid_seed || d->current || d->hint) return;
    for (int i = 0; i < d->seed_count; i++) {
        const struct kw_discovery_peer *seed = kw_discovery_find_peer(d, d->seeds[i].host, d->seeds[i].port);
        if (!seed || !seed->ignored) return;
    }
    d->opts.on_no_valid_seed(d->opts.ctx);
}

/* Handles an error reply to a CLUSTER subcommand. Returns true if the topology may be affected. */
static bool handle_error(struct kw_discovery_peer *peer, const char *what, const redisReply *reply) {
    if (strstr(reply->str, "cluster support disabled")) {
        recovered(peer);
        ignore_peer(peer, "a standalone server (set 'cluster-enabled yes', or move its data with `keyway-cli import`)");
        return set_view(peer, NULL);
    }
    /* The node is alive but running a long script, so keep its view. */
    if (kw_redis_reply_is_error(reply, "BUSY ")) return false;
    warn_failure(peer, what, reply->str);
    return set_view(peer, NULL);
}

/* Parses the reply to CLUSTER NODES into a view. Returns true if the topology may be affected. */
static bool handle_nodes_reply(struct kw_discovery_peer *peer, const redisReply *reply) {
    if (reply->type == REDIS_REPLY_ERROR) return handle_error(peer, "CLUSTER NODES failed", reply);
    struct kw_topology_view *view = NULL;
    int rc = KW_EPROTOCOL;
    if (reply->type == REDIS_REPLY_STRING) {
        kw_discovery_stats.poll_bytes += reply->len;
        rc = kw_topology_view_parse(&view, reply->str, (size_t)reply->len, kw_control_link_address(peer->link));
    }
    if (rc != 0) {
        warn_failure(peer, "Cannot parse the reply to CLUSTER NODES", kw_error_text(rc));
        return set_view(peer, NULL);
    }
    bool was_mixed = peer->mixed;
    peer->mixed = kw_topology_view_unusable_address(view, 0) != NULL;
    if (peer->mixed && !was_mixed) {
        kw_log(KW_LOG_WARNING,
               "Node %s:%u reports unusable addresses because the cluster mixes Valkey and Redis nodes, which is "
               "unsupported. The Redis nodes may be unreachable. Remove the nodes that run the other product.",
               peer->host, peer->port);
    }
    recovered(peer);
    return set_view(peer, view);
}

static void on_nodes(void *ctx, const redisReply *reply) {
    struct kw_discovery_peer *peer = ctx;
    KW_ASSERT(peer->polling);
    KW_ASSERT(peer->polled_round != peer->d->round || peer->d->waiting > 0);
    peer->polling = false;
    if (peer->polled_round == peer->d->round) peer->d->waiting--;
    if (!reply) return; /* the link is down: on_down reports it, or we are closing */
    peer->decided = true;
    if (peer->ignored) return;
    bool changed = handle_nodes_reply(peer, reply);
    peer->wanted = !peer->view && !peer->ignored;
    if (changed && peer->view) kw_discovery_follow_up(peer);
    kw_discovery_on_peer_done(peer, changed);
}

/* Sends a command with at most one argument. Callers may ignore a failure, because on_down reports a lost link. */
static bool query(struct kw_discovery_peer *peer, const char *command, const char *argument,
                  kw_control_link_reply_fn *fn) {
    const char *argv[] = {command, argument};
    return kw_control_link_command(peer->link, fn, peer, argument ? 2 : 1, argv, NULL) == 0;
}

static bool send_cluster(struct kw_discovery_peer *peer, const char *subcommand, kw_control_link_reply_fn *fn) {
    return !peer->polling && peer->identified && !peer->ignored && query(peer, "CLUSTER", subcommand, fn);
}

bool kw_discovery_peer_poll(struct kw_discovery_peer *peer) {
    if (!send_cluster(peer, "NODES", on_nodes)) return false;
    peer->polling = true;
    peer->polled_round = peer->d->round;
    peer->polled_ms = kw_clock_ms();
    peer->d->waiting++;
    kw_discovery_stats.polls++;
    return true;
}

/* Returns true if the topology has this node at the peer's address, or if there is no topology yet. */
static bool is_expected(const struct kw_discovery_peer *peer, const char *id) {
    const struct kw_topology *topo = peer->d->current;
    int index = topo ? kw_topology_find_id(topo, id) : -1;
    return !topo || (index >= 0 && strcmp(topo->nodes[index].addr, peer->addr) == 0);
}

/* Only a view can explain an unexpected ID, and only a view can clear a failure of CLUSTER NODES. */
static void on_id(void *ctx, const redisReply *reply) {
    struct kw_discovery_peer *peer = ctx;
    if (!reply || peer->ignored || peer->wanted) return;
    bool is_id = reply->type == REDIS_REPLY_STRING && reply->len == KW_TOPO_ID_LEN;
    bool denied = kw_redis_reply_is_error(reply, "NOPERM");
    if (is_id ? kw_discovery_peer_is(peer, reply->str) : denied && peer->id[0]) return;
    peer->decided = true;
    if (reply->type == REDIS_REPLY_ERROR && !denied) {
        kw_discovery_on_peer_done(peer, handle_error(peer, "CLUSTER MYID failed", reply));
    } else if (is_id && !peer->id[0] && is_expected(peer, reply->str)) {
        memcpy(peer->id, reply->str, sizeof(peer->id));
        recovered(peer);
        kw_discovery_on_peer_done(peer, true);
    } else {
        peer->wanted = true;
        kw_discovery_refresh_soon(peer->d);
    }
}

static void on_size_limits(void *ctx, const redisReply *reply) {
    struct kw_discovery_peer *peer = ctx;
    if (kw_redis_reply_is_error(reply, "NOPERM")) peer->limits_due_ms = UINT64_MAX;
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ARRAY)) return;
    peer->size_limits = kw_size_limits_parse(reply);
    struct kw_size_limits lowest = {0};
    for (unsigned i = 0; i < peer->d->peer_count; i++) {
        const struct kw_discovery_peer *other = peer->d->peers[i];
        if (!other->ignored) lowest = kw_size_limits_lowest(lowest, other->size_limits);
    }
    kw_size_limits_publish(lowest);
}

/* Only a proxy sends other programs' requests. */
static void query_size_limits(struct kw_discovery_peer *peer) {
    const char *argv[] = {"CONFIG", "GET", "proto-max-bulk-len", "client-query-buffer-limit"};
    if (!peer->d->own_id[0] || !peer->identified || peer->ignored || kw_clock_ms() < peer->limits_due_ms) return;
    peer->limits_due_ms = kw_clock_ms() + SIZE_LIMITS_MS;
    (void)kw_control_link_command(peer->link, on_size_limits, peer, KW_ARRAY_LEN(argv), argv, NULL);
}

void kw_discovery_peer_check(struct kw_discovery_peer *peer) {
    query_size_limits(peer);
    (void)send_cluster(peer, "MYID", on_id);
}

static void read_server_info(struct kw_discovery_peer *peer, const char *info) {
    bool is_valkey = kw_redis_reply_info_find(info, "valkey_version") != NULL;
    const char *field = is_valkey ? "valkey_version" : "redis_version";
    if (kw_redis_reply_info_is(info, "redis_mode", "sentinel")) {
        ignore_peer(peer, "a Sentinel");
    } else if (kw_redis_reply_info_is(info, "keyway_role", "meta")) {
        ignore_peer(peer, "a metadata node (use 'meta-nodes' for those)");
    } else if (kw_redis_reply_info_find(info, field)) {
        snprintf(peer->server_name, sizeof(peer->server_name), is_valkey ? "valkey" : "redis");
        char version[sizeof(peer->server_version)];
        kw_redis_reply_info_text(info, field, version, sizeof(version));
        kw_printable_copy(peer->server_version, sizeof(peer->server_version), kw_arg_of(version));
        kw_discovery_on_peer_done(peer, true);
    }
}

static void on_hello(void *ctx, const redisReply *reply) {
    kw_server_profile_parse_hello(&((struct kw_discovery_peer *)ctx)->profile, reply);
}

static void on_client_info(void *ctx, const redisReply *reply) {
    kw_server_profile_parse_client(&((struct kw_discovery_peer *)ctx)->profile, reply);
}

static void on_commands(void *ctx, const redisReply *reply) {
    struct kw_discovery_peer *peer = ctx;
    if (!reply || peer->ignored) return;
    if (reply->type == REDIS_REPLY_ERROR) {
        peer->described = false;
        kw_log(KW_LOG_WARNING,
               "COMMAND failed on node %s:%u (%s). The proxy cannot discover that node's module commands. Allow "
               "'cluster-username' to run COMMAND.",
               peer->host, peer->port, reply->str);
        return;
    }
    int rc = peer->d->opts.learn(peer->d->opts.ctx, reply);
    if (rc < 0) {
        kw_log(KW_LOG_WARNING,
               "Cannot parse the reply to COMMAND from node %s:%u (%s). The proxy cannot discover that node's module "
               "commands.",
               peer->host, peer->port, kw_error_text(rc));
    }
}

static void query_commands(struct kw_discovery_peer *peer) {
    if (peer->d->opts.learn && !peer->described) peer->described = query(peer, "COMMAND", NULL, on_commands);
}

/* Returns true if COMMAND was sent to a node with the same version and modules. Its reply is slow to parse. */
static bool has_described_twin(const struct kw_discovery_peer *peer) {
    for (unsigned i = 0; peer->profile.name[0] && i < peer->d->peer_count; i++) {
        const struct kw_discovery_peer *other = peer->d->peers[i];
        if (other->described && strcmp(other->server_name, peer->server_name) == 0 &&
            strcmp(other->server_version, peer->server_version) == 0 &&
            strcmp(other->profile.modules[0], peer->profile.modules[0]) == 0)
            return true;
    }
    return false;
}

static void on_server_info(void *ctx, const redisReply *reply) {
    struct kw_discovery_peer *peer = ctx;
    if (!reply) return;
    if (reply->type == REDIS_REPLY_STRING) read_server_info(peer, reply->str);
    if (!peer->ignored && !has_described_twin(peer)) query_commands(peer);
}

/* Sends the initial queries. The version comes before the topology, so that the first client sees the correct one. */
static void query_node(struct kw_discovery_peer *peer) {
    (void)query(peer, "HELLO", NULL, on_hello);
    (void)query(peer, "CLIENT", "INFO", on_client_info);
    (void)query(peer, "INFO", "server", on_server_info);
    peer->limits_due_ms = 0;
    query_size_limits(peer);
    if (kw_discovery_is_sampled(peer->d)) {
        kw_discovery_peer_check(peer);
    } else {
        (void)kw_discovery_peer_poll(peer);
        query_commands(peer);
    }
}

/* Only a proxy has this INFO section. */
static void on_metadata(void *ctx, const redisReply *reply) {
    struct kw_discovery_peer *peer = ctx;
    if (!reply) return;
    peer->identified = true;
    if (kw_redis_reply_info_find(kw_redis_reply_string(reply), "proxy_id")) {
        bool is_self = peer->d->own_id[0] && kw_redis_reply_info_is(reply->str, "proxy_id", peer->d->own_id);
        ignore_peer(peer, is_self ? "this keyway-proxy itself" : "another keyway-proxy");
    } else {
        query_node(peer);
    }
}

static void on_up(void *ctx) {
    struct kw_discovery_peer *peer = ctx;

    kw_log(KW_LOG_VERBOSE, "Opened a control connection to %s:%u.", peer->host, peer->port);
    peer->ignored = false;
    (void)query(peer, "INFO", "metadata", on_metadata);
    const char *name[] = {"CLIENT", "SETNAME", peer->d->opts.client_name};
    if (name[2]) (void)kw_control_link_command(peer->link, NULL, NULL, KW_ARRAY_LEN(name), name, NULL);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *why, bool was_up) {
    struct kw_discovery_peer *peer = ctx;
    warn_failure(peer, was_up ? "Connection lost" : "Cannot connect", why);
    bool is_first = !peer->decided; /* the merge connects to the next nodes */
    peer->decided = true;
    peer->identified = peer->described = peer->wanted = false;
    bool changed = set_view(peer, NULL);
    kw_discovery_on_peer_done(peer, changed || was_up || is_first);
    if (was_up) kw_discovery_refresh_soon(peer->d);
}

struct kw_discovery_peer *kw_discovery_peer_new(struct kw_discovery *d, const char *host, unsigned port, bool seed) {
    struct kw_discovery_peer *peer = kw_calloc(1, sizeof(*peer));
    peer->d = d;
    peer->seed = seed;
    peer->port = port;
    snprintf(peer->host, sizeof(peer->host), "%s", host);
    snprintf(peer->addr, sizeof(peer->addr), "%s:%u", host, port);
    peer->link = kw_control_link_new(d->loop, &(struct kw_control_link_options){
                                                  .host = peer->host,
                                                  .port = port,
                                                  .auth = &d->auth,
                                                  .connect_timeout_ms = d->opts.connect_timeout_ms,
                                                  .command_timeout_ms = d->opts.command_timeout_ms,
                                                  .on_up = on_up,
                                                  .on_down = on_down,
                                                  .ctx = peer,
                                              });
    return peer;
}

bool kw_discovery_peer_is(const struct kw_discovery_peer *peer, const char *id) {
    return peer && peer->id[0] && strcmp(peer->id, id) == 0;
}

static void on_link_closed(void *ctx) {
    struct kw_discovery_peer *peer = ctx;
    KW_ASSERT(!peer->polling);
    kw_topology_view_free(peer->view);
    kw_free(peer);
}

void kw_discovery_peer_close(struct kw_discovery_peer *peer) {
    KW_ASSERT(!peer->closing);
    peer->closing = true;
    kw_control_link_close(peer->link, on_link_closed, peer);
}
