/*
 * A mark can outlive its migration. For example (tests/assumptions/valkey-full-sync-keeps-migrating-mark.sh):
 *
 *   1. A Valkey replica loads a mark from a snapshot after the slot has moved, and keeps it.
 *   2. The slot returns to the shard, and that replica is promoted.
 *   3. It redirects every request for a missing key to a node that redirects it back.
 *
 * Once per second, a round queries a few nodes in rotation, and all nodes that the previous round's marks involve.
 * cluster/migration/marks.h judges each mark outside the recorded windows. One that stays stale for GRACE_MS is cleared
 * through its shard's primary, from which Valkey's replicas take the command. The next round repeats whatever fails.
 */
#include "meta/migration/mark_sweep.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "cluster/migration/marks.h"
#include "cluster/redis_reply.h"
#include "meta/failover/handover.h"
#include "meta/maintenance/maintenance.h"
#include "meta/migration/internal.h"

enum {
    ROUND_MS = 1000,
    ROUND_MAX_MS = 500, /* a slower round's replies may not describe the same moment */
    SAMPLED_NODES = 8,  /* per round, because each reply lists the whole cluster */
    SUSPECTS_MAX = 256,
    GRACE_MS = 5000,      /* for a replica to catch up, and for another tool to send its next command */
    LONG_OPEN_MS = 30000, /* after this, another tool's migration of one slot is reported */
    SETSLOT_TIMEOUT_MS = 2500,
};

/* A mark outside the recorded windows. */
struct suspect {
    struct kw_mark_sweep *sweep;
    char holder[KW_TOPO_ID_LEN + 1];
    struct kw_mark mark;
    enum kw_mark_verdict verdict;
    uint64_t since_ms;  /* of that verdict */
    bool peer_is_empty; /* in the current round */
};

struct suspects {
    struct suspect list[SUSPECTS_MAX];
    unsigned count;
};

/* One node's part in a round. */
struct query {
    struct kw_mark_sweep *sweep;      /* NULL unless the node was queried */
    struct kw_migration_marks *marks; /* owned; NULL without a valid reply */
};

struct kw_mark_sweep {
    struct kw_task task;
    struct kw_migrator *migrator;
    const struct kw_migration_options *options;
    struct suspects suspects;
    unsigned next_node;

    /* Valkey's SETSLOT waits for the replicas, so it must not use the failure detector's connection. */
    struct kw_control_link *link; /* owned; NULL unless there are marks to clear */
    char linked_id[KW_TOPO_ID_LEN + 1];

    /* The round in progress. */
    struct kw_map *map;    /* owned reference; NULL between rounds */
    struct query *queries; /* owned; parallel to the map's nodes */
    struct kw_slot_set windows;
    uint64_t began_ms;
    unsigned pending;
};

static struct kw_slot_set recorded_windows(const struct kw_mark_sweep *sweep) {
    const struct kw_migration_op *op = &sweep->migrator->op;
    struct kw_slot_set slots = op->window;
    for (unsigned i = 1; i < op->transfer_count; i++) kw_slot_set_add_all(&slots, &op->transfers[i].window);
    return slots;
}

/* Returns false if a failover, or a migration of a newer version, may need any mark. */
static bool may_sweep(const struct kw_mark_sweep *sweep) {
    const struct kw_migration *mig = sweep->migrator->sources;
    if (!kw_authority_is_held(kw_migration_authority(mig))) return false;
    return !mig->failover && !sweep->migrator->op_unsupported;
}

/* ---- judging */

static const struct kw_migration_marks *marks_of(const struct kw_mark_sweep *sweep, int node) {
    return node >= 0 ? sweep->queries[node].marks : NULL;
}

static const struct suspect *find_suspect(const struct suspects *suspects, const char *holder,
                                          const struct kw_mark *mark) {
    for (const struct suspect *at = suspects->list; at < suspects->list + suspects->count; at++) {
        if (at->mark.slot != mark->slot || at->mark.is_importing != mark->is_importing) continue;
        if (strcmp(at->holder, holder) == 0 && strcmp(at->mark.peer, mark->peer) == 0) return at;
    }
    return NULL;
}

