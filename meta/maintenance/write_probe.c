/* Checks that a primary accepts writes, also from the proxies' users, and that it can run scripts. */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/nodes/write_probe.h"
#include "meta/maintenance/internal.h"
#include "meta/state/proxy_record.h"
#include "meta/state/state.h"
#include "raft/node.h"

enum {
    PROBE_RETRY_MS = 1000,
    PROBE_RECOVERY_MS = 250, /* while a primary rejects writes */
};

/* One failure can be a race with a change of roles or slots, so only the second one counts. */
static void record_probe(struct kw_maintained_node *node, enum kw_node_problem kind, unsigned *failures,
                         const char *error) {
    *failures = error[0] ? *failures + 1 : 0;
    if (*failures == 1) {
        node->process.probe_due_ms = kw_clock_ms() + PROBE_RETRY_MS;
    } else {
        kw_maintenance_problem_set(node, kind, error[0] ? error : NULL);
    }
}

static void finish_probe(struct kw_maintained_node *node) {
    struct kw_maintained_process *process = &node->process;
    process->probe_due_ms = kw_clock_ms() + KW_MAINTENANCE_PROBE_MS;
    if (!node->interrupted && !kw_write_probe_is_inconclusive(node->error))
        record_probe(node, KW_PROBLEM_SCRIPTS, &process->script_failures, node->error);
    if (!node->interrupted || node->write_error[0])
        record_probe(node, KW_PROBLEM_WRITES, &process->write_failures, node->write_error);
    if (node->problems[KW_PROBLEM_WRITES].len) process->probe_due_ms = kw_clock_ms() + PROBE_RECOVERY_MS;
}

static void on_write_probed(void *ctx, const redisReply *reply) {
    struct kw_maintained_node *node = ctx;
    if (reply && reply->type == REDIS_REPLY_ERROR && kw_write_probe_explain(reply->str)) {
        snprintf(node->write_error, sizeof(node->write_error), "%s", reply->str);
    } else if (!reply && kw_clock_ms() - node->probe_sent_ms >= KW_MAINTENANCE_TIMEOUT_MS / 2) {
        snprintf(node->write_error, sizeof(node->write_error), KW_WRITE_PROBE_TIMEOUT);
    }
    kw_maintenance_after_reply(node);
}

/* An error means that no proxy has created the user yet, or that the access check reports ACL DRYRUN as denied. */
static void on_user_probed(void *ctx, const redisReply *reply) {
    struct kw_maintained_node *node = ctx;
    if (reply && reply->type == REDIS_REPLY_STRING && !node->write_error[0]) {
        snprintf(node->write_error, sizeof(node->write_error), KW_USER_PROBE_DENIED "%.90s", node->probed_user,
                 reply->str);
    }
    kw_maintenance_after_reply(node);
}

/* Selects the next user in alphabetical order, in case the proxies differ. A user that is denied stays selected. */
static void select_user(struct kw_maintained_node *node) {
    const struct kw_meta_state *state = kw_raft_node_state(node->maint->options.raft_node);
    char user[sizeof(node->probed_user)], first[sizeof(user)] = "", next[sizeof(user)] = "";
    struct kw_pages_table_item proxy;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_meta_state_table(state, KW_META_PROXIES), &cursor, &proxy);) {
        struct kw_arg name = kw_proxy_record_item(&proxy, "user");
        if (name.len == 0) continue;
        snprintf(user, sizeof(user), "%.*s", (int)name.len, name.data);
        int order = strcmp(user, node->probed_user);
        if (order == 0 && node->process.write_failures > 0) return;
        if (!first[0] || strcmp(user, first) < 0) memcpy(first, user, sizeof(user));
        if (order > 0 && (!next[0] || strcmp(user, next) < 0)) memcpy(next, user, sizeof(user));
    }
    memcpy(node->probed_user, next[0] ? next : first, sizeof(user));
}

void kw_maintenance_write_probe_begin(struct kw_maintained_node *node) {
    struct kw_write_probe probe;
    select_user(node);
    kw_write_probe_init(&probe, (unsigned)node->slot, node->probed_user);
    kw_maintenance_begin_step(node, finish_probe);
    bool is_unsaved = kw_node_info_has_failed(&kw_maintenance_running_probe(node)->info, KW_SAFETY_LEASE_FILE);
    snprintf(node->write_error, sizeof(node->write_error), "%s", is_unsaved ? KW_WRITE_PROBE_UNSAVED : "");
    node->probe_sent_ms = kw_clock_ms();
    kw_maintenance_send_command(node, on_write_probed, KW_WRITE_PROBE_ARGS, probe.write_argv, NULL);
    if (node->probed_user[0])
        kw_maintenance_send_command(node, on_user_probed, KW_USER_PROBE_ARGS, probe.user_argv, NULL);
    kw_maintenance_send_command(node, kw_maintenance_on_plain_reply, KW_SCRIPT_PROBE_ARGS, probe.argv, NULL);
    kw_maintenance_complete_command(node);
}
