/* Gives a new shard the function libraries of the source. */
#include "base/module_version.h"
#include "cluster/redis_reply.h"
#include "meta/migration/internal.h"

static bool on_restored(struct kw_migration *mig, const redisReply *reply) {
    if (kw_redis_reply_is_error(reply, KW_TOO_LATE)) return kw_migration_step_check_reply(mig, reply);
    return reply != NULL;
}

/* Errors do not count: the nodes may deny FUNCTION, and a proxy also copies the libraries that a call misses. */
static bool on_dump(struct kw_migration *mig, const redisReply *reply) {
    if (!reply) return false;
    if (reply->type != REDIS_REPLY_STRING) return true;
    if (!kw_migration_step_require_peer(mig, &mig->to)) return true;

    struct kw_node_command call = {0};
    kw_node_command_words(&call, "FUNCTION RESTORE");
    kw_node_command_arg(&call, reply->str, reply->len);
    kw_node_command_text(&call, "FLUSH");
    kw_migration_step_send_native(mig, &mig->to, &call, on_restored);
    return true;
}

void kw_migration_libraries_copy(struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    if (kw_map_owns_slots(map, kw_map_find(map, mig->to.id))) return;
    if (!kw_migration_step_require_peer(mig, &mig->from)) return;
    kw_migration_step_command(mig, &mig->from, on_dump, "FUNCTION DUMP");
}
