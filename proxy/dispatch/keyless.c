/* A cluster with one shard needs no setting, until its keys begin to migrate to a second one. */
#include "proxy/dispatch/keyless.h"

#include "cluster/catalog/command.h"
#include "cluster/topology/topology.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

static bool has_one_shard(const struct kw_worker *worker) {
    return worker->topology && worker->topology->primary_count == 1 && !worker->routes.any_open;
}

enum kw_command_routing kw_keyless_route(const struct kw_worker *worker, const struct kw_command *cmd, bool is_nested,
                                         struct kw_str *error) {
    KW_ASSERT(cmd->traits & KW_TRAIT_UNROUTED);
    if (cmd->serving->how == KW_SERVE_REJECTED) {
        kw_str_resp_error(error, "ERR '%s' is not supported through Keyway: %s", cmd->name, cmd->serving->why);
        return KW_ROUTING_UNSET;
    }
    if (has_one_shard(worker)) return KW_ROUTING_ANY_SHARD;
    enum kw_command_routing routing = kw_settings_command_routing(kw_server_limits(worker->server), cmd->name);
    if (routing == KW_ROUTING_UNSET) {
        kw_str_resp_error(error,
                          "ERR '%s' has no key and declares no routing, so one shard could return a partial result. "
                          "If the module queries all shards itself, add %s=any-shard to 'command-routing'. Otherwise, "
                          "add %s=all-shards.",
                          cmd->name, cmd->name, cmd->name);
    } else if (routing == KW_ROUTING_ALL_SHARDS && is_nested) {
        kw_str_resp_error(error,
                          "ERR '%s' cannot run in a script or transaction, because 'command-routing' sends it to all "
                          "shards. Send it by itself.",
                          cmd->name);
        return KW_ROUTING_UNSET;
    }
    return routing;
}