static struct suspect judge(struct kw_mark_sweep *sweep, unsigned node, const struct kw_mark *mark) {
    const struct kw_map *map = sweep->map;
    const char *id = map->nodes[node].id;
    const struct suspect *before = find_suspect(&sweep->suspects, id, mark);
    int primary = kw_handover_primary(map, id);
    struct kw_mark_evidence evidence = {
        .holder = sweep->queries[node].marks,
        .primary = marks_of(sweep, primary),
        .peer = marks_of(sweep, kw_handover_primary(map, mark->peer)),
        .owner = marks_of(sweep, map->owner[mark->slot]),
        .shard_owns_slot = map->owner[mark->slot] == primary,
        .peer_is_empty = before && before->peer_is_empty,
    };

    /* The nodes reply at different times, so a mark that only one round has seen proves nothing. */
    struct suspect suspect = {.sweep = sweep, .mark = *mark, .verdict = KW_MARK_UNKNOWN, .since_ms = sweep->began_ms};
    memcpy(suspect.holder, id, sizeof(suspect.holder));
    if (before) suspect.verdict = kw_migration_marks_judge(mark, &evidence);
    if (before && before->verdict == suspect.verdict) suspect.since_ms = before->since_ms;
    return suspect;
}

/* A replica's marks affect no client. */
static void report_problems(const struct kw_mark_sweep *sweep, unsigned node, const struct suspect *list,
                            unsigned count) {
    const struct kw_map_node *holder = &sweep->map->nodes[node];
    char broken[sizeof("slot 4294967295")] = "", open[sizeof(broken)] = "";
    for (const struct suspect *at = list; holder->primary && at < list + count; at++) {
        bool is_abandoned = at->verdict == KW_MARK_STALE || at->verdict == KW_MARK_STRANDED;
        if (is_abandoned && sweep->map->owner[at->mark.slot] == (int)node) {
            snprintf(broken, sizeof(broken), "slot %u", at->mark.slot);
        } else if (sweep->began_ms - at->since_ms >= LONG_OPEN_MS) {
            snprintf(open, sizeof(open), "slot %u", at->mark.slot);
        }
    }

    struct kw_maintenance *maint = kw_failover_node_maintenance(sweep->options->failover);
    kw_maintenance_problem_report(maint, holder->id, KW_PROBLEM_ABANDONED_MARK, broken[0] ? broken : NULL);
    kw_maintenance_problem_report(maint, holder->id, KW_PROBLEM_OPEN_SLOT, open[0] ? open : NULL);
}

static void update_suspects(struct kw_mark_sweep *sweep) {
    struct suspects found = {0};
    for (unsigned node = 0; node < sweep->map->node_count; node++) {
        const struct kw_migration_marks *marks = sweep->queries[node].marks;
        if (!marks) continue;
        unsigned first = found.count;
        for (unsigned i = 0; i < marks->listed_count && found.count < SUSPECTS_MAX; i++)
            found.list[found.count++] = judge(sweep, node, &marks->listed[i]);
        report_problems(sweep, node, found.list + first, found.count - first);
    }
    sweep->suspects = found;
}

/* ---- clearing */

/* A window could open on the slot at any time, and a delayed STABLE would hide the keys that it has moved. */
static void hold_migrations(struct kw_mark_sweep *sweep) {
    for (unsigned i = 0; i < KW_MIGRATION_SOURCES_MAX; i++) {
        struct kw_migration *mig = &sweep->migrator->sources[i];
        mig->progress.quiet_ms = MAX(mig->progress.quiet_ms, kw_clock_ms() + KW_MIGRATION_EXPIRE_MS);
    }
}

