/* Gives access to the Redis nodes that this metadata node monitors, also for other features. */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "cluster/redis_reply.h"
#include "meta/failover/internal.h"

const char *kw_failover_node_name(const struct kw_map_node *node) {
    static char text[2][KW_TOPO_HOST_MAX + 16];
    static unsigned next_buffer;
    char *to = text[next_buffer++ % 2];
    snprintf(to, sizeof(text[0]), "%s:%u", node->host, node->port);
    return to;
}

bool kw_failover_node_is_primary(const struct kw_failover *failover, int index) {
    return index >= 0 && failover->map->nodes[index].primary;
}

bool kw_failover_node_is_replica(const struct kw_map_node *node) {
    return !node->primary && node->primary_index >= 0;
}

bool kw_failover_node_has_restarted(const struct kw_failover *failover, unsigned index) {
    KW_ASSERT(index < failover->map->node_count);
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!node->primary) return false;

    const struct kw_node_info *info = kw_failover_node_info(failover, node->id);
    return info && info->lease == KW_LEASE_WAITING;
}

struct kw_maintenance *kw_failover_node_maintenance(const struct kw_failover *failover) {
    return failover ? failover->maintenance : NULL;
}

const struct kw_control_link_auth *kw_failover_node_auth(const struct kw_failover *failover) {
    return failover->options.auth;
}

const struct kw_probe *kw_failover_node_probe(const struct kw_failover *failover, const char *id) {
    if (!failover || !failover->prober) return NULL;
    return kw_failure_detector_find(failover->prober, id);
}

const struct kw_node_info *kw_failover_node_info(const struct kw_failover *failover, const char *id) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    if (!probe || !probe->info_ms) return NULL;
    return &probe->info;
}

const struct kw_probe *kw_failover_node_running_probe(const struct kw_failover *failover, int index) {
    if (index < 0) return NULL;

    const struct kw_probe *probe = kw_failover_node_probe_at(failover, (unsigned)index);
    if (!probe || !probe->info_ms) return NULL;
    if (probe->health == KW_HEALTH_GONE) return NULL;
    return probe;
}

const struct kw_probe *kw_failover_node_up_probe(const struct kw_failover *failover, int index) {
    const struct kw_probe *probe = kw_failover_node_running_probe(failover, index);
    if (!probe || probe->health != KW_HEALTH_UP) return NULL;
    return probe;
}

bool kw_failover_node_is_serving(const struct kw_failover *failover, int index) {
    const struct kw_probe *probe = kw_failover_node_up_probe(failover, index);
    if (!probe) return false;
    return !kw_node_info_is_replica(&probe->info) && !kw_node_info_is_fenced(&probe->info);
}

bool kw_failover_node_lacks_module(const struct kw_failover *failover, const char *id) {
    const struct kw_node_info *info = kw_failover_node_info(failover, id);
    return info && !info->has_module;
}

bool kw_failover_node_products_differ(const struct kw_failover *failover, struct kw_str *out) {
    if (!failover) return false;

    const struct kw_probe *first = NULL;
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_running_probe(failover, (int)i);
        if (!probe) continue;
        if (!first) first = probe;
        if (!kw_node_info_products_differ(&probe->info, &first->info)) continue;
        const struct kw_map_node *other = &failover->map->nodes[kw_map_find(failover->map, first->id)];
        if (out)
            kw_str_printf(out, KW_PRODUCT_CONFLICT, kw_failover_node_name(&failover->map->nodes[i]),
                          kw_node_info_product(&probe->info), kw_failover_node_name(other),
                          kw_node_info_product(&first->info));
        return true;
    }
    return false;
}

void kw_failover_node_query(struct kw_failover *failover, const char *id) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    if (probe && !probe->queried_ms) kw_failure_detector_query(failover->prober, id);
}

bool kw_failover_node_poll_position(struct kw_failover *failover, const char *id,
                                    const struct kw_replication_position *at) {
    const struct kw_probe *probe = kw_failover_node_probe(failover, id);
    bool has_same_history = probe && strcmp(probe->info.replid, at->replid) == 0;
    if (has_same_history && probe->info.offset >= at->offset) return true;
    kw_failover_node_query(failover, id);
    return false;
}

struct kw_authority *kw_failover_node_authority(const struct kw_failover *failover) {
    KW_ASSERT(failover->authority);
    return failover->authority;
}

static struct kw_node_route route_to(const struct kw_failover *failover, const char *id) {
    return (struct kw_node_route){.prober = failover ? failover->prober : NULL, .id = id};
}

int kw_failover_node_command(const struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn,
                             void *ctx, int argc, const char **argv) {
    if (!failover || !failover->authority) return KW_EUNREACHABLE;
    return kw_authority_send(failover->authority, route_to(failover, id), fn, ctx, argc, argv, NULL);
}

int kw_failover_node_read(const struct kw_failover *failover, const char *id, kw_control_link_reply_fn *fn, void *ctx,
                          int argc, const char **argv) {
    return kw_authority_query(route_to(failover, id), fn, ctx, argc, argv);
}

struct request {
    struct kw_failover *failover;
    kw_node_reply_fn *fn;
    uint64_t sent_ms;
    char id[KW_TOPO_ID_LEN + 1];
};

static void on_reply(void *ctx, const redisReply *reply) {
    struct request *request = ctx;
    struct kw_failover *failover = request->failover;
    if (reply && !failover->task.closing) {
        int index = kw_map_find(failover->map, request->id); /* the map may have changed since the request */
        if (index >= 0) request->fn(failover, index, reply, request->sent_ms);
    }
    kw_free(request);
}

bool kw_failover_node_send(struct kw_failover *failover, const char *id, kw_node_reply_fn *fn, int argc,
                           const char **argv) {
    struct request *request = kw_malloc(sizeof(*request));
    *request = (struct request){.failover = failover, .fn = fn, .sent_ms = kw_clock_ms()};
    snprintf(request->id, sizeof(request->id), "%s", id);
    bool sent = kw_failover_node_command(failover, id, on_reply, request, argc, argv) == 0;
    if (!sent) kw_free(request);
    return sent;
}

bool kw_failover_node_is_lasting_error(const redisReply *reply) {
    if (reply->type != REDIS_REPLY_ERROR) return false;
    return !kw_redis_reply_is_error(reply, "BUSY ") && !kw_redis_reply_is_error(reply, "ERR too late");
}
