/* ROLE and REPLICAOF. The proxy appears as a primary, whatever the cluster does. */
#include "proxy/commands/commands.h"
#include "proxy/session/gather.h"

/* Sums the shards' offsets. Like INFO, it lists no replicas, because there is none that a client could use. */
static void finish_role(struct kw_gathered *all) {
    long long offset = 0;
    for (uint32_t i = 0; i < all->count; i++) offset += kw_redis_reply_int(kw_redis_reply_at(all->replies[i], 1), 0);
    kw_str_resp_array(all->out, 3);
    kw_str_resp_named_int(all->out, "master", offset);
    kw_str_resp_array(all->out, 0);
}

void kw_role_cmd(struct kw_command_call *call) {
    kw_gather(call, finish_role, &(struct kw_broadcast_options){.needs_one = true});
}

/* REPLICAOF NO ONE has no effect on a primary. */
void kw_role_cmd_replicaof(struct kw_command_call *call) {
    if (call->session->by_cluster_port) {
        kw_str_resp_error(call->out, "ERR REPLICAOF not allowed in cluster mode.");
    } else if (kw_arg_is(&call->argv[1], "no") && kw_arg_is(&call->argv[2], "one")) {
        kw_str_resp_simple(call->out, "OK");
    } else {
        kw_str_resp_error(
            call->out,
            "ERR '%s' is not supported through Keyway: use keyway-cli import to copy data from another server",
            call->cmd->name);
    }
}
