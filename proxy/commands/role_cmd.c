/* ROLE and REPLICAOF. The proxy appears as a primary, whatever the cluster does. */
#include <stdlib.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "proxy/commands/cluster_cmd.h"
#include "proxy/commands/commands.h"
#include "proxy/session/gather.h"

static const redisReply *replicas_of(const redisReply *role) {
    return kw_redis_reply_at_of(role, 2, REDIS_REPLY_ARRAY);
}

/* Appends one replica. Every shard must have more than `index` replicas. */
static void append_replica(struct kw_gathered *all, size_t index) {
    const struct kw_local_address *address = all->context;
    long long offset = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        KW_ASSERT(index < kw_redis_reply_len(replicas_of(all->replies[i])));
        const redisReply *replica = replicas_of(all->replies[i])->element[index];
        offset += strtoll(kw_redis_reply_string(kw_redis_reply_at(replica, 2)), NULL, 10);
    }
    kw_resp_command(all->out, "%s %u %lld", address->host, address->port, offset); /* also an array of strings */
}

/*
 * The proxy appears as one primary with the same replicas as in INFO: as many as the shard with the fewest online
 * replicas has. Offsets are summed across shards. Each replica is reported at the proxy's address, because a client
 * that discovers replicas must not connect to a node.
 */
static void finish_role(struct kw_gathered *all) {
    long long offset = 0;
    size_t min_replicas = 0;
    for (uint32_t i = 0; i < all->count; i++) {
        size_t count = kw_redis_reply_len(replicas_of(all->replies[i]));
        offset += kw_redis_reply_int(kw_redis_reply_at(all->replies[i], 1), 0);
        if (i == 0 || count < min_replicas) min_replicas = count;
    }
    kw_str_resp_array(all->out, 3);
    kw_str_resp_named_int(all->out, "master", offset);
    kw_str_resp_array(all->out, min_replicas);
    for (size_t i = 0; i < min_replicas; i++) append_replica(all, i);
}

void kw_role_cmd(struct kw_command_call *call) {
    struct kw_local_address *address = kw_malloc(sizeof(*address));
    kw_cluster_cmd_local_address(call->session, address);
    kw_gather(call, finish_role,
              &(struct kw_broadcast_options){.needs_one = true, .context = address, .free_context = kw_free});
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
