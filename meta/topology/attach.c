/*
 * KEYWAY ATTACH and DETACH: start or stop managing an existing Redis Cluster. ATTACH builds the first slot map from
 * CLUSTER NODES output, and the observer keeps it up to date.
 */

#include "base/alloc.h"
#include "base/error.h"
#include "cluster/family_learning/learner.h"
#include "cluster/migration/op.h"
#include "cluster/nodes/node_info.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/failover/failover.h"
#include "meta/families/commands.h"
#include "meta/maintenance/maintenance.h"
#include "meta/state/operations.h"
#include "meta/topology/product_check.h"

static struct kw_map *parse_cluster_nodes(struct kw_api_call *call, const struct kw_arg *text) {
    struct kw_topology_view *view;
    /* A node that has met no other node does not know its address. Assume that it is on this host. */
    int err = kw_topology_view_parse(&view, text->data, text->len, "127.0.0.1");
    if (err) {
        kw_str_resp_error(call->out, "ERR cannot parse the argument as CLUSTER NODES output: %s", kw_error_text(err));
        return NULL;
    }
    const struct kw_topology_view *views[] = {view};
    struct kw_topology *topology = kw_topology_merge(views, 1, NULL);
    struct kw_map *map = NULL;
    if (kw_topology_view_unusable_address(view, 0)) {
        kw_str_resp_error(
            call->out,
            "ERR Valkey lists a Redis node under an unusable address, so nothing was attached. " KW_PRODUCT_ADVICE);
    } else if (!topology || topology->owned_slots == 0) {
        kw_str_resp_error(call->out, "ERR the cluster has no assigned slots. Create the cluster before you attach it");
    } else {
        map = kw_map_from_topology(topology);
    }
    kw_topology_unref(topology);
    kw_topology_view_free(view);
    return map;
}

#define MIGRATION_RUNNING                                                                                              \
    "ERR a slot migration is in progress, or a key family is moving. Run KEYWAY CANCEL move, then retry when KEYWAY "  \
    "OPS is empty"

/* A DETACH, or an ATTACH that replaces the cluster. The old nodes are restored before `record` is submitted. */
struct detach {
    struct kw_meta_record record;
    bool report;
    struct kw_str map;      /* owned; the value of `record`, if it attaches a cluster */
    struct kw_str failures; /* owned; a RESP array */
};

static bool is_migration_running(const struct kw_api *api) {
    struct kw_pages_table_item item;
    if (kw_api_lookup(api, KW_META_FAMILIES, KW_FAMILIES_CHANGE, &item) && !kw_family_commands_alarm(api)) return true;
    return kw_api_lookup(api, KW_META_OPERATIONS, KW_MIGRATION_KEY, &item) && kw_operations_is_running(&item);
}

/* Deletes all stored Redis settings, so that they never reach another cluster. */
static void clear_node_config(struct kw_api *api) {
    struct kw_pages_table_item item;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(api, KW_META_NODE_CONFIG), &cursor, &item);) {
        kw_api_discard(api, KW_META_NODE_CONFIG, (struct kw_arg){item.key, item.key_len}, KW_EXPECT_ANY);
    }
}

/* The next cluster may have direct clients, which would see key names change, or miss messages. */
static void clear_new_cluster_defaults(struct kw_api *api) {
    static const char *const defaults[][2] = {{KW_LEARNING_SETTING, "auto"},
                                              {"channels-spread", "one"},
                                              {"channels-spread", "yes"},
                                              {"channels-spread", "all"}};
    for (size_t i = 0; i < KW_ARRAY_LEN(defaults); i++) {
        struct kw_pages_table_item item;
        kw_api_lookup(api, KW_META_CONFIG, defaults[i][0], &item);
        if (kw_arg_is(&(struct kw_arg){item.value, item.value_len}, defaults[i][1]))
            kw_api_discard(api, KW_META_CONFIG, kw_arg_of(defaults[i][0]), item.version);
    }
}

static void detach_free(void *data) {
    struct detach *detach = data;
    kw_str_deinit(&detach->failures);
    kw_str_deinit(&detach->map);
    kw_free(detach);
}

static void reply_detached(struct kw_api_pending *pending, const struct kw_meta_record_result *result) {
    const struct detach *detach = pending->data;
    if (result->code || !detach->report) {
        kw_api_reply_version(pending, result);
    } else {
        kw_str_append(&pending->reply, detach->failures.data, detach->failures.len);
    }
}