static void clear_mark(struct kw_mark_sweep *sweep, const struct suspect *suspect) {
    static struct kw_log_limit limit;
    KW_ASSERT(suspect->verdict == KW_MARK_STALE);
    const struct kw_authority *authority = kw_failover_node_authority(sweep->options->failover);
    const struct kw_probe *probe = kw_failover_node_probe(sweep->options->failover, sweep->linked_id);
    struct kw_node_command call = {.deadline_us =
                                       kw_authority_tag_deadline_us(authority, probe, KW_MIGRATION_EXPIRE_MS)};
    kw_node_command_words(&call, "CLUSTER SETSLOT %u STABLE", suspect->mark.slot);
    if (kw_node_command_send(&call, authority, sweep->link, NULL, NULL) != 0) return;

    hold_migrations(sweep);
    const struct kw_map_node *holder = &sweep->map->nodes[kw_map_find(sweep->map, suspect->holder)];
    kw_log_limited(&limit, KW_LOG_NOTICE, "migration: Clearing a stale migration mark of slot %u on Redis node %s:%u.",
                   suspect->mark.slot, holder->host, holder->port);
}

static void connect_to(struct kw_mark_sweep *sweep, const struct kw_map_node *node) {
    struct kw_control_link_options options = {
        .host = node->host, .port = node->port, .auth = sweep->options->auth, .command_timeout_ms = SETSLOT_TIMEOUT_MS};
    KW_ASSERT(!sweep->link);
    sweep->link = kw_control_link_new(sweep->task.timer.loop, &options);
    memcpy(sweep->linked_id, node->id, sizeof(sweep->linked_id));
}

/* Clears the due marks of the connected shard, or else connects to one that has some. */
static void clear_due_marks(struct kw_mark_sweep *sweep) {
    const struct kw_map_node *waiting = NULL;
    bool is_connected = sweep->link && kw_control_link_is_up(sweep->link);
    bool has_sent = false;
    for (struct suspect *at = sweep->suspects.list; at < sweep->suspects.list + sweep->suspects.count; at++) {
        if (at->verdict != KW_MARK_STALE || sweep->began_ms - at->since_ms < GRACE_MS) continue;
        const struct kw_map_node *primary = &sweep->map->nodes[kw_handover_primary(sweep->map, at->holder)];
        if (!is_connected || strcmp(primary->id, sweep->linked_id) != 0) {
            waiting = primary;
            continue;
        }
        clear_mark(sweep, at);
        at->since_ms = sweep->began_ms; /* if the command fails, the other shards get their turn */
        has_sent = true;
    }

    if (has_sent) return;
    kw_control_link_drop(&sweep->link);
    if (waiting) connect_to(sweep, waiting);
}

/* ---- a round */

static bool is_round_valid(const struct kw_mark_sweep *sweep) {
    if (sweep->task.closing || !may_sweep(sweep)) return false;
    if (kw_clock_ms() - sweep->began_ms > ROUND_MAX_MS) return false;
    if (kw_migration_map(sweep->migrator->sources) != sweep->map) return false;

    struct kw_slot_set windows = recorded_windows(sweep);
    return memcmp(&windows, &sweep->windows, sizeof(windows)) == 0;
}

static void end_round(struct kw_mark_sweep *sweep) {
    if (is_round_valid(sweep)) {
        update_suspects(sweep);
        clear_due_marks(sweep);
    }
    for (unsigned i = 0; i < sweep->map->node_count; i++) kw_free(sweep->queries[i].marks);
    kw_free(sweep->queries);
    kw_map_unref(sweep->map);
    sweep->map = NULL;
    kw_task_schedule(&sweep->task, ROUND_MS);
    kw_task_unref(&sweep->task);
}

/* During a shutdown, this may free the sweep. */
static void count_reply(struct kw_mark_sweep *sweep) {
    KW_ASSERT(sweep->pending > 0);
    if (--sweep->pending == 0) end_round(sweep);
}

static void on_nodes(void *ctx, const redisReply *reply) {
    struct query *query = ctx;
    query->marks = kw_malloc(sizeof(*query->marks));
    if (!kw_migration_marks_parse(query->marks, kw_arg_of(kw_redis_reply_string(reply)), &query->sweep->windows)) {
        kw_free(query->marks);
        query->marks = NULL;
    }
    count_reply(query->sweep);
}

static void on_count(void *ctx, const redisReply *reply) {
    struct suspect *suspect = ctx;
    suspect->peer_is_empty = kw_redis_reply_int(reply, -1) == 0;
    count_reply(suspect->sweep);
}

