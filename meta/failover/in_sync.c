/*
 * Keeps each shard's in-sync set in the slot map (cluster/failover/in_sync.h), and passes it to the primary as
 * the members of its lease (module/lease/rule.h). The leader runs this after every change of a probe or of the map.
 *
 * The primary's members always include the committed set. A replica leaves the map first and the lease second, and
 * joins in the opposite order. A grant follows a quorum read, and is void if the node has had another one since the
 * INFO that preceded that read. A deposed leader therefore cannot free a primary from its members. An extension
 * follows such a read too, and counts from the time of that INFO.
 *
 * Each grant carries the order for the node's shard: the term and the primary that the map records.
 */
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/hash.h"
#include "base/log.h"
#include "cluster/keyspace/families.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"

enum {
    FAST_POLL_MS = 25,   /* while transactions wait for extensions, or a shard waits for its first member */
    RETURNING_MS = 3000, /* a replica that takes longer to synchronize is polled at the normal rate */
};
enum { GRANT_RETRY_MS = 100, REJECTED_RETRY_MS = 2000, GRANT_ARGS = 8, PREPARE_ARGS = 4 };
enum { PEERS_MAX = 64 }; /* as in module/lease/order.h */

/* The replicas of every primary, as linked lists of indexes into the map. -1 ends a list. */
struct shards {
    int *first, *next; /* owned; one allocation */
};

static struct shards list_shards(const struct kw_map *map) {
    int *first = kw_calloc(2 * (size_t)map->node_count + 1, sizeof(*first));
    struct shards shards = {first, first + map->node_count};
    for (unsigned i = 0; i < map->node_count; i++) first[i] = -1;
    for (int i = (int)map->node_count - 1; i >= 0; i--) {
        int primary = map->nodes[i].primary_index;
        if (primary < 0 || primary == i) continue;
        shards.next[i] = first[primary];
        first[primary] = i;
    }
    return shards;
}

/* Returns the node's probe if it has INFO from the running process. */
static const struct kw_probe *informed_probe(const struct kw_failover *failover, int index) {
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, (unsigned)index);
    return probe && probe->info_ms && probe->health != KW_HEALTH_GONE ? probe : NULL;
}

/* A planned failover may be waiting for its replica to join. Any other step relies on the set as it is. */
static bool is_failing_over(const struct kw_failover *failover, int primary) {
    const struct kw_failover_op *op = &failover->op;
    const char *id = failover->map->nodes[primary].id;
    if (!failover->op_version || (op->reason == KW_FAILOVER_PLANNED && op->step == KW_FAILOVER_FENCE)) return false;
    return failover->op_unsupported || strcmp(op->from, id) == 0 || strcmp(op->to, id) == 0;
}

/* A lease needs a replica that can renew it. A node that has never reported is assumed to have the module. */
static bool wants_lease(const struct kw_failover *failover, const struct shards *shards, int primary) {
    bool renewable = false;
    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        const struct kw_probe *probe = kw_failover_node_probe_at(failover, (unsigned)i);
        renewable |= !probe || !probe->info.role[0] || kw_node_info_runs_lease(&probe->info);
    }
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, (unsigned)primary);
    return renewable && (!probe || !probe->info.role[0] || kw_node_info_runs_lease(&probe->info)) &&
           !failover->node_states[primary].delegated;
}

/* A node that is not managed reports the other role than the map, as after KW.LEASE OFF and CLUSTER FAILOVER. */
static bool is_bypassed(const struct kw_failover *failover, const struct shards *shards, int primary) {
    const struct kw_probe *own = informed_probe(failover, primary);
    if (own && own->health == KW_HEALTH_UP && !kw_node_info_is_fenced(&own->info))
        return kw_node_info_is_replica(&own->info) && !own->info.order.term;
    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        const struct kw_probe *probe = informed_probe(failover, i);
        if (probe && !failover->map->nodes[i].replaced && kw_node_info_runs_lease(&probe->info) &&
            probe->info.lease == KW_LEASE_OFF && !probe->info.loading && !kw_node_info_is_replica(&probe->info))
            return true;
    }
    return false;
}

