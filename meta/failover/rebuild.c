/*
 * Rebuilds a replica with a full synchronization, on request or because it is stuck: its link is up, but its position
 * can never match its primary's. A replica that merely lags is left alone, because a rebuild would slow it further.
 *
 * The replica first leaves the in-sync set. It then gives up its replication history, as in kw_lease_leave_history(),
 * and the cluster's timer reconnects it. It keeps its keys until the primary has sent a snapshot.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "meta/failover/internal.h"

enum {
    FRESH_MS = 2000,             /* older INFO is no evidence */
    STUCK_MS = 5000,             /* for symptoms that a healthy replica can have for a moment */
    EXCLUDE_MS = 1000,           /* outlasts the commit of the set, and INFO from before the rebuild */
    INTERVAL_MS = 5 * 60 * 1000, /* a lasting cause must not keep the primary busy with full synchronizations */
};

/* Returns the node's INFO if it is up and has reported recently, and otherwise NULL. */
static const struct kw_node_info *fresh_info(const struct kw_failover *failover, int index, uint64_t now) {
    const struct kw_probe *probe = kw_failover_node_up_probe(failover, index);
    if (!probe) return NULL;
    if (probe->info_ms + FRESH_MS <= now) return NULL;
    if (probe->info.loading) return NULL;
    return &probe->info;
}

static bool is_healthy_primary(const struct kw_failover *failover, int index) {
    return failover->node_states[index].health == KW_HEALTH_UP && kw_failover_node_is_serving(failover, index);
}

static bool is_idle_replica(const struct kw_node_info *info) {
    return kw_node_info_is_replica(info) && !info->syncing;
}

/* Returns why the node must keep its data, or NULL. */
static const char *find_obstacle(const struct kw_failover *failover, int index, uint64_t now) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!kw_failover_node_is_replica(node)) return "it is not a replica";
    if (failover->op_version) return "a failover is in progress. Try again in a moment";

    const struct kw_node_info *primary = fresh_info(failover, node->primary_index, now);
    if (!primary || !is_healthy_primary(failover, node->primary_index))
        return "its primary is not serving, so the replica may have the best data. Restore the shard first";

    const struct kw_node_info *replica = fresh_info(failover, index, now);
    if (!replica || !is_idle_replica(replica)) return "it is unreachable, or is already loading or synchronizing";

    if (primary->keys == 0 && replica->keys > 0)
        return "its primary has no keys, so it may be the only copy. To discard it anyway, remove it and add it again";
    if (!kw_node_info_reads_dumps(replica, primary))
        return "it cannot read the snapshots of its primary's server release. Upgrade it";
    if (replica->diverged) return "it has rejected writes of its primary. Fix the cause, and restart it";
    return NULL;
}

/* ---- rebuilding */

struct attempt {
    char node[KW_TOPO_HOST_MAX + 16];
    kw_failover_rebuild_done *done; /* NULL for an automatic rebuild */
    void *ctx;
};

/*
 * Returns why the rebuild has not started, or NULL. PSYNC returns an error even if it has: its offset is invalid on
 * purpose, so that the node does not take this connection for a replica's.
 */
static const char *find_failure(const redisReply *reply) {
    if (!reply || reply->type != REDIS_REPLY_ERROR) return "it did not respond";

    bool is_expected = strstr(reply->str, "not an integer") || strstr(reply->str, "pending output");
    if (is_expected) return NULL;
    return reply->str;
}

/* Frees the attempt. */
static void on_reply(void *ctx, const redisReply *reply) {
    struct attempt *attempt = ctx;
    const char *why = find_failure(reply);
    if (attempt->done) {
        attempt->done(attempt->ctx, why ? KW_REBUILD_FAILED : KW_REBUILD_STARTED, why);
    } else if (why) {
        kw_log(KW_LOG_WARNING, "failover: Cannot rebuild replica %s: %.200s", attempt->node, why);
    }
    kw_free(attempt);
}

