/*
 * KEYWAY NODECONFIG: the Redis settings that clients have changed with CONFIG SET through a proxy. The leader reapplies
 * them to nodes that restart or join (meta/maintenance/maintenance.h).
 */
#include "base/error.h"
#include "cluster/nodes/node_config.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"

static void handle_list(struct kw_api_call *call) {
    struct kw_pages_table_item item;
    struct kw_api_list pairs = {0};
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(call->api, KW_META_NODE_CONFIG), &cursor, &item);) {
        if (kw_node_config_is_progress_key(item.key, item.key_len)) continue;
        kw_api_list_add(&pairs, item.key, item.key_len);
        kw_api_list_add(&pairs, item.value, item.value_len);
    }
    kw_api_list_write_map(&pairs, call->out, call->resp);
}

/* Submits a record for each name. A PUT takes its value from the argument after the name. */
static void write_settings(struct kw_api_call *call) {
    struct kw_api_pending *pending = kw_api_call_batch_begin(call);
    struct kw_str name = {0};
    bool has_values = call->command->variant == KW_META_RECORD_PUT;
    for (size_t i = 0; i < call->arg_count; i += has_values ? 2 : 1) {
        kw_node_config_canonical_name(&name, &call->args[i]);
        struct kw_meta_record record = kw_meta_record_write(KW_META_NODE_CONFIG, (struct kw_arg){name.data, name.len},
                                                            has_values ? &call->args[i + 1] : NULL, KW_EXPECT_ANY);
        if (kw_meta_record_check(&record) == 0) {
            kw_api_call_batch_add(call, &record, (unsigned)i);
        } else if (has_values) {
            pending->code = KW_EINVALID;
        }
    }
    kw_str_deinit(&name);
    kw_api_call_batch_release(pending);
}

/* SET name value [name value ...] */
static void handle_set(struct kw_api_call *call) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    const struct kw_map *map = kw_meta_state_map(state);
    if (call->arg_count % 2) {
        kw_api_reply_syntax_error(call);
        return;
    }
    for (size_t i = 0; i < call->arg_count; i += 2) {
        if (kw_node_config_is_storable(&call->args[i])) continue;
        kw_str_resp_error(call->out, "ERR '%.*s' is a secret or a per-node setting and cannot be stored",
                          kw_api_args_echo_len(&call->args[i]), call->args[i].data);
        return;
    }
    if (!kw_api_call_require_leader(call)) return;
    if (map->node_count == 0) {
        kw_str_resp_int(call->out, 0); /* CONFIG SET must keep working without a cluster */
    } else {
        write_settings(call);
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|nodeconfig", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|nodeconfig|del", -4, KW_API_WRITE, 0, write_settings, KW_META_RECORD_DELETE, "<name> [<name> ...]", "Forget stored Redis settings. The nodes keep their current values."},
    {"keyway|nodeconfig|list", 3, KW_API_READ, 0, handle_list, 0, "", "Return the Redis settings that are reapplied to nodes that restart or join."},
    {"keyway|nodeconfig|set", -5, KW_API_WRITE, 0, handle_set, KW_META_RECORD_PUT, "<name> <value> [<name> <value> ...]", "Store Redis settings that a proxy has applied to the nodes. Used by proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_node_config_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