/* A shard that has given away all of its slots needs no order, and the servers may merge it into another one. */
static bool wants_order(const struct kw_failover *failover, const struct shards *shards, int primary) {
    return wants_lease(failover, shards, primary) && !is_bypassed(failover, shards, primary) &&
           (failover->node_states[primary].slots > 0 || kw_handover_is_target(kw_failover_state(failover), primary));
}

/* ---- grants */

struct grant {
    const char *argv[GRANT_ARGS + PEERS_MAX];
    int argc, members;
    uint32_t tag; /* identifies the peers, the members and the epoch; never 0 */
    bool joining; /* a member has started to join since this leader's last grant */
};

/* Appends the replicas of `primary` other than `except`. The members come first. */
static void add_peers(struct grant *grant, const struct kw_map *map, const struct shards *shards, int primary,
                      int except) {
    for (int i = shards->first[primary]; i >= 0 && grant->members < KW_SYNC_MEMBERS_MAX; i = shards->next[i]) {
        if (i == except || map->nodes[i].sync == KW_SYNC_OUT) continue;
        grant->argv[grant->argc++] = map->nodes[i].id;
        grant->members++;
    }
    for (int i = shards->first[primary]; i >= 0 && grant->argc < PEERS_MAX; i = shards->next[i]) {
        if (i != except && map->nodes[i].sync == KW_SYNC_OUT) grant->argv[grant->argc++] = map->nodes[i].id;
    }
}

static struct grant describe_grant(const struct kw_failover *failover, const struct shards *shards, int index) {
    const struct kw_map_node *nodes = failover->map->nodes;
    struct grant grant = {.argv = {KW_LEASE_COMMAND, "GRANT"}, .argc = GRANT_ARGS};
    add_peers(&grant, failover->map, shards, index, -1);
    grant.tag =
        kw_fnv1a_step(kw_fnv1a_step(KW_FNV1A_INIT, (uint32_t)nodes[index].config_epoch), (uint32_t)grant.members);
    for (int i = GRANT_ARGS; i < grant.argc; i++) grant.tag = kw_fnv1a_text(grant.tag, grant.argv[i]);
    grant.tag |= 1;
    for (int i = shards->first[index]; i >= 0; i = shards->next[i]) {
        const struct kw_in_sync_watch *watch = &failover->node_states[i].watch;
        grant.joining |= nodes[i].sync == KW_SYNC_JOINING && watch->since_ms > failover->node_states[index].granted_ms;
    }
    return grant;
}

enum lease_change { LEASE_KEEP, LEASE_GRANT, LEASE_EXTEND, LEASE_OFF, LEASE_TAKE_OVER };

static bool may_extend(const struct kw_map *map, const struct kw_lease_extension *extension) {
    int member = extension->member[0] ? kw_map_find(map, extension->member) : -1;
    return member >= 0 && map->nodes[member].owed_offset >= extension->owed_offset;
}

/* Returns true if a node that the map lists as a replica has demoted the primary, against that primary's order. */
static bool is_demoted(const struct kw_map *map, const struct kw_map_node *primary, const struct kw_node_info *info) {
    int followed = kw_map_find(map, info->order.followed);
    return followed >= 0 && !map->nodes[followed].primary && strcmp(info->order.primary, primary->id) == 0 &&
           !info->loading;
}