/* Keeps the replica out of the set, and rebuilds it if it has left. `done` gets the result either way. */
static void advance(struct kw_failover *failover, int index, kw_failover_rebuild_done *done, void *ctx) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    struct kw_failover_rebuild *rebuild = &failover->node_states[index].rebuild;
    rebuild->excluded_until_ms = kw_clock_ms() + EXCLUDE_MS;
    if (node->sync != KW_SYNC_OUT) {
        if (done) done(ctx, KW_REBUILD_RETRY, NULL);
        return;
    }

    /* The node rejects the command if it has been promoted or has changed its history since. */
    const char *argv[] = {"PSYNC", kw_failover_node_probe(failover, node->id)->info.replid, "none", "FAILOVER"};
    struct attempt *attempt = kw_calloc(1, sizeof(*attempt));
    *attempt = (struct attempt){.done = done, .ctx = ctx};
    snprintf(attempt->node, sizeof(attempt->node), "%s:%u", node->host, node->port);
    int err = kw_failover_node_command(failover, node->id, on_reply, attempt, KW_ARRAY_LEN(argv), argv);
    if (err == KW_ENOTLEADER) { /* this does not count as an attempt */
        kw_free(attempt);
        if (done) done(ctx, KW_REBUILD_RETRY, NULL);
        return;
    }

    *rebuild = (struct kw_failover_rebuild){.excluded_until_ms = rebuild->excluded_until_ms,
                                            .next_ms = kw_clock_ms() + INTERVAL_MS};
    kw_log(KW_LOG_WARNING, "failover: Rebuilding replica %s:%u with a full synchronization, %s.", node->host,
           node->port, done ? "as requested" : "because it cannot catch up with its primary");
    if (err) on_reply(attempt, NULL);
    kw_failure_detector_query(failover->prober, node->id);
}

const char *kw_failover_rebuild_check(const struct kw_failover *failover, const char *id) {
    int index = kw_failover_node_index(failover, id);
    if (index < 0 || !failover->is_leader) return "this metadata node is not the leader, or does not know it";
    return find_obstacle(failover, index, kw_clock_ms());
}

void kw_failover_rebuild_start(struct kw_failover *failover, const char *id, kw_failover_rebuild_done *done,
                               void *ctx) {
    KW_ASSERT(done && !kw_failover_rebuild_check(failover, id));
    kw_task_schedule(&failover->task, 0);
    advance(failover, kw_map_find(failover->map, id), done, ctx);
}

/* ---- finding stuck replicas */

/*
 * After a fallback to SYNC, a replica counts its offset from 0. Its backlog shows that until it wraps. From then on,
 * the replica applies what its primary sends, but keeps returning to exactly the same distance.
 */
static bool is_stuck(struct kw_failover_rebuild *rebuild, enum kw_sync sync, const struct kw_node_info *replica,
                     const struct kw_node_info *primary, uint64_t now) {
    if (replica->used_sync) {
        rebuild->gap = 0;
        return true;
    }

    bool follows = strcmp(replica->replid, primary->replid) == 0;
    long long gap = follows ? primary->offset - replica->offset : -1;
    bool has_caught_up = follows && gap <= 0;
    if (sync == KW_SYNC_IN || has_caught_up) {
        rebuild->gap = 0;
        return false;
    }

    if (gap != rebuild->gap) {
        /* Writes in flight change the distance for a moment, so wait for the watched one to come back. */
        bool may_recur = rebuild->gap != 0 && now - rebuild->seen_ms < FRESH_MS;
        if (may_recur) return rebuild->stuck;

        rebuild->gap = gap;
        rebuild->offset = replica->offset;
        rebuild->since_ms = now;
    }
    rebuild->seen_ms = now;

    if (now - rebuild->since_ms < STUCK_MS) return false;
    if (!follows) return true;
    return replica->offset > rebuild->offset; /* one that applies nothing merely lags */
}

/* Returns the fresh INFO of a replica whose link to its primary is up, and otherwise NULL. */
static const struct kw_node_info *linked_info(const struct kw_failover *failover, unsigned index, uint64_t now) {
    if (failover->map->nodes[index].primary) return NULL;

    const struct kw_node_info *info = fresh_info(failover, (int)index, now);
    if (!info || strcmp(info->link, "up") != 0) return NULL;
    return info;
}

void kw_failover_rebuild_if_stuck(struct kw_failover *failover, unsigned index, uint64_t now) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    struct kw_failover_rebuild *rebuild = &failover->node_states[index].rebuild;
    const struct kw_node_info *replica = linked_info(failover, index, now);
    const struct kw_node_info *primary = fresh_info(failover, node->primary_index, now);
    if (!replica || !primary) {
        rebuild->gap = 0;
        rebuild->stuck = false;
        return;
    }

    rebuild->stuck = is_stuck(rebuild, node->sync, replica, primary, now);
    if (!rebuild->stuck) return;
    if (now < rebuild->next_ms) return;
    if (find_obstacle(failover, (int)index, now)) return;
    advance(failover, (int)index, NULL, NULL);
}

bool kw_failover_rebuild_is_needed(const struct kw_failover *failover, const char *id) {
    int index = kw_failover_node_index(failover, id);
    return index >= 0 && failover->node_states[index].rebuild.stuck;
}
