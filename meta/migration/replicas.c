/*
 * CONFIRM: waits until the replicas have the previous step, so that a failover cannot undo it. batch.c describes what
 * each of these waits prevents.
 *
 * The step is repeated until every in-sync replica has confirmed, because a failover may promote any of them. If the
 * target has too few of those, the step also waits for a laggard, which is a connected replica outside the in-sync set.
 * It does so only between batches, and for a limited time.
 *
 * Valkey's SETSLOT waits for the replicas by itself, even for dead ones. The last section disconnects those.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "cluster/redis_reply.h"
#include "meta/failover/policy.h"
#include "meta/migration/internal.h"

enum {
    WAIT_MS = 500,
    SILENT_MS = 1500, /* a healthy replica reports its offset every second */
};

/* ---- which replicas count */

enum replica_filter {
    ANY,
    IN_SYNC, /* a failover may promote it, now or soon */
    SILENT,  /* it is outside the in-sync set, and does not respond */
    LOST,    /* the same, except for one that hangs on a live host and may still return */
};

static bool is_replica_of(const struct kw_map *map, const struct kw_map_node *node,
                          const struct kw_migration_peer *peer) {
    if (node->primary || node->primary_index < 0) return false;
    return strcmp(map->nodes[node->primary_index].id, peer->id) == 0;
}

static bool matches(const struct kw_migration *mig, const struct kw_map_node *node, enum replica_filter filter) {
    bool is_in_sync = node->sync != KW_SYNC_OUT;
    if (filter == ANY) return true;
    if (filter == IN_SYNC) return is_in_sync;
    if (is_in_sync) return false;

    const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, node->id);
    if (!probe) return false;
    bool is_silent = probe->health == KW_HEALTH_UNRESPONSIVE || probe->health == KW_HEALTH_GONE;
    if (filter == SILENT) return is_silent;

    bool may_return = probe->busy && !node->failed;
    return is_silent && !may_return;
}

/* Counts the replicas in the slot map. In contrast, `peer->replicas` counts those that are connected. */
static long long count_replicas(const struct kw_migration *mig, const struct kw_migration_peer *peer,
                                enum replica_filter filter) {
    const struct kw_map *map = kw_migration_map(mig);
    long long count = 0;
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (is_replica_of(map, node, peer) && matches(mig, node, filter)) count++;
    }
    return count;
}

long long kw_migration_replicas_count_in_sync(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return count_replicas(mig, peer, IN_SYNC);
}

/* Returns how many replicas a migrated key should have: as many as a durable write needs, and at least one. */
static long long desired_copies(const struct kw_migration *mig) {
    long long durable = kw_failover_policy_weakest_durability(kw_migration_state(mig));
    return MAX(durable, 1);
}

/*
 * Returns true if waiting for a laggard protects keys. Without that wait:
 *
 *   1. The target's only replica stalls, and leaves the in-sync set.
 *   2. The migration continues. Keys that had a replica in the source's shard now exist only on the target.
 *   3. The target's host fails, and those keys are lost, however long ago they were written.
 */
static bool needs_laggard(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (peer != &mig->to) return false;

    bool source_has_keys = mig->op.step != KW_MIGRATION_CLAIM && !mig->progress.empty;
    if (!source_has_keys) return false;

    long long in_sync = count_replicas(mig, peer, IN_SYNC);
    if (in_sync >= desired_copies(mig)) return false;

    long long lost = count_replicas(mig, peer, LOST);
    bool all_others_are_lost = lost > 0 && in_sync + lost >= count_replicas(mig, peer, ANY);
    return !all_others_are_lost;
}

/* Returns true if the next batch waits for a laggard. One that lags for longer than 'busy-timeout' counts as down. */
static bool awaits_laggard(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (!peer->lagging_ms) return false;
    if (mig->progress.batch != KW_BATCH_NONE) return false; /* clients are waiting for the locked keys */
    if (!needs_laggard(mig, peer)) return false;
    return kw_clock_ms() - peer->lagging_ms < (uint64_t)mig->options.settings->busy_timeout_ms;
}

/* Returns how many replicas should confirm, whether or not they are in sync. The source needs only its in-sync set. */
static long long wanted_replicas(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (peer == &mig->from) return 0;
    long long desired = desired_copies(mig);
    return MIN(desired, peer->replicas);
}

