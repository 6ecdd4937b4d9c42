/* See tend.h. Each setting is a command of its own: servers that lack one still take the others. */
#include "raft/leader/tend.h"

#include <hiredis/hiredis.h>
#include <string.h>

#include "base/base.h"
#include "base/log.h"

static const struct setting {
    const char *name, *ours, *theirs;
} settings[] = {
    /* No election by gossip: two primaries would be chosen at once. */
    {"cluster-replica-no-failover", "yes", "no"},
    /* One dead shard does not stop the others. */
    {"cluster-require-full-coverage", "no", "no"},
    /* No replica changes its shard while a failover counts on it. */
    {"cluster-allow-replica-migration", "no", "no"},
    /* A node that runs a long script says so, and is not taken for dead. */
    {"busy-reply-threshold", "300", "5000"},
};

static void on_reply(void *ctx, const redisReply *reply) {
    const struct setting *setting = ctx;
    static struct kw_log_limit limit;
    if (!reply || reply->type != REDIS_REPLY_ERROR || strncmp(reply->str, "BUSY", 4) == 0) return;
    kw_log_limited(&limit, KW_LOG_WARNING, "failover: A Redis node rejected `CONFIG SET %s`: %.100s", setting->name,
                   reply->str);
}

void kw_tend(struct kw_prober *prober, const struct kw_probe *probe, bool ours) {
    for (size_t i = 0; i < KW_ARRAY_LEN(settings); i++) {
        const char *argv[] = {"CONFIG", "SET", settings[i].name, ours ? settings[i].ours : settings[i].theirs};
        kw_prober_command(prober, probe->id, on_reply, (void *)&settings[i], KW_ARRAY_LEN(argv), argv, NULL);
    }
}