/* A replica needs a grant only for its order, or to enable the rule. A replaced primary stays fenced. */
static enum lease_change find_change(const struct kw_failover *failover, const struct shards *shards, int index) {
    const struct kw_probe *probe = informed_probe(failover, index);
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!probe || !kw_node_info_runs_lease(&probe->info) || node->primary_index < 0 ||
        !kw_maintenance_may_manage(failover->maintenance, node->id))
        return LEASE_KEEP;
    const struct kw_node_info *info = &probe->info;
    long long term = failover->map->nodes[node->primary_index].term;
    if (term && info->order.term > term) return LEASE_KEEP; /* until the planner has recorded that order */
    /* The chosen replica may need its order before it can end the old primary's lease. */
    if (!node->primary && info->order.term && info->order.term != term) return LEASE_GRANT;
    if (is_failing_over(failover, node->primary_index) ||
        (term != 0) != wants_order(failover, shards, node->primary_index))
        return LEASE_KEEP;
    if (node->primary && term && is_demoted(failover->map, node, info)) return LEASE_TAKE_OVER;
    if (node->primary == kw_node_info_is_replica(info)) return LEASE_KEEP;
    /* Even if its shard needs no lease, a restarted primary is first compared with its replicas. */
    const struct kw_failover_node_state *node_state = &failover->node_states[index];
    if (node->primary && info->lease == KW_LEASE_WAITING && !node_state->kept && !node_state->delegated)
        return LEASE_KEEP;
    if (!wants_lease(failover, shards, node->primary_index))
        return info->lease == KW_LEASE_OFF ? LEASE_KEEP : LEASE_OFF;
    if (!node->primary) return info->lease == KW_LEASE_OFF || info->order.term != term ? LEASE_GRANT : LEASE_KEEP;
    struct grant grant = describe_grant(failover, shards, index);
    if (info->lease == KW_LEASE_WAITING) return grant.members == 0 ? LEASE_GRANT : LEASE_KEEP;
    if (info->lease_tag != grant.tag || info->order.term != term || grant.joining) return LEASE_GRANT;
    return may_extend(failover->map, &node_state->extension) ? LEASE_EXTEND : LEASE_KEEP;
}

static void on_lease_changed(struct kw_failover *failover, int index, const redisReply *reply, uint64_t sent_ms) {
    const char *id = failover->map->nodes[index].id;
    bool ok = reply->type != REDIS_REPLY_ERROR;
    bool rejected = !ok && !kw_redis_reply_is_error(reply, "TRYAGAIN ") && !kw_redis_reply_is_error(reply, "BUSY ");
    if (ok) failover->node_states[index].granted_ms = sent_ms;
    if (rejected) failover->node_states[index].grant_retry_ms = kw_clock_ms() + REJECTED_RETRY_MS;
    if (ok || rejected)
        kw_maintenance_problem_report(failover->maintenance, id, KW_PROBLEM_LEASE, ok ? NULL : reply->str);
    kw_failover_node_query(failover, id);
}

/* If it has no effect, the member stays overdue, and the next review decides again. */
static void send_extension(struct kw_failover *failover, const char *primary, struct kw_lease_extension *extension) {
    const char *serial = KW_DECIMAL(extension->serial), *stamp = KW_DECIMAL(extension->stamp);
    const char *offset = KW_DECIMAL(extension->covers ? extension->owed_offset - 1 : 0);
    const char *argv[] = {KW_LEASE_COMMAND, "EXTEND", serial, stamp, offset, extension->member};
    (void)kw_failover_node_command(failover, primary, NULL, NULL, KW_ARRAY_LEN(argv), argv);
    *extension = (struct kw_lease_extension){0};
}

static void send_grant(struct kw_failover *failover, const struct shards *shards, int index) {
    const struct kw_map_node *nodes = failover->map->nodes, *primary = &nodes[nodes[index].primary_index];
    struct grant grant = describe_grant(failover, shards, index);
    grant.argv[2] = KW_DECIMAL(failover->node_states[index].serial);
    grant.argv[3] = KW_DECIMAL(grant.tag);
    grant.argv[4] = KW_DECIMAL(nodes[index].config_epoch);
    grant.argv[5] = KW_DECIMAL(primary->term);
    grant.argv[6] = primary->id;
    grant.argv[7] = KW_DECIMAL(grant.members);
    kw_failover_node_send(failover, nodes[index].id, on_lease_changed, grant.argc, grant.argv);
}