/* ---- CONFIRM */

static bool parse_info(struct kw_node_info *info, const redisReply *reply) {
    if (!kw_redis_reply_is(reply, REDIS_REPLY_STRING)) return false;
    return kw_node_info_parse(info, reply->str, reply->len);
}

static bool has_reached_offset(const struct kw_migration_peer *peer, const redisReply *replica_info) {
    struct kw_node_info info;
    if (!parse_info(&info, replica_info)) return false;
    return strcmp(info.replid, peer->replid) == 0 && info.offset >= peer->offset;
}

static void on_replica_offset(void *ctx, const redisReply *reply) {
    struct kw_migration_peer *peer = ctx;
    if (!has_reached_offset(peer, reply)) peer->migration->step_achieved = false;
    kw_migration_step_reply_done(peer->migration, true);
}

/*
 * WAIT reports how many replicas have confirmed, but not which. It also counts a replica that is out of sync or has
 * been removed, and a replication tool. A failover could then promote a member that lacks the step. So WAIT only sets
 * the pace, and this reads the offset of each in-sync replica.
 */
static void query_in_sync_replicas(struct kw_migration *mig, struct kw_migration_peer *peer) {
    const struct kw_map *map = kw_migration_map(mig);
    const char *argv[] = {"INFO", "replication"};
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (!is_replica_of(map, node, peer) || !matches(mig, node, IN_SYNC)) continue;

        int err =
            kw_failover_node_read(mig->options.failover, node->id, on_replica_offset, peer, KW_ARRAY_LEN(argv), argv);
        if (err) {
            mig->step_achieved = false;
        } else {
            kw_migration_step_expect_reply(mig);
        }
    }
}

static bool on_waited(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_peer *peer = mig->replying;
    if (!kw_migration_step_check_type(mig, reply, REDIS_REPLY_INTEGER)) return false;
    if (mig->task.closing) return false;

    long long confirmed = reply->integer;
    long long in_sync = count_replicas(mig, peer, IN_SYNC);

    long long copies = MAX(confirmed - peer->strangers, in_sync); /* the members are verified below */
    if (copies >= wanted_replicas(mig, peer)) {
        peer->lagging_ms = 0;
    } else if (!peer->lagging_ms) {
        peer->lagging_ms = kw_clock_ms();
    }

    if (confirmed < in_sync || awaits_laggard(mig, peer)) {
        mig->step_achieved = false;
        return true;
    }
    query_in_sync_replicas(mig, peer);
    return true;
}

/* Notes the offset that the replicas must reach. A repeated CONFIRM keeps it, so that the goal does not recede. */
static bool on_touched(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_peer *peer = mig->replying;
    struct kw_node_info info;
    if (!kw_migration_step_check_reply(mig, reply)) return false;
    if (!parse_info(&info, reply)) return false;

    bool has_valid_offset = peer->offset && strcmp(peer->replid, info.replid) == 0;
    if (!has_valid_offset) peer->offset = info.offset;
    memcpy(peer->replid, info.replid, sizeof(peer->replid));
    peer->replicas = MIN(info.replicas, count_replicas(mig, peer, ANY));
    peer->strangers = info.followers + info.replicas - peer->replicas;
    return true;
}

/* Since Redis 7.2, WAIT covers only the writes of its own connection, so touch.lua must precede it. */
static void send_wait(struct kw_migration *mig, struct kw_migration_peer *peer) {
    long long in_sync = count_replicas(mig, peer, IN_SYNC);
    long long wanted = wanted_replicas(mig, peer);
    bool skips_laggard = peer->lagging_ms && !awaits_laggard(mig, peer);
    if (wanted <= in_sync || skips_laggard) {
        wanted = in_sync;
    } else {
        wanted += peer->strangers;
    }
    kw_migration_step_command(mig, peer, on_waited, "WAIT %lld %d", wanted, WAIT_MS);
}

static void confirm_source(struct kw_migration *mig) {
    if (count_replicas(mig, &mig->from, IN_SYNC) == 0) return;

    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->from, kw_lua_migration_touch);
    kw_node_command_text(&call, "source");
    kw_migration_step_send(mig, &mig->from, &call, on_touched);
    send_wait(mig, &mig->from);
}

