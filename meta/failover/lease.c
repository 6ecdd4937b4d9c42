/*
 * Sends the KW.LEASE commands that make the nodes follow the committed map (module/lease/rule.h has their side).
 *
 *   GRANT    gives a node its shard's order, which is the term and the primary in the map. It also gives a primary its
 *            members: the replicas whose promises it needs in order to serve.
 *   EXTEND   renews a primary's lease on behalf of a member that lags.
 *   OFF      lets a node serve without a lease.
 *   PREPARE  gives a replica the lease that it will have after its promotion.
 *
 * A review notes the serial that each node's lease had in its last INFO, then makes a quorum read, and only then sends
 * its commands. A command that is lost or rejected leaves the difference in place, so a later review repeats it.
 *
 * That sequence keeps a deposed leader from freeing a primary from its members:
 *
 *   1. Leader A sends primary P a grant without replica R. The grant is delayed.
 *   2. Leader B is elected, grants P a lease with R, and adds R to the in-sync set.
 *   3. A's grant arrives. If P accepted it, P would go on serving after R's promotion, and those writes would be lost.
 *
 * P rejects it, because each grant changes the serial. A cannot have used the new serial, because a quorum confirmed
 * A's leadership after A had noted the serial.
 */
#include "meta/failover/lease.h"

#include <string.h>

#include "base/clock.h"
#include "base/hash.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { GRANT_RETRY_MS = 100, REJECTED_RETRY_MS = 2000 };
enum {
    GRANT_ARGS = 8,   /* KW.LEASE GRANT serial tag epoch term primary member-count, before the peers */
    PREPARE_ARGS = 4, /* KW.LEASE PREPARE term member-count, before the peers */
    PEERS_MAX = 64,   /* as in module/lease/order.h */
};

/* ---- the contents of a grant */

struct grant {
    const char *argv[GRANT_ARGS + PEERS_MAX];
    int argc, members;
    int first_peer; /* an index of `argv` */
    uint32_t tag;   /* identifies the peers, the members and the epoch; never 0 */
};

/* Appends the replicas of `primary` other than `except`. The members come first. */
static void add_peers(struct grant *grant, const struct kw_map *map, const struct kw_failover_shards *shards,
                      int primary, int except) {
    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        if (grant->members >= KW_SYNC_MEMBERS_MAX) break;
        if (i == except || map->nodes[i].sync == KW_SYNC_OUT) continue;
        grant->argv[grant->argc++] = map->nodes[i].id;
        grant->members++;
    }

    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        if (grant->argc - grant->first_peer >= PEERS_MAX) break;
        if (i == except || map->nodes[i].sync != KW_SYNC_OUT) continue;
        grant->argv[grant->argc++] = map->nodes[i].id;
    }
}

static struct grant describe_grant(const struct kw_map *map, const struct kw_failover_shards *shards, int index) {
    struct grant grant = {.argv = {KW_LEASE_COMMAND, "GRANT"}, .argc = GRANT_ARGS, .first_peer = GRANT_ARGS};
    add_peers(&grant, map, shards, index, -1);

    grant.tag = kw_fnv1a_step(KW_FNV1A_INIT, (uint32_t)map->nodes[index].config_epoch);
    grant.tag = kw_fnv1a_step(grant.tag, (uint32_t)grant.members);
    for (int i = GRANT_ARGS; i < grant.argc; i++) grant.tag = kw_fnv1a_text(grant.tag, grant.argv[i]);
    grant.tag |= 1;
    return grant;
}

struct kw_failover_lease kw_failover_lease_wanted(const struct kw_map *map, const struct kw_failover_shards *shards,
                                                  int primary) {
    struct grant grant = describe_grant(map, shards, primary);
    return (struct kw_failover_lease){.members = grant.members, .tag = grant.tag};
}

/* ---- deciding what a node needs */

enum lease_change { LEASE_KEEP, LEASE_GRANT, LEASE_EXTEND, LEASE_OFF, LEASE_TAKE_OVER };

/*
 * Returns true if a replica has started to join since this leader's last grant. The primary then needs a new grant even
 * if it already lists that replica, because only a new serial voids a delayed grant that omits it.
 */
static bool has_new_joiner(const struct kw_failover *failover, const struct kw_failover_shards *shards, int primary) {
    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        if (failover->map->nodes[i].sync != KW_SYNC_JOINING) continue;
        if (failover->node_states[i].watch.since_ms > failover->node_states[primary].granted_ms) return true;
    }
    return false;
}