static void on_released(void *ctx, const struct kw_str *failures) {
    struct kw_api_pending *pending = ctx;
    struct detach *detach = pending->data;
    struct kw_api *api = pending->api;
    if (!api->leading) {
        kw_api_reply_raft_error(api, &pending->reply, KW_ENOTLEADER); /* the client repeats it on the new leader */
    } else if (!failures || !api->raft_node) {
        kw_str_resp_error(&pending->reply,
                          "ERR the leader changed, or another DETACH or REPLACE is running. Try again");
    } else if (detach->record.type == KW_META_RECORD_DETACH && is_migration_running(api)) {
        kw_str_resp_error(&pending->reply, MIGRATION_RUNNING);
    } else {
        kw_str_append(&detach->failures, failures->data, failures->len);
        detach->record.expect = KW_EXPECT_ANY; /* a change of an in-sync set may be in flight */
        clear_node_config(api);
        clear_new_cluster_defaults(api);
        kw_api_call_submit_for(pending, &detach->record, kw_api_call_on_submitted);
        return;
    }
    kw_api_pending_done(pending);
}

/*
 * Restores the old nodes, then attaches `fresh`, or nothing if it is NULL. A cluster that is replaced is often gone, so
 * a replacement does not wait for unreachable nodes. The log lists them.
 */
static void release_cluster(struct kw_api_call *call, const struct kw_map *fresh, bool report) {
    struct detach *detach = kw_calloc(1, sizeof(*detach));
    struct kw_api_pending *pending = kw_api_call_defer_with(call, detach, detach_free);
    detach->record =
        fresh ? kw_meta_record_map(&detach->map, fresh, 0) : (struct kw_meta_record){.type = KW_META_RECORD_DETACH};
    detach->report = report;
    pending->on_result = reply_detached;
    kw_api_call_request_id(detach->record.request_id, call, 0);
    kw_maintenance_release(kw_failover_node_maintenance(call->api->failover), !fresh, on_released, pending);
}

static void on_products_checked(void *ctx, const char *conflict) {
    static char has_passed;
    struct kw_api_pending *pending = ctx;
    if (conflict) {
        kw_str_resp_error(&pending->reply, "ERR %s, so nothing was attached. " KW_PRODUCT_ADVICE, conflict);
        kw_api_pending_done(pending);
        return;
    }
    pending->data = &has_passed;
    kw_api_call_rerun(pending);
}

/* ATTACH text [REPLACE]. It runs again once the nodes have been checked. */
static void handle_attach(struct kw_api_call *call) {
    bool replace;
    if (!kw_api_args_parse_flag(call, 1, "replace", &replace) || !kw_api_call_require_leader(call)) return;
    const struct kw_map *current = kw_api_slot_map(call->api);
    struct kw_map *fresh = parse_cluster_nodes(call, &call->args[0]);
    if (!fresh) return;
    bool other = current->node_count > 0 && !kw_map_shares_a_node(current, fresh);
    if (other && !replace) {
        kw_str_resp_error(call->out, "ERR another cluster is attached. Run KEYWAY DETACH first, or add REPLACE");
    } else if (call->api->failover && !call->reserved->data) {
        kw_product_check_start(call->api->loop, kw_failover_node_auth(call->api->failover), fresh, on_products_checked,
                               kw_api_call_defer(call));
    } else if (other) {
        release_cluster(call, fresh, false);
    } else {
        struct kw_str bytes = {0};
        kw_map_keep_decisions(fresh, current, "", "");
        struct kw_meta_record record = kw_meta_record_map(&bytes, fresh, current->version);
        if (current->node_count == 0) clear_node_config(call->api);
        kw_api_call_submit(call, &record, kw_api_reply_version);
        kw_str_deinit(&bytes);
    }
    kw_map_unref(fresh);
}

/* DETACH [REPORT]. The nodes are restored first, so that a leader crash cannot leave them without any failover. */
static void handle_detach(struct kw_api_call *call) {
    bool report;
    if (!kw_api_args_parse_flag(call, 0, "report", &report) || !kw_api_call_require_leader(call)) return;
    if (kw_api_slot_map(call->api)->node_count == 0 && !call->has_id) {
        kw_str_resp_error(call->out, "ERR no cluster is attached");
    } else if (is_migration_running(call->api)) {
        kw_str_resp_error(call->out, MIGRATION_RUNNING);
    } else {
        release_cluster(call, NULL, report);
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|attach", -3, KW_API_WRITE, KW_API_RERUN, handle_attach, 0, "<text of CLUSTER NODES> [REPLACE]", "Attach an existing Redis Cluster. REPLACE replaces a different cluster that is already attached."},
    {"keyway|detach", -2, KW_API_WRITE, KW_API_RERUN, handle_detach, 0, "[REPORT]", "Detach the cluster from the metadata service. REPORT returns the nodes whose settings could not be restored."},
};
/* clang-format on */
const struct kw_api_feature kw_attach_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
