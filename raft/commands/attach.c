/*
 * KEYWAY ATTACH and DETACH: the service takes over an existing Redis Cluster,
 * or forgets it. ATTACH makes the first map from the text of CLUSTER NODES; the
 * observer keeps it up to date. Each error says what to do.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "raft/api/api_internal.h"
#include "raft/failover/cross_slot.h"
#include "raft/failover/maintenance.h"

static struct kw_map *map_of_text(struct kw_api_call *call, const struct kw_arg *text) {
    struct kw_topo_view *view;
    /* A node that has met no other does not know its own address: it is taken to be on this machine. */
    int err = kw_topo_view_parse(&view, text->data, text->len, "127.0.0.1");
    if (err) {
        kw_str_resp_error(call->out, "ERR cannot parse the argument as CLUSTER NODES output: %s", kw_error_text(err));
        return NULL;
    }
    const struct kw_topo_view *views[] = {view};
    struct kw_topology *topology = kw_topology_merge(views, 1, NULL);
    struct kw_map *map = NULL;
    if (kw_topo_view_unusable_address(view, 0)) {
        kw_str_resp_error(call->out, "ERR the CLUSTER NODES output has unusable addresses because the cluster mixes "
                                     "Valkey and Redis nodes. Use the output of a Redis node");
    } else if (!topology || topology->owned_slots == 0) {
        kw_str_resp_error(call->out, "ERR the cluster has no assigned slots. Create the cluster before you attach it");
    } else {
        map = kw_map_from_topology(topology);
    }
    kw_topology_unref(topology);
    kw_topo_view_free(view);
    return map;
}

#define MIGRATION_RUNNING                                                                                              \
    "ERR a slot migration is in progress. Run KEYWAY CANCEL move, then retry when KEYWAY OPS is empty"

/* A DETACH, or an ATTACH that replaces the cluster. The old nodes are restored before `record` is submitted. */
struct detach {
    struct kw_api_pending *pending;
    struct kw_record record;
    bool report;
    struct kw_str map;      /* own; the value of `record`, if it attaches a cluster */
    struct kw_str failures; /* own; a RESP array */
};

static void finish_detach(struct detach *detach) {
    kw_api_pending_done(detach->pending);
    kw_str_deinit(&detach->failures);
    kw_str_deinit(&detach->map);
    kw_free(detach);
}

static void on_detached(void *ctx, int code, const struct kw_meta_result *result) {
    struct detach *detach = ctx;
    struct kw_api_pending *pending = detach->pending;
    if (code) {
        if (pending->session) kw_api_outcome(pending->api, &pending->reply, code);
    } else if (result->code || !detach->report) {
        kw_api_answer_version(pending, result);
    } else {
        kw_str_append(&pending->reply, detach->failures.data, detach->failures.len);
    }
    finish_detach(detach);
}

static void on_released(void *ctx, const struct kw_str *failures) {
    struct detach *detach = ctx;
    struct kw_api *api = detach->pending->api;
    if (!failures || !api->raft_node) {
        kw_str_resp_error(&detach->pending->reply,
                          "ERR the leader changed, or another DETACH or REPLACE is running. Try again");
        finish_detach(detach);
    } else if (detach->record.type == KW_RECORD_DETACH && kw_api_moves_run(kw_api_state(api))) {
        kw_str_resp_error(&detach->pending->reply, MIGRATION_RUNNING);
        finish_detach(detach);
    } else {
        kw_str_append(&detach->failures, failures->data, failures->len);
        detach->record.expect = kw_meta_state_map(kw_api_state(api))->version;
        kw_api_node_config_clear(api);
        kw_cross_slot_reset(api->raft_node);
        int err = kw_raft_node_submit(api->raft_node, &detach->record, on_detached, detach);
        if (err) on_detached(detach, err, NULL);
    }
}

/* The old cluster is often gone, so this does not wait for unreachable nodes. The log lists them. */
static void replace_cluster(struct kw_api_call *call, const struct kw_map *fresh) {
    struct detach *detach = kw_calloc(1, sizeof(*detach));
    detach->pending = kw_api_later(call);
    kw_map_encode(&detach->map, fresh);
    detach->record = (struct kw_record){.type = KW_RECORD_MAP, .value = detach->map.data, .value_len = detach->map.len};
    kw_api_request_id(detach->record.request_id, call, 0);
    kw_tender_release(kw_failover_tender(call->api->failover), false, on_released, detach);
}

/* ATTACH text [REPLACE] */
void kw_api_attach(struct kw_api_call *call) {
    bool replace = call->arg_count == 2 && kw_arg_is(&call->args[1], "replace");
    if (call->arg_count > 1 && !replace) {
        kw_api_syntax(call);
        return;
    }
    if (kw_raft_node_role(call->api->raft_node) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
        return;
    }
    const struct kw_map *now = kw_meta_state_map(kw_api_state(call->api));
    struct kw_map *fresh = map_of_text(call, &call->args[0]);
    if (!fresh) return;
    bool other = now->node_count > 0 && !kw_map_shares_a_node(now, fresh);
    if (other && !replace) {
        kw_str_resp_error(call->out, "ERR another cluster is attached. Run KEYWAY DETACH first, or add REPLACE");
    } else if (other) {
        replace_cluster(call, fresh);
    } else {
        struct kw_str bytes = {0};
        kw_map_encode(&bytes, fresh);
        struct kw_record record = {
            .type = KW_RECORD_MAP, .expect = now->version, .value = bytes.data, .value_len = bytes.len};
        if (now->node_count == 0) kw_api_node_config_clear(call->api);
        kw_api_submit(call, &record, kw_api_answer_version);
        kw_str_deinit(&bytes);
    }
    kw_map_unref(fresh);
}

/* DETACH [REPORT]. The nodes are restored first, so that a leader crash cannot leave them without any failover. */
void kw_api_detach(struct kw_api_call *call) {
    bool report = call->arg_count == 1 && kw_arg_is(&call->args[0], "report");
    if (call->arg_count > report) {
        kw_api_syntax(call);
        return;
    }
    if (kw_raft_node_role(call->api->raft_node) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
        return;
    }
    const struct kw_map *now = kw_meta_state_map(kw_api_state(call->api));
    if (now->node_count == 0 && !call->has_id) {
        kw_str_resp_error(call->out, "ERR no cluster is attached");
        return;
    }
    if (kw_api_moves_run(kw_api_state(call->api))) {
        kw_str_resp_error(call->out, MIGRATION_RUNNING);
        return;
    }
    struct detach *detach = kw_calloc(1, sizeof(*detach));
    *detach = (struct detach){.pending = kw_api_later(call), .record = {.type = KW_RECORD_DETACH}, .report = report};
    kw_api_request_id(detach->record.request_id, call, 0);
    kw_tender_release(kw_failover_tender(call->api->failover), true, on_released, detach);
}
