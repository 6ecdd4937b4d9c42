/*
 * KEYWAY FAILOVER starts a manual failover, or pauses or resumes automatic failover. KEYWAY REBUILD makes a replica
 * copy its primary again. KEYWAY NODE removes a node, or undoes that. KEYWAY VOTE carries a follower's failure reports
 * to the leader.
 */
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/failover/failover.h"
#include "meta/failover/policy.h"
#include "meta/history/state/history.h"

#define PAUSE_MAX_MS (UINT64_C(365) * 24 * 3600 * 1000)

/* VOTE id text inaccessible problem */
static void handle_vote(struct kw_api_call *call) {
    uint64_t voter, inaccessible;
    if (!kw_api_args_u64(&call->args[0], &voter)) {
        kw_str_resp_error(call->out, "ERR the metadata node ID must be a positive integer");
        return;
    }
    if (!kw_api_args_parse_number(call, 2, KW_TOPO_NODES_MAX, &inaccessible)) return;
    if (!kw_api_call_require_leader(call)) return;

    kw_failover_health_record_vote(call->api->failover, voter, call->args[1], (unsigned)inaccessible, call->args[3]);
    kw_str_resp_simple(call->out, "OK");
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
            *to = kw_api_args_find_node(call, map, &call->args[++i]);
            if (*to < 0) return false;
        } else {
            return kw_api_reply_syntax_error(call);
        }
    }
    return true;
}

static bool is_valid_target(const struct kw_map *map, int from, int to, bool force) {
    if (from < 0) return false;
    if (to < 0) return true; /* the planner chooses */
    if (map->nodes[to].primary_index != from) return false;
    if (to == from) return force; /* this keeps a restarted primary */
    return true;
}

/* FAILOVER node [TO replica] [FORCE] */
static void handle_failover(struct kw_api_call *call) {
    const struct kw_map *map = kw_api_slot_map(call->api);
    if (!kw_api_call_require_leader(call)) return;
    int node = kw_api_args_find_node(call, map, &call->args[0]);
    if (node < 0) return;

    int to = -1;
    bool force = false;
    if (!parse_options(call, map, &to, &force)) return;

    int from = map->nodes[node].primary_index;
    bool names_only_a_replica = call->arg_count == 1 && from != node;
    if (names_only_a_replica) to = node;
    if (!is_valid_target(map, from, to, force)) {
        kw_str_resp_error(call->out,
                          "ERR the TO node is not a replica in that shard. KEYWAY SHARDS lists the replicas");
        return;
    }

    const char *to_id = to >= 0 ? map->nodes[to].id : NULL;
    struct kw_api_pending *pending = kw_api_call_defer(call);
    kw_failover_manual_request(call->api->failover, map->nodes[from].id, to_id, force, on_done, pending);
}

static void on_rebuilding(void *ctx, enum kw_failover_rebuild_result result, const char *why) {
    struct kw_api_pending *pending = ctx;
    switch (result) {
    case KW_REBUILD_STARTED: kw_str_resp_int(&pending->reply, 1); break;
    case KW_REBUILD_RETRY: kw_str_resp_int(&pending->reply, 0); break;
    case KW_REBUILD_FAILED: kw_str_resp_error(&pending->reply, "ERR %s", why); break;
    }
    kw_api_pending_done(pending);
}

/* REBUILD replica [DRYRUN] */
static void handle_rebuild(struct kw_api_call *call) {
    const struct kw_map *map = kw_api_slot_map(call->api);
    bool dry_run;
    if (!kw_api_args_parse_flag(call, 1, "dryrun", &dry_run)) return;
    if (!kw_api_call_require_leader(call)) return;
    int node = kw_api_args_find_node(call, map, &call->args[0]);
    if (node < 0) return;

    const char *why = kw_failover_rebuild_check(call->api->failover, map->nodes[node].id);
    if (why) {
        kw_str_resp_error(call->out, "ERR %s", why);
    } else if (dry_run) {
        kw_str_resp_int(call->out, 0);
    } else {
        kw_failover_rebuild_start(call->api->failover, map->nodes[node].id, on_rebuilding, kw_api_call_defer(call));
    }
}

/* ---- membership */

/* Copies the first argument. Returns false after writing an error. */
static bool parse_node_id(struct kw_api_call *call, char id[KW_TOPO_ID_LEN + 1]) {
    snprintf(id, KW_TOPO_ID_LEN + 1, "%.*s", (int)call->args[0].len, call->args[0].data);
    if (call->args[0].len == KW_TOPO_ID_LEN && strspn(id, "0123456789abcdef") == KW_TOPO_ID_LEN) return true;
    return KW_API_REJECT(call->out, "ERR a node ID has 40 hexadecimal digits. KEYWAY NODES lists them");
}