/*
 * An extension waits until the map has the offset that the member owes. Otherwise, the primary could acknowledge writes
 * under the extension and then fail together with this leader. The next leader would take the member for up to date,
 * and promote it without those writes.
 */
static bool may_extend(const struct kw_map *map, const struct kw_lease_extension *extension) {
    if (!extension->member[0]) return false;

    int member = kw_map_find(map, extension->member);
    return member >= 0 && map->nodes[member].owed_offset >= extension->owed_offset;
}

/* Returns true if the primary's order still names it, but it now follows a node that the map lists as a replica. */
static bool is_demoted(const struct kw_map *map, const struct kw_map_node *primary, const struct kw_node_info *info) {
    if (!primary->term) return false;
    if (info->loading) return false;
    if (strcmp(info->order.primary, primary->id) != 0) return false;

    int followed = kw_map_find(map, info->order.followed);
    return followed >= 0 && !map->nodes[followed].primary;
}

/* Returns false during the shard's failover, and while in_sync.c has yet to start or end its term in the map. */
static bool is_shard_settled(const struct kw_failover *failover, const struct kw_failover_shards *shards, int primary) {
    if (kw_failover_shards_is_failing_over(failover, primary)) return false;

    bool has_order = failover->map->nodes[primary].term != 0;
    return has_order == kw_failover_shards_wants_order(failover, shards, primary);
}

static enum lease_change change_to_off(const struct kw_node_info *info) {
    return info->lease == KW_LEASE_OFF ? LEASE_KEEP : LEASE_OFF;
}

/* A replica needs a grant only to learn its order, or to start making promises. */
static enum lease_change find_replica_change(const struct kw_failover *failover,
                                             const struct kw_failover_shards *shards, int primary,
                                             const struct kw_node_info *info) {
    bool knows_term = info->order.term == failover->map->nodes[primary].term;

    /* This applies even during a failover, whose replica may need the order to end the old primary's lease. */
    bool has_outdated_order = info->order.term && !knows_term;
    if (has_outdated_order) return LEASE_GRANT;

    if (!is_shard_settled(failover, shards, primary)) return LEASE_KEEP;
    if (!kw_node_info_is_replica(info)) return LEASE_KEEP; /* a replaced primary stays fenced until it rejoins */
    if (!kw_failover_shards_wants_lease(failover, shards, primary)) return change_to_off(info);
    if (info->lease == KW_LEASE_OFF || !knows_term) return LEASE_GRANT;
    return LEASE_KEEP;
}

static enum lease_change find_primary_change(const struct kw_failover *failover,
                                             const struct kw_failover_shards *shards, int primary,
                                             const struct kw_node_info *info) {
    const struct kw_map_node *node = &failover->map->nodes[primary];
    const struct kw_failover_node_state *node_state = &failover->node_states[primary];
    if (!is_shard_settled(failover, shards, primary)) return LEASE_KEEP;
    if (is_demoted(failover->map, node, info)) return LEASE_TAKE_OVER;
    if (kw_node_info_is_replica(info)) return LEASE_KEEP;

    /*
     * A restarted primary stays fenced until loop.c has compared it with its replicas, even if its shard needs no
     * lease. Otherwise, it could come back empty and serve. Its replicas would copy it, and so erase the last copy of
     * the data.
     */
    bool has_restarted = info->lease == KW_LEASE_WAITING;
    bool may_serve_again = node_state->kept || node_state->delegated;
    if (has_restarted && !may_serve_again) return LEASE_KEEP;
    if (!kw_failover_shards_wants_lease(failover, shards, primary)) return change_to_off(info);

    /* The members of a restarted primary have the data of its earlier process, so they must leave the set first. */
    struct kw_failover_lease wanted = kw_failover_lease_wanted(failover->map, shards, primary);
    if (has_restarted) return wanted.members == 0 ? LEASE_GRANT : LEASE_KEEP;

    bool matches_map = info->lease_tag == wanted.tag && info->order.term == node->term;
    if (!matches_map) return LEASE_GRANT;
    if (has_new_joiner(failover, shards, primary)) return LEASE_GRANT;
    if (may_extend(failover->map, &node_state->extension)) return LEASE_EXTEND;
    return LEASE_KEEP;
}

