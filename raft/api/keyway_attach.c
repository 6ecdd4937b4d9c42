/*
 * KEYWAY ATTACH and DETACH: the service takes over an existing Redis Cluster,
 * or forgets it. ATTACH makes the first map from the text of CLUSTER NODES; the
 * observer keeps it up to date. Each error says what to do.
 */
#include <string.h>

#include "base/base.h"
#include "base/error.h"
#include "raft/api/api_internal.h"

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
    if (!topology || topology->owned_slots == 0) {
        kw_str_resp_error(call->out, "ERR the cluster has no assigned slots. Create the cluster before you attach it");
    } else {
        map = kw_map_from_topology(topology);
    }
    kw_topology_unref(topology);
    kw_topo_view_free(view);
    return map;
}

/* ATTACH text [REPLACE] */
void kw_api_attach(struct kw_api_call *call) {
    bool replace = call->arg_count == 2 && kw_arg_is(&call->args[1], "replace");
    if (call->arg_count > 1 && !replace) {
        kw_api_syntax(call);
        return;
    }
    if (kw_replica_role(call->api->replica) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
        return;
    }
    const struct kw_map *now = kw_meta_state_map(kw_api_state(call->api));
    struct kw_map *fresh = map_of_text(call, &call->args[0]);
    if (!fresh) return;
    if (now->node_count > 0 && !replace && !kw_map_shares_a_node(now, fresh)) {
        kw_str_resp_error(call->out, "ERR another cluster is attached. Run KEYWAY DETACH first, or add REPLACE");
    } else {
        struct kw_str bytes = {0};
        kw_map_encode(&bytes, fresh);
        struct kw_record record = {
            .type = KW_RECORD_MAP, .expect = now->version, .value = bytes.data, .value_len = bytes.len};
        kw_api_submit(call, &record, kw_api_answer_version);
        kw_str_deinit(&bytes);
    }
    kw_map_unref(fresh);
}

void kw_api_detach(struct kw_api_call *call) {
    if (kw_replica_role(call->api->replica) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
        return;
    }
    const struct kw_map *now = kw_meta_state_map(kw_api_state(call->api));
    if (now->node_count == 0 && !call->has_id) {
        kw_str_resp_error(call->out, "ERR no cluster is attached");
        return;
    }
    if (kw_api_moves_run(kw_api_state(call->api))) {
        kw_str_resp_error(
            call->out,
            "ERR a slot migration is in progress. Run KEYWAY CANCEL move, then retry when KEYWAY OPS is empty");
        return;
    }
    kw_failover_release(call->api->failover);
    struct kw_record record = {.type = KW_RECORD_DETACH, .expect = now->version};
    kw_api_submit(call, &record, kw_api_answer_version);
}
