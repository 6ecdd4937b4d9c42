/* Sends INFO to every primary. A node that has restarted since the leader's report has no value. */
#include "proxy/pubsub/mode_query.h"

#include <strings.h>

#include "base/alloc.h"
#include "cluster/nodes/primaries.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/topology.h"

struct kw_mode_query {
    struct kw_primaries *round;     /* owned */
    enum kw_channels_spread spread; /* this proxy's own value, until a primary reports one */
    bool has_reply;
    kw_mode_query_fn *done;
    void *ctx;
};

static void on_info(void *ctx, const redisReply *reply) {
    struct kw_mode_query *query = ctx;
    char value[8];
    query->has_reply |= kw_redis_reply_text(reply) != NULL;
    kw_redis_reply_info_text(kw_redis_reply_string(reply), "keyway_channels_spread", value, sizeof(value));
    for (unsigned i = 0; kw_settings_spread_names[i]; i++) {
        if (strcasecmp(value, kw_settings_spread_names[i]) == 0) query->spread = (enum kw_channels_spread)i;
    }
}

static void on_round_done(void *ctx) {
    const struct kw_mode_query *query = ctx;
    enum kw_channels_spread spread = query->spread;
    query->done(query->ctx, query->has_reply ? &spread : NULL);
}

struct kw_mode_query *kw_mode_query_new(uv_loop_t *loop, const struct kw_topology *topology,
                                        const struct kw_settings *settings, kw_mode_query_fn *done, void *ctx) {
    KW_ASSERT(done && topology->primary_count > 0);
    const struct kw_control_link_auth auth = {settings->cluster_username, settings->cluster_password, 0};
    struct kw_mode_query *query = kw_malloc(sizeof(*query));
    *query =
        (struct kw_mode_query){.spread = (enum kw_channels_spread)settings->channels_spread, .done = done, .ctx = ctx};
    query->round = kw_primaries_new(loop, topology, &auth, 0, on_round_done, query);
    kw_primaries_send(query->round, &(struct kw_primaries_command){on_info, {"INFO", "keyway"}}, 1);
    return query;
}

void kw_mode_query_free(struct kw_mode_query *query) {
    if (!query) return;
    kw_primaries_free(query->round);
    kw_free(query);
}
