/*
 * KEYWAY NODECONFIG: the Redis settings that clients have changed with CONFIG SET through a proxy. The leader reapplies
 * them to nodes that restart or join (raft/failover/maintenance.h). KEYWAY PROBLEMS: the maintenance steps that keep
 * failing.
 */
#include "cluster/topology/node_config.h"
#include "base/base.h"
#include "base/error.h"
#include "raft/api/api_internal.h"
#include "raft/failover/maintenance.h"

static const struct kw_ptable *stored_settings(const struct kw_api *api) {
    return kw_meta_state_table(kw_api_state(api), KW_META_NODE_CONFIG);
}

static struct kw_record make_record(enum kw_record_type type, const void *name, size_t len) {
    return (struct kw_record){
        .type = type, .table = KW_META_NODE_CONFIG, .expect = KW_EXPECT_ANY, .key = name, .key_len = len};
}

void kw_api_node_config_list(struct kw_api_call *call) {
    const struct kw_ptable *table = stored_settings(call->api);
    struct kw_ptable_item item;
    struct kw_str pairs = {0};
    size_t count = 0;
    for (uint64_t cursor = 0; kw_ptable_next(table, &cursor, &item);) {
        if (kw_node_config_is_progress_key(item.key, item.key_len)) continue;
        kw_str_resp_bulk(&pairs, item.key, item.key_len);
        kw_str_resp_bulk(&pairs, item.value, item.value_len);
        count++;
    }
    kw_str_resp_map(call->out, call->resp, count);
    if (count > 0) kw_str_append(call->out, pairs.data, pairs.len);
    kw_str_deinit(&pairs);
}

/* Replies after the last record, with the number of settings that were written or deleted, or with the first error. */
static void on_written(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    if (!code && result && result->code != KW_EUNKNOWN) {
        code = result->code;
        pending->count++;
    }
    if (!pending->code) pending->code = code;
    if (--pending->waiting > 0) return;
    if (pending->session && pending->code) {
        kw_api_outcome(pending->api, &pending->reply, pending->code);
    } else {
        kw_str_resp_int(&pending->reply, pending->count);
    }
    kw_api_pending_done(pending);
}

/* Submits a record for each name. A PUT takes its value from the argument after the name. */
static void write_settings(struct kw_api_call *call, enum kw_record_type type) {
    struct kw_api_pending *pending = kw_api_later(call);
    struct kw_str name = {0};
    bool has_values = type == KW_RECORD_PUT;
    pending->waiting = 1; /* until all are submitted */
    for (size_t i = 0; i < call->arg_count; i += has_values ? 2 : 1) {
        kw_node_config_canonical_name(&name, &call->args[i]);
        struct kw_record record = make_record(type, name.data, name.len);
        if (has_values) {
            record.value = call->args[i + 1].data;
            record.value_len = call->args[i + 1].len;
        }
        kw_api_request_id(record.request_id, call, (unsigned)i);
        if (kw_record_check(&record) == 0) {
            kw_api_submit_more(pending, &record, on_written);
        } else if (has_values) {
            pending->code = KW_EINVALID;
        }
    }
    kw_str_deinit(&name);
    on_written(pending, 0, NULL);
}

/* SET name value [name value ...] */
void kw_api_node_config_set(struct kw_api_call *call) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    const struct kw_map *map = kw_meta_state_map(state);
    if (call->arg_count % 2) {
        kw_api_syntax(call);
        return;
    }
    for (size_t i = 0; i < call->arg_count; i += 2) {
        if (kw_node_config_is_storable(&call->args[i])) continue;
        kw_str_resp_error(call->out, "ERR '%.*s' is a secret or a per-node setting and cannot be stored",
                          kw_api_shown(&call->args[i]), call->args[i].data);
        return;
    }
    if (kw_raft_node_role(call->api->raft_node) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
    } else if (map->node_count == 0 || map->standalone ||
               kw_meta_state_level(state) < kw_meta_tables[KW_META_NODE_CONFIG].level) {
        kw_str_resp_int(call->out, 0); /* CONFIG SET must keep working without a cluster, and during an upgrade */
    } else {
        write_settings(call, KW_RECORD_PUT);
    }
}

void kw_api_node_config_del(struct kw_api_call *call) {
    write_settings(call, KW_RECORD_DELETE);
}

void kw_api_node_config_clear(struct kw_api *api) {
    struct kw_ptable_item item;
    for (uint64_t cursor = 0; kw_ptable_next(stored_settings(api), &cursor, &item);) {
        struct kw_record record = make_record(KW_RECORD_DELETE, item.key, item.key_len);
        (void)kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
    }
}

size_t kw_api_node_problems(const struct kw_api *api, struct kw_str *out) {
    struct kw_str message = {0};
    size_t count = 0;
    for (enum kw_node_problem kind = 0; kind < KW_PROBLEM_KINDS; kind++) {
        kw_str_clear(&message);
        if (kw_tender_problem(kw_failover_tender(api->failover), kind, &message) == 0) continue;
        kw_str_resp_text(out, message.data);
        count++;
    }
    kw_str_deinit(&message);
    return count;
}

void kw_api_problems(struct kw_api_call *call) {
    struct kw_str messages = {0};
    kw_str_resp_array(call->out, kw_api_node_problems(call->api, &messages));
    if (messages.len) kw_str_append(call->out, messages.data, messages.len);
    kw_str_deinit(&messages);
}
