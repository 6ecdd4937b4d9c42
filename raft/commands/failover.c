/* KEYWAY FAILOVER starts a manual failover. KEYWAY VOTE carries a follower's failure reports to the leader. */

#include "base/base.h"
#include "raft/commands/features.h"

/* VOTE id text */
static void handle_vote(struct kw_api_call *call) {
    uint64_t voter;
    if (!kw_api_u64(&call->args[0], &voter)) {
        kw_str_resp_error(call->out, "ERR the metadata node ID must be a positive integer");
    } else if (kw_api_require_leader(call)) {
        kw_failover_vote(call->api->failover, voter, call->args[1].data, call->args[1].len);
        kw_str_resp_simple(call->out, "OK");
    }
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

/* Parses [TO replica] [FORCE]. Returns false after writing an error. */
static bool parse_options(struct kw_api_call *call, const struct kw_map *map, int *to, bool *force) {
    for (size_t i = 1; i < call->arg_count; i++) {
        if (kw_arg_is(&call->args[i], "force")) {
            *force = true;
        } else if (kw_arg_is(&call->args[i], "to") && i + 1 < call->arg_count) {
            *to = kw_api_find_node(call, map, &call->args[++i]);
            if (*to < 0) return false;
        } else {
            return kw_api_syntax_error(call);
        }
    }
    return true;
}

/* FAILOVER node [TO replica] [FORCE] */
static void handle_failover(struct kw_api_call *call) {
    const struct kw_map *map = kw_api_slot_map(call->api);
    int to = -1;
    bool force = false;
    if (!kw_api_require_leader(call)) return;
    int node = kw_api_find_node(call, map, &call->args[0]);
    if (node < 0 || !parse_options(call, map, &to, &force)) return;
    int from = map->nodes[node].primary_index;
    if (to < 0 && from != node && call->arg_count == 1) to = node; /* naming a replica selects it as the target */
    if (from < 0 || (to >= 0 && (map->nodes[to].primary_index != from || to == from))) {
        kw_str_resp_error(call->out,
                          "ERR the TO node is not a replica in that shard. KEYWAY SHARDS lists the replicas");
        return;
    }
    struct kw_api_pending *pending = kw_api_defer(call);
    kw_failover_request(call->api->failover, map->nodes[from].id, to >= 0 ? map->nodes[to].id : NULL, force, on_done,
                        pending);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|failover", -3, KW_API_WRITE, KW_API_NO_ID, handle_failover, 0, "<node of the shard> [TO <replica>] [FORCE]", "Promote a replica to primary. FORCE proceeds even if the primary is unreachable, which can lose writes."},
    {"keyway|vote", 4, KW_API_WRITE, KW_API_NO_ID, handle_vote, 0, "<id> <text>", "Report the Redis nodes that a metadata node cannot reach."},
};
/* clang-format on */
const struct kw_api_feature kw_failover_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