static void change_lease(struct kw_failover *failover, const struct shards *shards, int index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    const char *off[] = {KW_LEASE_COMMAND, "OFF"};
    switch (find_change(failover, shards, index)) {
    case LEASE_KEEP: return;
    case LEASE_EXTEND: send_extension(failover, node->id, &failover->node_states[index].extension); return;
    case LEASE_GRANT: send_grant(failover, shards, index); break;
    case LEASE_OFF: kw_failover_node_send(failover, node->id, on_lease_changed, KW_ARRAY_LEN(off), off); break;
    case LEASE_TAKE_OVER: kw_failover_roles_restore_primary(failover, node); break;
    }
    failover->node_states[index].grant_retry_ms = kw_clock_ms() + GRANT_RETRY_MS;
}

static void on_grants_confirmed(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_failover *failover = ctx;
    KW_ASSERT(failover->confirming_grants);
    failover->confirming_grants = false;
    if (!code && !failover->task.closing) kw_failover_update(failover);
    struct shards shards = list_shards(failover->map);
    for (int i = 0; i < (int)failover->map->node_count; i++) {
        bool due = failover->node_states[i].grant_due;
        failover->node_states[i].grant_due = false;
        if (due && !code && !failover->task.closing) change_lease(failover, &shards, i);
    }
    kw_free(shards.first);
    kw_task_unref(&failover->task);
}

static void review_leases(struct kw_failover *failover, const struct shards *shards, uint64_t now) {
    bool any = false;
    if (failover->confirming_grants) return;
    for (int i = 0; i < (int)failover->map->node_count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        node_state->grant_due = now >= node_state->grant_retry_ms && find_change(failover, shards, i) != LEASE_KEEP;
        if (node_state->grant_due) node_state->serial = (uint64_t)informed_probe(failover, i)->info.lease_serial;
        any |= node_state->grant_due;
    }
    if (!any || kw_authority_confirm(failover->authority, on_grants_confirmed, failover)) return;
    failover->confirming_grants = true;
    failover->task.refs++;
}

/* A successor without the module cannot pass its order on, so the old primary would take over again. */
static void order_step_down(const struct kw_failover *failover, int primary) {
    const struct kw_probe *probe = informed_probe(failover, primary);
    if (!probe || !failover->map->nodes[primary].term) return;
    const char *serial = KW_DECIMAL(probe->info.lease_serial);
    const char *term = KW_DECIMAL(failover->map->nodes[primary].term + 1);
    const char *argv[GRANT_ARGS] = {KW_LEASE_COMMAND, "GRANT", serial, "0", "0", term, failover->op.to, "0"};
    (void)kw_failover_node_command(failover, probe->id, NULL, NULL, GRANT_ARGS, argv);
}

void kw_failover_in_sync_prepare_lease(const struct kw_failover *failover) {
    const struct kw_map *map = failover->map;
    const struct kw_probe *probe = kw_failover_node_probe(failover, failover->op.to);
    int from = kw_map_find(map, failover->op.from);
    if (!probe || from < 0 || !map->nodes[from].primary) return;
    if (probe->info.lease == KW_LEASE_OFF) {
        order_step_down(failover, from);
        return;
    }
    const char *term = KW_DECIMAL(map->nodes[from].term ? map->nodes[from].term + 1 : 0);
    struct grant grant = {{KW_LEASE_COMMAND, "PREPARE", term, NULL, failover->op.from}, PREPARE_ARGS + 1, .members = 0};
    struct shards shards = list_shards(map);
    add_peers(&grant, map, &shards, from, kw_map_find(map, probe->id));
    kw_free(shards.first);
    grant.argv[PREPARE_ARGS - 1] = KW_DECIMAL(grant.members + 1);
    (void)kw_failover_node_command(failover, probe->id, NULL, NULL, grant.argc,
                                   grant.argv); /* the promotion would fail too */
}

/* ---- the set */

/* Returns the node in the map to be submitted, which is created with the first change. */
static struct kw_map_node *edit(const struct kw_failover *failover, struct kw_map **fresh, int index) {
    if (!*fresh) *fresh = kw_map_clone(failover->map);
    return &(*fresh)->nodes[index];
}

