/*
 * The topology that clients see: CLUSTER, READONLY, READWRITE and ASKING. A client on the cluster port sees a cluster
 * whose nodes are the proxies (cluster/proxies/proxies.h). Every proxy serves every slot, so the client is never
 * redirected.
 *
 * On the standalone port, the cluster commands fail as they do when cluster mode is disabled. Many clients probe with
 * them on connect, and would reject cross-slot commands themselves if they detected a cluster.
 *
 * The configured proxy list is process-wide. If there is none, each call builds a temporary list.
 */
#include <stdio.h>
#include <string.h>
#include <uv.h>

#include "cluster/proxies/proxies.h"
#include "cluster/proxies/proxy_watch.h"
#include "cluster/slot.h"
#include "cluster/topology/topology.h"
#include "proxy/commands/commands.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

enum { ID_SHOWN_BYTES = 256 };

/* The list of proxies as this client sees it. */
struct view {
    const struct kw_proxies *proxies;
    unsigned self; /* index of this proxy */
    /* Owned. Replaces the configured list if that is empty or some proxies are unreachable. */
    struct kw_proxies local_list;
};

struct local_address {
    char host[64];
    unsigned port;
};

/* Gets the address that the client connected to. */
static void get_local_address(struct kw_session *session, struct local_address *address) {
    const struct sockaddr_storage name = kw_stream_local(&session->stream);
    const union kw_address local = kw_address_of(&name);
    *address = (struct local_address){"127.0.0.1", session->worker->server->info.port};
    if (uv_ip_name(&local.any, address->host, sizeof(address->host)) == 0) address->port = ntohs(local.in.sin_port);
}

/*
 * Returns this proxy's index in the list, or -1. Matches by the address that the client connected to, then by the
 * `bind` address, then by port if the port is unique.
 */
static int find_self(struct kw_session *session, const struct kw_proxies *proxies, const char *host, unsigned port) {
    const char *bound = session->worker->server->address;
    char name[KW_SEED_HOST_MAX + 1];
    snprintf(name, sizeof(name), "%.*s", (int)(strrchr(bound, ':') - bound), bound);
    int index = kw_proxies_find(proxies, host, port);
    if (index < 0) index = kw_proxies_find(proxies, name, port);
    return index < 0 ? kw_proxies_find_port(proxies, port) : index;
}

static bool is_draining(const struct kw_session *session) {
    return atomic_load(&session->worker->server->drain_phase) != KW_DRAIN_OFF;
}

/* Copies the list without the absent proxies. `keep_self` decides about this one. Does nothing if all remain. */
static void exclude_absent(struct kw_proxies *out, const struct kw_limits *limits, int self, bool keep_self) {
    uint64_t absent[KW_PROXIES_WORDS], any = 0;
    for (int i = 0; i < KW_PROXIES_WORDS; i++) {
        absent[i] = atomic_load_explicit(&limits->absent_proxies[i], memory_order_relaxed);
        uint64_t self_bit = self >= 0 && self / 64 == i ? 1ULL << (self % 64) : 0;
        absent[i] = keep_self ? absent[i] & ~self_bit : absent[i] | self_bit;
        any |= absent[i];
    }
    if (any) kw_proxies_without(out, &limits->proxies, absent);
}

/* A draining proxy leaves its own slot map, but not the replies that describe "myself". It stays if no other is left.
 */
static void view_init(struct view *view, struct kw_session *session, bool is_slot_map) {
    const struct kw_limits *limits = kw_server_limits(session->worker->server);
    struct local_address local;
    get_local_address(session, &local);
    *view = (struct view){.proxies = &limits->proxies};
    /* The list has either TLS or plaintext ports, so it is useless to a client of the other kind. */
    if (limits->proxies.count == 0 || (session->stream.tls != NULL) != kw_tls_enabled_for(KW_TLS_PROXIES)) {
        kw_proxies_one(&view->local_list, local.host, local.port);
    } else {
        int self = find_self(session, &limits->proxies, local.host, local.port);
        exclude_absent(&view->local_list, limits, self, !is_slot_map || !is_draining(session));
    }
    if (view->local_list.count > 0) view->proxies = &view->local_list;
    int self = find_self(session, view->proxies, local.host, local.port);
    view->self = self < 0 ? 0 : (unsigned)self;
}

/* Returns false after writing an error if this is not a cluster client. */
static bool check_cluster_client(struct kw_command_call *call) {
    return !kw_handler_rejects_cluster_command(call->session, call->cmd, call->out);
}