/* NODE REMOVE id */
static void handle_remove(struct kw_api_call *call) {
    char id[KW_TOPO_ID_LEN + 1];
    if (!parse_node_id(call, id) || !kw_api_call_require_leader(call)) return;

    const char *why = kw_failover_membership_check_removal(call->api->failover, id);
    if (why) {
        kw_str_resp_error(call->out, "ERR %s", why);
    } else {
        kw_str_resp_int(call->out, kw_failover_membership_remove(call->api->failover, id));
    }
}

/* NODE ADMIT id */
static void handle_admit(struct kw_api_call *call) {
    char id[KW_TOPO_ID_LEN + 1];
    if (!parse_node_id(call, id) || !kw_api_call_require_leader(call)) return;
    kw_str_resp_int(call->out, kw_failover_membership_admit(call->api->failover, id));
}

/* ---- pausing */

/* Parses [milliseconds]. Returns false after writing an error. */
static bool parse_duration(struct kw_api_call *call, uint64_t *duration_ms) {
    if (call->arg_count == 0) return true;
    if (call->arg_count > 1) return kw_api_reply_syntax_error(call);

    bool is_number = kw_arg_uint(call->args[0], PAUSE_MAX_MS, duration_ms);
    if (is_number && *duration_ms > 0) return true;
    kw_str_resp_error(call->out, "ERR the duration must be a positive number of milliseconds, up to 365 days");
    return false;
}

/* FAILOVER PAUSE [milliseconds]. The end is a wall clock time, so that it survives a leader change. */
static void handle_pause(struct kw_api_call *call) {
    uint64_t duration_ms = 0;
    if (!parse_duration(call, &duration_ms)) return;
    if (!kw_api_call_require_leader(call)) return;
    if (kw_api_slot_map(call->api)->node_count == 0) {
        kw_str_resp_error(call->out, "ERR no cluster is attached");
        return;
    }

    char until[24];
    uint64_t until_ms = duration_ms ? kw_clock_wall_us() / 1000 + duration_ms : 0;
    size_t len = (size_t)snprintf(until, sizeof(until), "%llu", (unsigned long long)until_ms);
    struct kw_meta_record record =
        kw_meta_record_set(KW_META_CLUSTER, KW_FAILOVER_PAUSE_KEY, until, len, KW_EXPECT_ANY);
    kw_api_call_submit(call, &record, kw_api_reply_ok);
}

static void handle_resume(struct kw_api_call *call) {
    struct kw_meta_record record = kw_meta_record_set(KW_META_CLUSTER, KW_FAILOVER_PAUSE_KEY, NULL, 0, KW_EXPECT_ANY);
    kw_api_call_submit(call, &record, kw_api_reply_deleted);
}

/* An expired pause already has no effect. Deleting it records the event. */
static void on_tick(struct kw_api *api) {
    struct kw_pages_table_item item;
    if (!api->leading || !kw_api_lookup(api, KW_META_CLUSTER, KW_FAILOVER_PAUSE_KEY, &item)) return;
    if (kw_failover_policy_pause_left_ms(kw_api_state(api)) == 0)
        kw_api_discard(api, KW_META_CLUSTER, kw_arg_of(KW_FAILOVER_PAUSE_KEY), item.version);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|failover", -3, KW_API_WRITE, KW_API_NO_ID | KW_API_PARENT, handle_failover, 0, "<node of the shard> [TO <replica>] [FORCE]", "Promote a replica to primary. FORCE proceeds even if the primary is unreachable, which can lose writes."},
    {"keyway|failover|pause", -3, KW_API_WRITE, 0, handle_pause, 0, "[<milliseconds>]", "Stop replacing failed primaries automatically, for this long or until FAILOVER RESUME."},
    {"keyway|failover|resume", 3, KW_API_WRITE, 0, handle_resume, 0, "", "Resume automatic failover. Returns 1 if it was paused, and otherwise 0."},
    {"keyway|node", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|node|admit", 4, KW_API_WRITE, KW_API_NO_ID, handle_admit, 0, "<node ID>", "Let a removed node join again. Repeat it while it returns 0. Prefer keyway-cli node add."},
    {"keyway|node|remove", 4, KW_API_WRITE, KW_API_NO_ID, handle_remove, 0, "<node ID>", "Make every node forget one without slots. Repeat it while it returns 0. Prefer keyway-cli node remove, which also resets the node."},
    {"keyway|rebuild", -3, KW_API_WRITE, KW_API_NO_ID, handle_rebuild, 0, "<replica> [DRYRUN]", "Make a replica copy its primary again. Returns 1 once that has started. Repeat it while it returns 0."},
    {"keyway|vote", 6, KW_API_WRITE, KW_API_NO_ID, handle_vote, 0, "<id> <text> <count> <problem>", "Report the Redis nodes that a metadata node cannot reach, and how many reject it or deny it commands."},
};
/* clang-format on */
const struct kw_api_feature kw_failover_feature = {commands, KW_ARRAY_LEN(commands), 0, {[KW_API_ON_TICK] = on_tick}};