static void set_place(struct kw_map_node *node, struct kw_in_sync_place place, uint64_t history) {
    bool was_current = node->sync == KW_SYNC_IN && !node->owed_offset;
    if (node->sync == KW_SYNC_IN && place.sync == KW_SYNC_OUT) {
        kw_log(KW_LOG_WARNING,
               "failover: Removing replica %s:%u from its shard's in-sync set. It is not promoted automatically until "
               "it has caught up with its primary.",
               node->host, node->port);
    } else if (node->sync != KW_SYNC_IN && place.sync == KW_SYNC_IN) {
        kw_log(KW_LOG_NOTICE, "failover: Adding replica %s:%u to its shard's in-sync set.", node->host, node->port);
    }
    if (place.sync == KW_SYNC_IN && !place.owed_offset) {
        node->left_ms = 0;
    } else if (was_current) {
        node->left_ms = kw_clock_wall_us() / 1000 - KW_SYNC_LAG_MS;
    }
    node->sync = place.sync;
    node->owed_offset = place.owed_offset;
    node->history = place.sync == KW_SYNC_IN ? history : 0;
}

/* Returns true if the shard has a member other than `except`, which may be -1. */
static bool has_member(const struct kw_map *map, const struct shards *shards, int primary, int except) {
    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        if (i != except && map->nodes[i].sync == KW_SYNC_IN) return true;
    }
    return false;
}

/* Keys that are being moved wait for every member of their shards, and their clients wait with them. */
static bool is_moving_keys(const struct kw_meta_state *state, int primary) {
    struct kw_arg change = kw_meta_state_value(state, KW_META_FAMILIES, KW_FAMILIES_CHANGE);
    return kw_starts_with(change.data, change.len, "move ") || kw_handover_has_window(state, primary);
}

/* Returns for how long an overdue member may stay in its set. */
static uint64_t may_lag_ms(const struct kw_failover *failover, const struct shards *shards, int member,
                           const struct kw_map *map) {
    const struct kw_failover_node_state *node_state = &failover->node_states[member];
    int primary = map->nodes[member].primary_index;
    if (node_state->health == KW_HEALTH_GONE || !informed_probe(failover, member)) return 0;
    if (has_member(map, shards, primary, member) || is_moving_keys(kw_failover_state(failover), primary)) return 0;
    uint64_t busy_ms = (uint64_t)failover->options.settings->busy_timeout_ms;
    bool is_unreachable = node_state->health == KW_HEALTH_UNRESPONSIVE && !node_state->busy;
    return is_unreachable && busy_ms > KW_SYNC_UNREACHABLE_MS ? KW_SYNC_UNREACHABLE_MS : busy_ms;
}

/* An extension must predate its quorum read. A newer one needs another commit, so replacing each would starve all. */
static bool may_replace_extension(const struct kw_failover *failover, const struct kw_lease_extension *pending,
                                  const struct kw_node_info *primary) {
    return !failover->confirming_grants && (!pending->member[0] || pending->serial != primary->lease_serial ||
                                            primary->lease_stamp - pending->stamp >= KW_SYNC_LAG_MS);
}

/* Each poll leads to a new map, which must not compete with that of a failover. */
static void poll_sooner(struct kw_failover *failover, const struct kw_probe *probe) {
    if (failover->op_version) return;
    if (kw_clock_ms() - probe->info_ms >= FAST_POLL_MS) kw_failover_node_query(failover, probe->id);
    kw_task_schedule(&failover->task, FAST_POLL_MS);
}

/* Returns true if the replica is likely to join in a moment, and its shard has no failover until then. */
static bool is_awaited(const struct kw_failover *failover, const struct shards *shards, int replica) {
    const struct kw_map_node *node = &failover->map->nodes[replica];
    if (has_member(failover->map, shards, node->primary_index, -1)) return false;
    const struct kw_failover_node_state *node_state = &failover->node_states[replica];
    uint64_t changed_ms = MAX(node_state->health_ms, node_state->watch.since_ms);
    return kw_clock_ms() - changed_ms < RETURNING_MS;
}