static enum lease_change find_change(const struct kw_failover *failover, const struct kw_failover_shards *shards,
                                     int index) {
    const struct kw_probe *probe = kw_failover_node_running_probe(failover, index);
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!probe || !kw_node_info_runs_lease(&probe->info)) return LEASE_KEEP;
    if (node->primary_index < 0) return LEASE_KEEP;
    if (!kw_maintenance_may_manage(failover->maintenance, node->id)) return LEASE_KEEP;

    /* If the node knows of a promotion that the map lacks, the planner records that first (KW_DO_ACCEPT_ORDER). */
    long long term = failover->map->nodes[node->primary_index].term;
    bool has_later_order = term && probe->info.order.term > term;
    if (has_later_order) return LEASE_KEEP;

    if (node->primary) return find_primary_change(failover, shards, index, &probe->info);
    return find_replica_change(failover, shards, node->primary_index, &probe->info);
}

/* ---- sending */

static bool is_transient_error(const redisReply *reply) {
    return kw_redis_reply_error_has(reply, KW_NODE_ERROR_RETRY);
}

static void on_lease_changed(struct kw_failover *failover, int index, const redisReply *reply, uint64_t sent_ms) {
    const char *id = failover->map->nodes[index].id;
    if (reply->type != REDIS_REPLY_ERROR) {
        failover->node_states[index].granted_ms = sent_ms;
        kw_maintenance_problem_report(failover->maintenance, id, KW_PROBLEM_LEASE, NULL);
    } else if (!is_transient_error(reply)) {
        failover->node_states[index].grant_retry_ms = kw_clock_ms() + REJECTED_RETRY_MS;
        kw_maintenance_problem_report(failover->maintenance, id, KW_PROBLEM_LEASE, reply->str);
    }
    kw_failover_node_query(failover, id);
}

/*
 * The extension counts from the stamp in the primary's INFO, so a delay cannot make it last longer. If it has no
 * effect, the member stays overdue, and the next review decides again.
 */
static void send_extension(struct kw_failover *failover, const char *primary, struct kw_lease_extension *extension) {
    KW_ASSERT(extension->member[0]);
    const char *serial = KW_DECIMAL(extension->serial);
    const char *stamp = KW_DECIMAL(extension->stamp);
    const char *offset = KW_DECIMAL(extension->covers ? extension->owed_offset - 1 : 0);
    const char *argv[] = {KW_LEASE_COMMAND, "EXTEND", serial, stamp, offset, extension->member};

    (void)kw_failover_node_command(failover, primary, NULL, NULL, KW_ARRAY_LEN(argv), argv);
    *extension = (struct kw_lease_extension){0};
}

static void send_grant(struct kw_failover *failover, const struct kw_failover_shards *shards, int index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    KW_ASSERT(node->primary_index >= 0);
    const struct kw_map_node *primary = &failover->map->nodes[node->primary_index];

    struct grant grant = describe_grant(failover->map, shards, index);
    grant.argv[2] = KW_DECIMAL(failover->node_states[index].serial);
    grant.argv[3] = KW_DECIMAL(grant.tag);
    grant.argv[4] = KW_DECIMAL(node->config_epoch);
    grant.argv[5] = KW_DECIMAL(primary->term);
    grant.argv[6] = primary->id;
    grant.argv[7] = KW_DECIMAL(grant.members);
    kw_failover_node_send(failover, node->id, on_lease_changed, grant.argc, grant.argv);
}

/* Decides again, because the map may have changed during the quorum read. */
static void change_lease(struct kw_failover *failover, const struct kw_failover_shards *shards, int index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    const char *off[] = {KW_LEASE_COMMAND, "OFF"};
    switch (find_change(failover, shards, index)) {
    case LEASE_KEEP: return;
    case LEASE_EXTEND: send_extension(failover, node->id, &failover->node_states[index].extension); return;
    case LEASE_GRANT: send_grant(failover, shards, index); break;
    case LEASE_OFF: kw_failover_node_send(failover, node->id, on_lease_changed, KW_ARRAY_LEN(off), off); break;
    case LEASE_TAKE_OVER: kw_failover_claims_restore_primary(failover, node); break;
    }
    failover->node_states[index].grant_retry_ms = kw_clock_ms() + GRANT_RETRY_MS;
}

