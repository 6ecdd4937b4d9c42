/* Applies the settings that Keyway's failover needs to a Redis node, or restores their previous values. */
#include <hiredis/hiredis.h>
#include <stdio.h>

#include "base/clock.h"
#include "cluster/nodes/node_config.h"
#include "cluster/nodes/server_module.h"
#include "meta/maintenance/internal.h"

enum { MODE_CHECK_MS = 5000 };

static void finish_mode_change(struct kw_maintained_node *node) {
    struct kw_maintained_process *process = &node->process;
    bool restoring = node->target_mode == KW_SETTINGS_RESTORED;
    if (kw_maintenance_record_outcome(node, KW_PROBLEM_MANAGED_SETTINGS, &process->mode_retry_ms)) {
        process->mode = node->target_mode;
        process->configured = !restoring;
        process->mode_check_ms = kw_clock_ms() + MODE_CHECK_MS;
        process->rewrite_pending = false;
    }
    if (restoring && (node->error[0] || !node->interrupted)) node->release_pending = false;
}

static void on_rewritten(void *ctx, const redisReply *reply) {
    struct kw_maintained_node *node = ctx;
    if (!kw_maintenance_check_reply(node, reply) && reply && node->error[0]) {
        snprintf(node->error, sizeof(node->error), "CONFIG REWRITE failed: %.200s", reply->str);
    }
    kw_maintenance_after_reply(node);
}

static void rewrite_if_pending(struct kw_maintained_node *node) {
    const char *argv[] = {"CONFIG", "REWRITE"};
    if (node->process.rewrite_pending) kw_maintenance_send_command(node, on_rewritten, KW_ARRAY_LEN(argv), argv, NULL);
}

static void on_mode_set(void *ctx, const redisReply *reply) {
    if (kw_maintenance_check_reply(ctx, reply)) rewrite_if_pending(ctx);
    kw_maintenance_after_reply(ctx);
}

static void change_mode(struct kw_maintained_node *node, const redisReply *config) {
    struct kw_node_config_plan plan;
    if (node->target_mode == KW_SETTINGS_MANAGED) {
        kw_node_config_plan_manage(&plan, node->info.data, config);
        node->process.rewrite_pending = false;
        /* `keyway-cli node remove` restores a node, and deletes its marker, before the node leaves the map. */
        if (node->process.mode == KW_SETTINGS_MANAGED && plan.marker.len) plan.argc = 0;
    } else {
        kw_node_config_plan_restore(&plan, node->info.data, config);
        if (plan.argc > 0 && plan.file_affected) node->process.rewrite_pending = true;
    }
    if (plan.argc > 0) {
        node->process.mode = KW_SETTINGS_UNKNOWN;
        node->process.configured = false;
        kw_maintenance_send_command(node, on_mode_set, plan.argc, plan.argv, NULL);
    } else {
        rewrite_if_pending(node);
    }
    kw_node_config_plan_deinit(&plan);
}

static void on_config(void *ctx, const redisReply *reply) {
    struct kw_maintained_node *node = ctx;
    if (kw_maintenance_check_reply(node, reply) && node->info.len) change_mode(node, reply);
    kw_str_deinit(&node->info);
    kw_maintenance_after_reply(node);
}

static void on_info(void *ctx, const redisReply *reply) {
    struct kw_maintained_node *node = ctx;
    kw_str_clear(&node->info);
    if (kw_maintenance_check_reply(node, reply) && reply->str) kw_str_append(&node->info, reply->str, reply->len);
    kw_maintenance_after_reply(node);
}

void kw_maintenance_mode_begin_change(struct kw_maintained_node *node, enum kw_settings_mode mode) {
    const char *info[] = {"INFO", "server", "commandstats"}, *query[KW_NODE_CONFIG_QUERY_ARGS];
    const char *lease_off[] = {KW_LEASE_COMMAND, "OFF"};
    kw_node_config_query(query);
    kw_maintenance_begin_step(node, finish_mode_change);
    node->target_mode = mode;
    if (mode == KW_SETTINGS_RESTORED && kw_node_info_runs_lease(&kw_maintenance_running_probe(node)->info))
        kw_maintenance_send_command(node, kw_maintenance_on_plain_reply, KW_ARRAY_LEN(lease_off), lease_off, NULL);
    kw_maintenance_send_command(node, on_info, KW_ARRAY_LEN(info), info, NULL);
    kw_maintenance_send_command(node, on_config, KW_ARRAY_LEN(query), query, NULL);
    kw_maintenance_complete_command(node);
}