static void track_pairs(struct kw_failover *failover, const struct shards *shards) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        uint64_t *paired_ms = &failover->node_states[i].paired_ms;
        int primary = failover->map->nodes[i].primary_index;
        int replica = primary < 0 ? -1 : shards->first[primary];
        bool is_pair = replica >= 0 && shards->next[replica] < 0;
        if (!is_pair || failover->node_states[primary].slots == 0) {
            *paired_ms = 0;
        } else if (!*paired_ms) {
            *paired_ms = kw_clock_ms();
        }
    }
}

static void review_shard(struct kw_failover *failover, const struct shards *shards, int primary,
                         struct kw_map **fresh) {
    const struct kw_probe *probe = informed_probe(failover, primary);
    struct kw_failover_node_state *primary_state = &failover->node_states[primary];
    if (!probe || kw_node_info_is_replica(&probe->info) || is_failing_over(failover, primary)) return;
    bool restarted = probe->info.lease == KW_LEASE_WAITING;
    /* The other metadata nodes may notice an exit first. The failure of a primary must not shrink its set. */
    bool has_exited = restarted || primary_state->health == KW_HEALTH_GONE;
    if (has_exited && !primary_state->kept) return;
    struct grant grant = describe_grant(failover, shards, primary);
    bool current = probe->info.lease_tag == grant.tag;
    bool pending = wants_lease(failover, shards, primary) &&
                   !kw_maintenance_problem_exists(failover->maintenance, probe->id, KW_PROBLEM_LEASE);
    int members = grant.members;
    for (int i = shards->first[primary], nth = 0; i >= 0; i = shards->next[i]) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        const struct kw_probe *replica = informed_probe(failover, i);
        long long bit = node->sync != KW_SYNC_OUT && nth < KW_SYNC_MEMBERS_MAX ? 1LL << nth++ : 0;
        struct kw_in_sync_input input = {
            .now_ms = kw_clock_ms(),
            .sync = node->sync,
            .primary = &probe->info,
            .primary_ms = probe->info_ms,
            .replica = replica ? &replica->info : NULL,
            .replica_ms = replica ? replica->info_ms : 0,
            .unlinked_ms = replica ? replica->unlinked_ms : 0,
            .leased = pending || probe->info.lease != KW_LEASE_OFF,
            .granted_ms = primary_state->granted_ms,
            .confirmed = current && probe->info.lease_confirmed & bit,
            .overdue = current && probe->info.lease_overdue & bit,
            .owed_offset = node->owed_offset,
            .paired_ms = MAX(primary_state->paired_ms, failover->node_states[i].paired_ms),
            .writes = &primary_state->writes,
        };
        if (input.overdue || input.owed_offset)
            input.may_lag_ms = may_lag_ms(failover, shards, i, *fresh ? *fresh : failover->map);
        struct kw_in_sync_place place = {.sync = KW_SYNC_OUT};
        bool rebuilding = input.now_ms < failover->node_states[i].rebuild.excluded_until_ms;
        if (!restarted && !rebuilding) place = kw_in_sync_next(&failover->node_states[i].watch, &input);
        if (node->sync == KW_SYNC_OUT && place.sync != KW_SYNC_OUT && members++ >= KW_SYNC_MEMBERS_MAX) continue;
        if (place.extends && may_replace_extension(failover, &primary_state->extension, &probe->info)) {
            primary_state->extension = (struct kw_lease_extension){.serial = probe->info.lease_serial,
                                                                   .stamp = probe->info.lease_stamp,
                                                                   .owed_offset = place.owed_offset,
                                                                   .covers = place.covers};
            memcpy(primary_state->extension.member, node->id, sizeof(node->id));
        }
        if (place.owed_offset && probe->info.awaits_replicas) poll_sooner(failover, probe);
        if (replica && replica->health == KW_HEALTH_UP && is_awaited(failover, shards, i)) {
            poll_sooner(failover, probe);
            poll_sooner(failover, replica);
        }
        bool follows = replica && strcmp(replica->info.replid, probe->info.replid) == 0;
        uint64_t history = follows || node->sync != KW_SYNC_IN ? kw_in_sync_history(probe->info.replid) : node->history;
        if (place.sync != node->sync || place.owed_offset != node->owed_offset ||
            (place.sync == KW_SYNC_IN && history != node->history))
            set_place(edit(failover, fresh, i), place, history);
    }
}

