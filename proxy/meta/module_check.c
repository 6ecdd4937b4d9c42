/* Sends the query with which each backend connection begins (upstream/link_login.c), before any client is accepted. */
#include "proxy/meta/module_check.h"

#include "base/log.h"
#include "base/module_version.h"
#include "base/version.h"
#include "cluster/nodes/primaries.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/topology.h"
#include "proxy/settings/settings.h"

static void on_version(void *ctx, const redisReply *reply) {
    const struct kw_module_check *check = ctx;
    if (!reply || reply->type == REDIS_REPLY_STATUS) return;
    bool is_error = reply->type == REDIS_REPLY_ERROR;
    if (check->refuses_missing && is_error && kw_starts_with(reply->str, reply->len, "ERR unknown command")) {
        kw_log_and_exit(
            "Exiting: a number for 'durable' requires the Keyway module, but a primary lacks it, so writes to its "
            "shard would fail. Add 'loadmodule' for keyway.so to every node's configuration, or remove 'durable' "
            "from this proxy's.");
    }
    if (check->refuses_older && !is_error) {
        kw_log_and_exit("Exiting: the module on a primary is older than this proxy, so its commands would fail. "
                        "Upgrade the module on all nodes before the proxies.");
    }
}

static void on_round_done(void *ctx) {
    struct kw_module_check *check = ctx;
    kw_module_check_deinit(check);
    check->done(check->ctx);
}

void kw_module_check_start(struct kw_module_check *check, uv_loop_t *loop, const struct kw_topology *topology,
                           const struct kw_settings *settings) {
    if (check->round || !(check->refuses_missing || check->refuses_older) || topology->primary_count == 0) return;
    const struct kw_control_link_auth auth = {settings->cluster_username, settings->cluster_password, 0};
    const struct kw_primaries_command query = {on_version, {KW_MODULE_VERSION_COMMAND, KW_MODULE_TEXT(KW_INTERFACE)}};
    check->round = kw_primaries_new(loop, topology, &auth, 0, on_round_done, check);
    kw_primaries_send(check->round, &query, 1);
}

void kw_module_check_deinit(struct kw_module_check *check) {
    kw_primaries_free(check->round);
    check->round = NULL;
    check->refuses_missing = check->refuses_older = false;
}