/* Returns NULL if the node is unknown, or would only delay the round. */
static const struct kw_probe *responsive_probe(const struct kw_mark_sweep *sweep, int node) {
    if (node < 0) return NULL;
    const struct kw_probe *probe = kw_failover_node_probe(sweep->options->failover, sweep->map->nodes[node].id);
    return probe && probe->health == KW_HEALTH_UP && probe->info_ms ? probe : NULL;
}

static void query_node(struct kw_mark_sweep *sweep, int node) {
    const struct kw_probe *probe = responsive_probe(sweep, node);
    if (!probe || sweep->queries[node].sweep) return;

    struct query *query = &sweep->queries[node];
    const char *argv[] = {"CLUSTER", "NODES"};
    query->sweep = sweep;
    int err = kw_failover_node_read(sweep->options->failover, probe->id, on_nodes, query, KW_ARRAY_LEN(argv), argv);
    if (!err) sweep->pending++;
}

static void count_peer_keys(struct kw_mark_sweep *sweep, struct suspect *suspect, int peer) {
    /* Redis 8 can report 0 for a slot that it neither owns nor imports, although it has keys there. */
    enum { REDIS_8 = 800 };
    const struct kw_probe *probe = responsive_probe(sweep, peer);
    suspect->peer_is_empty = false;
    if (!probe || suspect->mark.is_importing) return;
    if (!probe->info.valkey[0] && kw_node_info_release(&probe->info) >= REDIS_8) return;

    char slot[sizeof("4294967295")];
    snprintf(slot, sizeof(slot), "%u", suspect->mark.slot);
    const char *argv[] = {"CLUSTER", "COUNTKEYSINSLOT", slot};
    int err = kw_failover_node_read(sweep->options->failover, probe->id, on_count, suspect, KW_ARRAY_LEN(argv), argv);
    if (!err) sweep->pending++;
}

static void query_involved_nodes(struct kw_mark_sweep *sweep, struct suspect *suspect) {
    const struct kw_map *map = sweep->map;
    int peer = kw_handover_primary(map, suspect->mark.peer);
    query_node(sweep, kw_map_find(map, suspect->holder));
    query_node(sweep, kw_handover_primary(map, suspect->holder));
    query_node(sweep, map->owner[suspect->mark.slot]);
    query_node(sweep, peer);
    count_peer_keys(sweep, suspect, peer);
}

static void begin_round(uv_timer_t *timer) {
    struct kw_mark_sweep *sweep = timer->data;
    KW_ASSERT(!sweep->map && sweep->pending == 0);
    if (!may_sweep(sweep)) {
        sweep->suspects.count = 0;
        kw_control_link_drop(&sweep->link);
        kw_task_schedule(&sweep->task, ROUND_MS);
        return;
    }

    sweep->map = kw_map_ref(kw_migration_map(sweep->migrator->sources));
    unsigned node_count = sweep->map->node_count;
    sweep->queries = kw_calloc(node_count + 1, sizeof(*sweep->queries));
    sweep->windows = recorded_windows(sweep);
    sweep->began_ms = kw_clock_ms();
    sweep->pending = 1; /* until all queries are sent */
    sweep->task.refs++;

    for (unsigned i = 0; i < MIN(SAMPLED_NODES, node_count); i++)
        query_node(sweep, (int)(sweep->next_node++ % node_count));
    for (unsigned i = 0; i < sweep->suspects.count; i++) query_involved_nodes(sweep, &sweep->suspects.list[i]);
    count_reply(sweep);
}

/* ---- lifecycle */

struct kw_mark_sweep *kw_mark_sweep_new(uv_loop_t *loop, struct kw_migrator *migrator) {
    struct kw_mark_sweep *sweep = kw_calloc(1, sizeof(*sweep));
    sweep->migrator = migrator;
    sweep->options = &migrator->sources->options;
    kw_task_init(&sweep->task, loop, sweep->options->raft_node, begin_round, kw_free, sweep);
    kw_task_schedule(&sweep->task, ROUND_MS);
    return sweep;
}

void kw_mark_sweep_close(struct kw_mark_sweep *sweep) {
    kw_control_link_drop(&sweep->link);
    kw_task_close(&sweep->task);
}
