/* The rules that ban.h describes. */
#include "cluster/failover/ban.h"

enum { FIRST_GOSSIPING_RELEASE = 702 };

bool kw_ban_is_gossiped(const struct kw_node_info *info) {
    long release = kw_node_info_release(info);
    return release == 0 || release >= FIRST_GOSSIPING_RELEASE;
}

static bool has_exited(const struct kw_ban_input *input) {
    return input->health == KW_HEALTH_GONE || (input->info && input->info->lease == KW_LEASE_WAITING);
}

enum kw_ban_verdict kw_ban_decide(const struct kw_ban_input *input) {
    if (input->health == KW_HEALTH_UNKNOWN) return KW_BAN_UNDECIDED;
    if (input->health == KW_HEALTH_UNRESPONSIVE) return KW_BAN_DUE;

    /*
     * A new process has no queued claim, and is fenced before it uses the cluster bus. A ban is then only a second line
     * of defense, which is not worth keeping the shard without its replica for a minute.
     */
    if (input->is_gossiped && has_exited(input)) return KW_BAN_NEEDLESS;
    if (input->health == KW_HEALTH_GONE) return KW_BAN_DUE;

    if (input->info && kw_node_info_is_replica(input->info)) return KW_BAN_NEEDLESS;
    return input->responding_ms < KW_BAN_PATIENCE_MS ? KW_BAN_UNDECIDED : KW_BAN_DUE;
}
