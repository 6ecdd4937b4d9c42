/* KEYWAY FAILOVER, for people; KEYWAY VOTE, by which metadata nodes tell the leader what they see. */
#include <string.h>

#include "base/base.h"
#include "base/error.h"
#include "raft/api/api_internal.h"

/* VOTE id text */
void kw_api_vote(struct kw_api_call *call) {
    uint64_t voter;
    if (!kw_api_u64(&call->args[0], &voter)) {
        kw_str_resp_error(call->out, "ERR the metadata node ID must be a positive integer");
    } else if (kw_raft_node_role(call->api->raft_node) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
    } else {
        kw_failover_vote(call->api->failover, voter, call->args[1].data, call->args[1].len);
        kw_str_resp_simple(call->out, "OK");
    }
}

int kw_api_node_named(struct kw_api_call *call, const struct kw_map *map, const struct kw_arg *name) {
    char address[KW_API_ADDRESS_SIZE];
    for (unsigned i = 0; i < map->node_count; i++) {
        kw_api_host_port(address, map->nodes[i].host, map->nodes[i].port);
        if (kw_arg_is(name, map->nodes[i].id) || kw_arg_is(name, address)) return (int)i;
    }
    kw_str_resp_error(call->out, "ERR no such node '%.*s'. KEYWAY NODES lists the IDs and addresses",
                      kw_api_shown(name), name->data);
    return -1;
}

static void on_done(void *ctx, const char *why) {
    struct kw_api_pending *pending = ctx;
    if (why) {
        kw_str_resp_error(&pending->reply, "ERR cannot fail over: %s", why);
    } else {
        kw_str_resp_simple(&pending->reply, "OK");
    }
    kw_api_pending_done(pending);
}

/* [TO replica] [FORCE]: false after an error was written. */
static bool take_options(struct kw_api_call *call, const struct kw_map *map, int *to, bool *force) {
    for (size_t i = 1; i < call->arg_count; i++) {
        if (kw_arg_is(&call->args[i], "force")) {
            *force = true;
        } else if (kw_arg_is(&call->args[i], "to") && i + 1 < call->arg_count) {
            *to = kw_api_node_named(call, map, &call->args[++i]);
            if (*to < 0) return false;
        } else {
            kw_api_syntax(call);
            return false;
        }
    }
    return true;
}

/* FAILOVER node [TO replica] [FORCE] */
void kw_api_failover(struct kw_api_call *call) {
    const struct kw_map *map = kw_meta_state_map(kw_api_state(call->api));
    int to = -1;
    bool force = false;
    if (kw_raft_node_role(call->api->raft_node) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
        return;
    }
    int node = kw_api_node_named(call, map, &call->args[0]);
    if (node < 0 || !take_options(call, map, &to, &force)) return;
    int from = map->nodes[node].primary_index;
    if (to < 0 && from != node && call->arg_count == 1) to = node; /* a replica: it is the one that is meant */
    if (from < 0 || (to >= 0 && (map->nodes[to].primary_index != from || to == from))) {
        kw_str_resp_error(call->out,
                          "ERR the TO node is not a replica in that shard. KEYWAY SHARDS lists the replicas");
        return;
    }
    struct kw_api_pending *pending = kw_api_later(call);
    kw_failover_request(call->api->failover, map->nodes[from].id, to >= 0 ? map->nodes[to].id : NULL, force, on_done,
                        pending);
}