/* READONLY, READWRITE and ASKING are no-ops, because the read-from setting routes reads for all clients. */
void kw_cluster_cmd_readonly(struct kw_command_call *call) {
    if (check_cluster_client(call)) kw_str_resp_simple(call->out, "OK");
}

static void print_slots(struct kw_command_call *call, const struct view *view) {
    kw_str_resp_array(call->out, view->proxies->count);
    for (unsigned i = 0; i < view->proxies->count; i++) {
        const struct kw_proxy *proxy = &view->proxies->list[i];
        kw_str_resp_array(call->out, 3);
        kw_str_resp_int(call->out, proxy->first_slot);
        kw_str_resp_int(call->out, proxy->last_slot);
        kw_str_resp_array(call->out, 4);
        kw_str_resp_text(call->out, proxy->host);
        kw_str_resp_int(call->out, proxy->port);
        kw_str_resp_text(call->out, proxy->id);
        kw_str_resp_map(call->out, call->resp, 0);
    }
}

static void print_shard_node(struct kw_command_call *call, const struct kw_proxy *proxy) {
    kw_str_resp_map(call->out, call->resp, proxy->named ? 8 : 7);
    kw_str_resp_named_text(call->out, "id", proxy->id);
    kw_str_resp_text(call->out, call->session->stream.tls ? "tls-port" : "port");
    kw_str_resp_int(call->out, proxy->port);
    kw_str_resp_named_text(call->out, "ip", proxy->host);
    kw_str_resp_named_text(call->out, "endpoint", proxy->host);
    if (proxy->named) kw_str_resp_named_text(call->out, "hostname", proxy->host);
    kw_str_resp_named_text(call->out, "role", "master");
    kw_str_resp_named_int(call->out, "replication-offset", 0);
    kw_str_resp_named_text(call->out, "health", "online");
}

static void print_shards(struct kw_command_call *call, const struct view *view) {
    kw_str_resp_array(call->out, view->proxies->count);
    for (unsigned i = 0; i < view->proxies->count; i++) {
        const struct kw_proxy *proxy = &view->proxies->list[i];
        kw_str_resp_map(call->out, call->resp, 2);
        kw_str_resp_text(call->out, "slots");
        kw_str_resp_array(call->out, 2);
        kw_str_resp_int(call->out, proxy->first_slot);
        kw_str_resp_int(call->out, proxy->last_slot);
        kw_str_resp_text(call->out, "nodes");
        kw_str_resp_array(call->out, 1);
        print_shard_node(call, proxy);
    }
}

/*
 * Line format: "id host:port@bus[,hostname] flags primary ping pong epoch link slots". There is no cluster bus, so its
 * port is 0. The epoch is the position in the list.
 */
static void print_nodes(struct kw_command_call *call, const struct view *view) {
    struct kw_str text = {0};
    for (unsigned i = 0; i < view->proxies->count; i++) {
        const struct kw_proxy *proxy = &view->proxies->list[i];
        kw_str_printf(&text, "%s %s:%u@0%s%s %smaster - 0 0 %u connected %u", proxy->id, proxy->host, proxy->port,
                      proxy->named ? "," : "", proxy->named ? proxy->host : "", i == view->self ? "myself," : "", i + 1,
                      proxy->first_slot);
        if (proxy->last_slot > proxy->first_slot) kw_str_printf(&text, "-%u", proxy->last_slot);
        kw_str_append_text(&text, "\n");
    }
    kw_str_resp_verbatim(call->out, call->resp, text.data, text.len);
    kw_str_deinit(&text);
}

/* The node count and epochs match CLUSTER NODES. The state and slot counts come from the Redis nodes. */
static void print_info(struct kw_command_call *call, const struct view *view) {
    const struct kw_topology *topology = call->session->worker->topology;
    struct kw_str text = {0};
    unsigned count = view->proxies->count;
    /* Slots of the Redis nodes, by the state of their owner. */
    unsigned owned = topology ? topology->owned_slots : 0, ok = 0, suspect = 0, failed = 0;
    for (unsigned i = 0; topology && i < topology->node_count; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        if (node->failed) {
            failed += node->slot_count;
        } else if (!node->reachable) {
            suspect += node->slot_count;
        } else {
            ok += node->slot_count;
        }
    }
    kw_str_printf(&text,
                  "cluster_state:%s\r\ncluster_slots_assigned:%u\r\ncluster_slots_ok:%u\r\ncluster_slots_pfail:%u\r\n"
                  "cluster_slots_fail:%u\r\ncluster_known_nodes:%u\r\ncluster_size:%u\r\ncluster_current_epoch:%u\r\n"
                  "cluster_my_epoch:%u\r\ncluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n"
                  "total_cluster_links_buffer_limit_exceeded:0\r\n",
                  owned == KW_SLOT_COUNT ? "ok" : "fail", owned, ok, suspect, failed, count, count, count,
                  view->self + 1);
    if (is_draining(call->session)) kw_str_append_text(&text, KW_PROXY_WATCH_DRAINING);
    kw_str_resp_verbatim(call->out, call->resp, text.data, text.len);
    kw_str_deinit(&text);
}