/*
 * Starts or ends the shard's orders, and notes which replaced primaries have rejoined. The first term is the Unix time
 * in milliseconds, so that it is later than any order that an absent node has kept from an earlier attachment.
 */
static void review_order(const struct kw_failover *failover, const struct shards *shards, int primary,
                         struct kw_map **fresh) {
    const struct kw_map_node *node = &failover->map->nodes[primary];
    if (is_failing_over(failover, primary)) return;
    if ((node->term != 0) != wants_order(failover, shards, primary) &&
        (node->term || informed_probe(failover, primary)))
        edit(failover, fresh, primary)->term = node->term ? 0 : (long long)(kw_clock_wall_us() / 1000);
    for (int i = shards->first[primary]; i >= 0; i = shards->next[i]) {
        const struct kw_probe *probe = failover->map->nodes[i].replaced ? informed_probe(failover, i) : NULL;
        if (!probe || !kw_node_info_is_replica(&probe->info) || failover->node_states[i].disputed_ms) continue;
        bool obeys = probe->info.order.term == node->term && strcmp(probe->info.order.followed, node->id) == 0;
        if (obeys || !node->term || !kw_node_info_runs_lease(&probe->info)) edit(failover, fresh, i)->replaced = false;
    }
}

static void on_saved(void *ctx, int code KW_UNUSED, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_failover *failover = ctx;
    KW_ASSERT(failover->saving_sets);
    failover->saving_sets = false; /* after a failure, the next review finds the same changes */
    kw_task_unref(&failover->task);
}

static void review_sets(struct kw_failover *failover, const struct shards *shards) {
    struct kw_map *fresh = NULL;
    struct kw_str bytes = {0};
    for (int i = 0; i < (int)failover->map->node_count && !failover->saving_sets; i++) {
        if (failover->map->nodes[i].primary) review_order(failover, shards, i, &fresh);
        if (shards->first[i] >= 0) review_shard(failover, shards, i, &fresh);
    }
    if (!fresh) return;
    struct kw_meta_record record = kw_meta_record_map(&bytes, fresh, failover->map->version);
    failover->saving_sets = kw_task_submit(&failover->task, &record, NULL, 0, on_saved, failover) == 0;
    kw_str_deinit(&bytes);
    kw_map_unref(fresh);
}

void kw_failover_in_sync_review(struct kw_failover *failover) {
    KW_ASSERT(failover->is_leader);
    if (!failover->prober) return;
    struct shards shards = list_shards(failover->map);
    track_pairs(failover, &shards);
    review_sets(failover, &shards);
    review_leases(failover, &shards, kw_clock_ms());
    kw_free(shards.first);
}

/* A primary with a lease reports on its members, so only the other replicas are polled. */
void kw_failover_in_sync_poll(struct kw_failover *failover) {
    for (unsigned i = 0; failover->is_leader && i < failover->map->node_count; i++) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        if (node->primary || node->primary_index < 0) continue;
        const struct kw_probe *primary = kw_failover_node_probe_at(failover, (unsigned)node->primary_index);
        if (!primary) continue;
        kw_failover_node_query(failover, primary->id);
        const struct kw_probe *own = kw_failover_node_probe_at(failover, i);
        bool is_settled = node->sync == KW_SYNC_IN && !node->owed_offset && own && !own->info.aof_stale;
        if (!is_settled || primary->info.lease != KW_LEASE_HELD || is_failing_over(failover, node->primary_index))
            kw_failover_node_query(failover, node->id);
    }
}
