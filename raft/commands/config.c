/* CONFIG GET, SET, REWRITE and RESETSTAT for this process's settings. See cluster_config.c for cluster-wide ones. */
#include <string.h>

#include "raft/commands/features.h"

static void add_pair(void *pairs, const char *name, const char *value) {
    kw_api_list_add(pairs, name, strlen(name));
    kw_api_list_add(pairs, value, strlen(value));
}

static void handle_config_get(struct kw_api_call *call) {
    struct kw_api_list pairs = {0};
    if (kw_config_get(call->api->options.cfg, call->args, call->arg_count, add_pair, &pairs)) {
        kw_str_resp_error(call->out, "ERR out of memory");
        kw_str_deinit(&pairs.items);
    } else {
        kw_api_list_write_map(&pairs, call->out, call->resp);
    }
}

static void handle_config_set(struct kw_api_call *call) {
    struct kw_config_error err;
    if (call->arg_count % 2) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'config|set' command");
    } else if (kw_config_set_many(call->api->options.cfg, call->args, call->arg_count, &err)) {
        kw_str_resp_error(call->out, "ERR %s", err.text);
    } else {
        kw_str_resp_simple(call->out, "OK");
    }
}

static void handle_config_rewrite(struct kw_api_call *call) {
    struct kw_config_error err;
    if (!kw_config_path(call->api->options.cfg)) {
        kw_str_resp_error(call->out, "ERR The server is running without a config file");
    } else if (kw_config_rewrite(call->api->options.cfg, NULL, &err)) {
        kw_str_resp_error(call->out, "ERR Rewriting config file: %s", err.text);
    } else {
        kw_str_resp_simple(call->out, "OK");
    }
}

/* Resets the longest loop iteration statistic. */
static void handle_config_resetstat(struct kw_api_call *call) {
    kw_raft_node_loop_stats_reset(call->api->raft_node);
    kw_str_resp_simple(call->out, "OK");
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"config", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"config|get", -3, KW_API_LOCAL, 0, handle_config_get, 0, NULL, NULL},
    {"config|resetstat", 2, KW_API_LOCAL, 0, handle_config_resetstat, 0, NULL, NULL},
    {"config|rewrite", 2, KW_API_LOCAL, 0, handle_config_rewrite, 0, NULL, NULL},
    {"config|set", -4, KW_API_LOCAL, 0, handle_config_set, 0, NULL, NULL},
};
/* clang-format on */
const struct kw_api_feature kw_config_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