static void confirm_target(struct kw_migration *mig) {
    /* These writes come first, so that the same WAIT covers them. */
    kw_migration_repair_keep_imports(mig);
    if (mig->sending.expiries.count > 0) kw_migration_batch_fix_expiries(mig);
    bool follows_last_batch = mig->progress.empty && mig->progress.batch == KW_BATCH_NONE;
    if (follows_last_batch) kw_migration_parts_delete_copies(mig);

    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->to, kw_lua_migration_touch);
    kw_node_command_text(&call, "target");
    kw_migration_step_send_asking(mig, &call, on_touched);
    send_wait(mig, &mig->to);
}

void kw_migration_replicas_confirm(struct kw_migration *mig) {
    KW_ASSERT(mig->progress.marked);
    confirm_source(mig);
    if (kw_migration_plan_confirms_target(&mig->progress)) confirm_target(mig);
}

/*
 * ---- dead replicas on Valkey
 *
 * SETSLOT fails until every connected replica confirms it, and a dead one stays connected until 'repl-timeout'. CLIENT
 * LIST shows no node IDs, so the traffic of each connection before SETSLOT is compared with that after it has failed.
 */

/* Records the traffic in a line of CLIENT LIST. Closes the connection if `before` has the same entry. */
static void close_if_silent(struct kw_migration_peer *peer, struct kw_arg line, const struct kw_str *before) {
    const char *bytes = memmem(line.data, line.len, " tot-net-in=", strlen(" tot-net-in="));
    if (!bytes) return;

    /* A replica that is still synchronizing does not report its offset yet, so its silence means nothing. */
    bool reports_offset = memmem(line.data, line.len, " cmd=replconf ", strlen(" cmd=replconf "));
    if (!reports_offset) return;

    char id[24], entry[48];
    snprintf(id, sizeof(id), "%lld", strtoll(line.data + strlen("id="), NULL, 10));
    snprintf(entry, sizeof(entry), "<%s %lld>", id, strtoll(strchr(bytes, '=') + 1, NULL, 10));
    kw_str_append_text(&peer->traffic, entry);

    bool is_silent = before->len && memmem(before->data, before->len, entry, strlen(entry));
    if (!is_silent) return;
    const char *argv[] = {"CLIENT", "KILL", "ID", id};
    (void)kw_failover_node_command(peer->migration->options.failover, peer->id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
}

static void on_connections(void *ctx, const redisReply *reply) {
    struct kw_migration_peer *peer = ctx;
    struct kw_migration *mig = peer->migration;
    struct kw_str before = peer->traffic;
    peer->traffic = (struct kw_str){0};

    struct kw_arg rest = kw_arg_of(kw_redis_reply_string(reply));
    while (rest.len > 0 && !mig->task.closing) close_if_silent(peer, kw_arg_cut(&rest, '\n'), &before);

    peer->is_listing = false;
    peer->listed_ms = kw_clock_ms();
    kw_str_deinit(&before);
    kw_task_unref(&mig->task);
}

static bool may_list_connections(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (mig->task.closing || peer->is_listing) return false;
    return kw_migration_is_valkey(mig, peer);
}

/* Uses the prober's connection, because each further SETSLOT blocks the migration's own. */
static void list_connections(struct kw_migration *mig, struct kw_migration_peer *peer) {
    const char *argv[] = {"CLIENT", "LIST", "TYPE", "replica"};
    int err = kw_failover_node_read(mig->options.failover, peer->id, on_connections, peer, KW_ARRAY_LEN(argv), argv);
    if (err) return;
    peer->is_listing = true;
    mig->task.refs++;
}

void kw_migration_replicas_sample_traffic(struct kw_migration *mig, struct kw_migration_peer *peer) {
    if (!may_list_connections(mig, peer)) return;
    kw_str_clear(&peer->traffic); /* with nothing to compare, no connection is closed */
    list_connections(mig, peer);
}

void kw_migration_replicas_disconnect_lost(struct kw_migration *mig, struct kw_migration_peer *peer) {
    if (!may_list_connections(mig, peer)) return;
    if (kw_clock_ms() - peer->listed_ms < SILENT_MS) return;
    if (count_replicas(mig, peer, SILENT) == 0) return;
    if (needs_laggard(mig, peer)) return;
    list_connections(mig, peer);
}