/* Returns true if argv[2] is a known node ID. Otherwise, writes an error. */
static bool check_node_id(struct kw_command_call *call, const struct view *view) {
    const struct kw_arg *id = &call->argv[2];
    if (kw_proxies_find_id(view->proxies, id->data, id->len) >= 0) return true;
    kw_str_resp_error(call->out, "ERR Unknown node %.*s", (int)(id->len > ID_SHOWN_BYTES ? ID_SHOWN_BYTES : id->len),
                      id->data);
    return false;
}

void kw_cluster_cmd_view(struct kw_command_call *call) {
    struct view view;
    if (!check_cluster_client(call)) return;
    unsigned handler = call->cmd->serving->handler;
    view_init(&view, call->session, handler == KW_HANDLER_cluster_slots || handler == KW_HANDLER_cluster_shards);
    KW_ASSERT(view.self < view.proxies->count);
    switch (handler) {
    case KW_HANDLER_cluster_slots: print_slots(call, &view); break;
    case KW_HANDLER_cluster_shards: print_shards(call, &view); break;
    case KW_HANDLER_cluster_nodes: print_nodes(call, &view); break;
    case KW_HANDLER_cluster_info: print_info(call, &view); break;
    case KW_HANDLER_cluster_myid: kw_str_resp_text(call->out, view.proxies->list[view.self].id); break;
    case KW_HANDLER_cluster_myshardid: kw_str_resp_text(call->out, view.proxies->list[view.self].shard); break;
    case KW_HANDLER_cluster_count_failure_reports:
        if (check_node_id(call, &view)) kw_str_resp_int(call->out, 0);
        break;
    default: /* REPLICAS and SLAVES */
        if (check_node_id(call, &view)) kw_str_resp_array(call->out, 0);
    }
    kw_proxies_deinit(&view.local_list);
}

/* Proxies do not connect to each other. */
void kw_cluster_cmd_links(struct kw_command_call *call) {
    if (check_cluster_client(call)) kw_str_resp_array(call->out, 0);
}

void kw_cluster_cmd_keyslot(struct kw_command_call *call) {
    if (check_cluster_client(call)) kw_str_resp_int(call->out, kw_slot_of_key(call->argv[2].data, call->argv[2].len));
}

void kw_cluster_cmd_help(struct kw_command_call *call) {
    static const char *const lines[] = {
        "CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "COUNT-FAILURE-REPORTS <node-id>",
        "    Return 0. Proxies do not monitor each other.",
        "COUNTKEYSINSLOT <slot>",
        "    Return the number of keys in <slot>.",
        "GETKEYSINSLOT <slot> <count>",
        "    Return up to <count> key names from <slot>.",
        "INFO",
        "    Return the state of the slots and the number of proxies.",
        "KEYSLOT <key>",
        "    Return the hash slot for <key>.",
        "LINKS",
        "    Return an empty list. Proxies do not connect to each other.",
        "MYID",
        "    Return the node ID of this proxy.",
        "NODES",
        "    Return the proxies as cluster nodes, one per line:",
        "    <id> <ip:port@0> <flags> - 0 0 <epoch> connected <slots>",
        "REPLICAS <node-id>",
        "    Return an empty list. Every proxy is reported as a master.",
        "SHARDS",
        "    Return the proxies as shards, with their slot ranges.",
        "SLOTS",
        "    Return the slot ranges and the proxy assigned to each.",
        "HELP",
        "    Print this help.",
    };
    if (!check_cluster_client(call)) return;
    kw_str_resp_array(call->out, KW_ARRAY_LEN(lines));
    for (size_t i = 0; i < KW_ARRAY_LEN(lines); i++) kw_str_resp_simple(call->out, lines[i]);
}