static bool is_confirmed(const struct kw_failover *failover, int code) {
    return code == 0 && !failover->task.closing;
}

static void on_grants_confirmed(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_failover *failover = ctx;
    KW_ASSERT(failover->confirming_grants);
    failover->confirming_grants = false;
    if (is_confirmed(failover, code)) kw_failover_update(failover);

    struct kw_failover_shards shards;
    kw_failover_shards_init(&shards, failover->map);
    for (int i = 0; i < (int)failover->map->node_count; i++) {
        if (!failover->node_states[i].grant_due) continue;
        failover->node_states[i].grant_due = false;
        if (is_confirmed(failover, code)) change_lease(failover, &shards, i);
    }
    kw_failover_shards_deinit(&shards);
    kw_task_unref(&failover->task);
}

void kw_failover_lease_review(struct kw_failover *failover, const struct kw_failover_shards *shards, uint64_t now) {
    if (failover->confirming_grants) return; /* the serials must stay older than that read */

    bool is_any_due = false;
    for (int i = 0; i < (int)failover->map->node_count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        node_state->grant_due = false;
        if (now < node_state->grant_retry_ms) continue;
        if (find_change(failover, shards, i) == LEASE_KEEP) continue;

        const struct kw_probe *probe = kw_failover_node_running_probe(failover, i);
        KW_ASSERT(probe);
        node_state->serial = (uint64_t)probe->info.lease_serial;
        node_state->grant_due = true;
        is_any_due = true;
    }
    if (!is_any_due) return;

    int err = kw_authority_confirm(failover->authority, on_grants_confirmed, failover);
    if (err) return;
    failover->confirming_grants = true;
    failover->task.refs++;
}

/* ---- before a promotion */

/*
 * Sends the old primary the order that names its successor. A successor normally does that itself, but one without the
 * module cannot. The old primary would then take its demotion for a stale claim, and take over again.
 */
static void order_step_down(const struct kw_failover *failover, int primary) {
    const struct kw_probe *probe = kw_failover_node_running_probe(failover, primary);
    if (!probe || !failover->map->nodes[primary].term) return;

    const char *serial = KW_DECIMAL(probe->info.lease_serial);
    const char *term = KW_DECIMAL(failover->map->nodes[primary].term + 1);
    const char *argv[GRANT_ARGS] = {KW_LEASE_COMMAND, "GRANT", serial, "0", "0", term, failover->op.to, "0"};
    (void)kw_failover_node_command(failover, probe->id, NULL, NULL, GRANT_ARGS, argv);
}

/*
 * The new primary's first lease lists the old primary as a member, even if that node is dead:
 *
 *   1. Replica R is promoted, and is cut off before the leader learns of that.
 *   2. The leader gives R up. The old primary serves again, or another replica is promoted.
 *   3. A lease without members never ends, so R would go on acknowledging writes that are later discarded.
 *
 * With that member, R's lease ends by itself, unless the old primary follows R or the leader records the promotion and
 * sends a new grant.
 */
void kw_failover_lease_prepare(const struct kw_failover *failover) {
    const struct kw_map *map = failover->map;
    const struct kw_probe *candidate = kw_failover_node_probe(failover, failover->op.to);
    int from = kw_map_find(map, failover->op.from);
    if (!candidate) return;
    if (!kw_failover_node_is_primary(failover, from)) return;
    if (candidate->info.lease == KW_LEASE_OFF) {
        order_step_down(failover, from);
        return;
    }

    struct grant grant = {.argv = {KW_LEASE_COMMAND, "PREPARE"}, .argc = PREPARE_ARGS, .first_peer = PREPARE_ARGS};
    grant.argv[grant.argc++] = failover->op.from;
    struct kw_failover_shards shards;
    kw_failover_shards_init(&shards, map);
    add_peers(&grant, map, &shards, from, kw_map_find(map, candidate->id));
    kw_failover_shards_deinit(&shards);

    long long next_term = map->nodes[from].term ? map->nodes[from].term + 1 : 0;
    grant.argv[2] = KW_DECIMAL(next_term);
    grant.argv[3] = KW_DECIMAL(grant.members + 1); /* with the old primary */

    /* If this cannot be sent, neither can the TAKEOVER that follows on the same connection. */
    (void)kw_failover_node_command(failover, candidate->id, NULL, NULL, grant.argc, grant.argv);
}
