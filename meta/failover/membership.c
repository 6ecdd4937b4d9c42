/*
 * Keeps the banned nodes (meta/state/bans.h) out of the other nodes' tables. There are two kinds:
 *
 * - A node that an operator has removed. CLUSTER FORGET misses a node that is down, whose gossip later brings the
 *   removed one back. The leader therefore checks each node again when it returns.
 * - A former primary whose claim could delete keys (cluster/failover/ban.h). It stays in the map. Once it has become a
 *   replica, the leader introduces it again, and then ends the ban.
 *
 * Each review derives two lists of IDs from the committed state, and sends them to the nodes whose last report is
 * missing or unfinished. Every command is safe to repeat, so a new leader just starts without reports.
 */
#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "cluster/failover/ban.h"
#include "cluster/redis_reply.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/handover.h"
#include "meta/failover/internal.h"
#include "meta/state/bans.h"

enum {
    RETRY_MS = 100,    /* between requests to a node that has work left */
    RECHECK_MS = 1000, /* between those to any other, while gossip may change its table */
};

enum { REPLY_SERIAL, REPLY_FORGOTTEN, REPLY_KEPT, REPLY_MARKED, REPLY_FIRST_MISSING }; /* of forget.lua */

static struct kw_arg recorded_bans(const struct kw_failover *failover) {
    return kw_bans_record(kw_failover_state(failover));
}

static uint64_t record_version(const struct kw_failover *failover) {
    return kw_meta_state_version(kw_failover_state(failover), KW_META_CLUSTER, KW_BANS_KEY);
}

static bool is_gossiped(const struct kw_failover *failover) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_running_probe(failover, (int)i);
        if (probe && kw_ban_is_gossiped(&probe->info)) return true;
    }
    return false;
}

/* ---- the record */

static void on_recorded(void *ctx, int code KW_UNUSED, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_failover *failover = ctx;
    failover->membership.is_saving = false;
    kw_task_schedule(&failover->task, RETRY_MS);
    kw_task_unref(&failover->task);
}

/* Commits the node's ban, together with `map` unless that is NULL. The caller repeats this until it has an effect. */
static void record_ban(struct kw_failover *failover, const char *id, enum kw_ban ban, const struct kw_map *map) {
    if (failover->membership.is_saving) return;

    uint64_t version = record_version(failover);
    struct kw_str value = {0};
    kw_bans_set(&value, recorded_bans(failover), id, ban);
    struct kw_meta_record record = kw_meta_record_set(KW_META_CLUSTER, KW_BANS_KEY, value.len ? value.data : "",
                                                      value.len, version ? version : KW_EXPECT_ABSENT);
    int err = kw_task_submit(&failover->task, &record, map, failover->map->version, on_recorded, failover);
    failover->membership.is_saving = err == 0;
    kw_str_deinit(&value);
}

/* ---- former primaries */

/* Returns true for a former primary, or an abandoned candidate, that the service will not promote by itself. */
static bool is_former_primary(const struct kw_map *map, unsigned index) {
    const struct kw_map_node *node = &map->nodes[index];
    if (!node->replaced || node->sync != KW_SYNC_OUT || node->primary_index < 0) return false;
    return map->nodes[node->primary_index].term != 0;
}

static enum kw_ban_verdict judge(const struct kw_failover *failover, unsigned index) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (!is_former_primary(failover->map, index)) return KW_BAN_NEEDLESS;
    if (!kw_handover_is_moving_keys(kw_failover_state(failover), node->primary_index)) return KW_BAN_NEEDLESS;

    const struct kw_failover_node_state *node_state = &failover->node_states[index];
    return kw_ban_decide(&(struct kw_ban_input){
        .health = node_state->health,
        .info = kw_failover_node_info(failover, node->id),
        .responding_ms = kw_clock_ms() - MAX(node_state->health_ms, failover->ended_ms),
        .is_gossiped = is_gossiped(failover),
    });
}

static void ban_former_primaries(struct kw_failover *failover) {
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        if (judge(failover, i) != KW_BAN_DUE || kw_bans_find(recorded_bans(failover), node->id)) continue;

        static struct kw_log_limit limit;
        kw_log_limited(&limit, KW_LOG_NOTICE,
                       "failover: Former primary %s was replaced during a slot migration. The other nodes will ignore "
                       "it until it has become a replica.",
                       kw_failover_node_name(node));
        record_ban(failover, node->id, KW_BAN_REPLACED, NULL);
    }
}

/* ---- the two lists */

/* Returns true if the nodes should know a banned node of the map again. An operator may also have promoted it. */
static bool has_returned(const struct kw_failover *failover, int index) {
    if (!is_former_primary(failover->map, (unsigned)index)) return true;
    return kw_failover_in_sync_has_rejoined(failover, index);
}

static bool update_list(struct kw_str *list, struct kw_str *fresh) {
    bool has_changed = !kw_arg_same((struct kw_arg){list->data, list->len}, (struct kw_arg){fresh->data, fresh->len});
    kw_str_deinit(list);
    *list = *fresh;
    return has_changed;
}

/* Returns true if gossip can change what the nodes know about a banned node. */
static bool update_lists(struct kw_failover *failover) {
    struct kw_failover_membership *membership = &failover->membership;
    const struct kw_topology *seen = failover->options.observe(failover->options.ctx, false);
    struct kw_str banned = {0}, returned = {0};
    bool is_in_gossip = false;

    struct kw_arg rest = recorded_bans(failover);
    char id[KW_TOPO_ID_LEN + 1];
    while (kw_bans_next(&rest, id)) {
        int index = kw_map_find(failover->map, id);
        kw_str_printf(index >= 0 && has_returned(failover, index) ? &returned : &banned, "%s,", id);
        is_in_gossip |= index >= 0 || (seen && kw_topology_find_id(seen, id) >= 0);
    }

    bool has_changed = update_list(&membership->banned, &banned);
    has_changed |= update_list(&membership->returned, &returned);
    if (has_changed) membership->serial++;
    membership->record_version = record_version(failover);
    return is_in_gossip;
}

static bool is_listed(const struct kw_str *list, const char *id) {
    return list->len && strstr(list->data, id);
}

/* ---- the nodes' reports */

/* A node that is down or is loading is asked when it is back. */
static bool is_asked(const struct kw_failover *failover, unsigned index) {
    const struct kw_probe *probe = kw_failover_node_up_probe(failover, (int)index);
    return probe && !probe->info.loading && !is_listed(&failover->membership.banned, probe->id);
}

static bool is_current(const struct kw_failover *failover, const struct kw_failover_membership_report *report) {
    return report->serial == failover->membership.serial;
}

/* What any of the asked nodes reports. A node without a current report may have any work left. */
static struct kw_failover_membership_report sum_reports(const struct kw_failover *failover) {
    struct kw_failover_membership_report sum = {0};
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        if (!is_asked(failover, i)) continue;
        const struct kw_failover_membership_report *report = &failover->node_states[i].membership;
        bool is_unknown = !is_current(failover, report);
        sum.knows_banned |= is_unknown || report->knows_banned;
        sum.has_marks |= is_unknown || report->has_marks;
        sum.misses_returned |= is_unknown || report->misses_returned;
    }
    return sum;
}

/* An earlier introduction would not last. The previous leader may have repeated a ban until this one was elected. */
static bool may_introduce(const struct kw_failover *failover, uint64_t now) {
    if (!is_gossiped(failover)) return true;
    return now - MAX(failover->membership.forgotten_ms, failover->leader_since_ms) >= KW_BAN_GOSSIP_MS;
}

static void introduce(struct kw_failover *failover, const char *id, const struct kw_map_node *to) {
    const struct kw_probe *probe = kw_failover_node_up_probe(failover, kw_map_find(failover->map, id));
    if (!probe) return;

    const char *expiry = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, KW_FAILOVER_REPAIR_EXPIRE_MS));
    const char *argv[] = {"EVAL_RO", kw_lua_failover_meet, "0", expiry, to->id, to->host, KW_DECIMAL(to->port)};
    (void)kw_failover_node_command(failover, id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
}

static void on_report(struct kw_failover *failover, int index, const redisReply *reply, uint64_t sent_ms KW_UNUSED) {
    const struct kw_map_node *node = &failover->map->nodes[index];
    if (kw_failover_node_is_lasting_error(reply)) {
        static struct kw_log_limit limit;
        kw_log_limited(&limit, KW_LOG_WARNING,
                       "failover: Node %s cannot forget a removed or replaced node: %s. A removal or a slot migration "
                       "may be waiting for that. Allow CLUSTER FORGET in the node's ACL.",
                       kw_failover_node_name(node), reply->str);
    }
    if (kw_redis_reply_len(reply) < REPLY_FIRST_MISSING) return;

    struct kw_failover_membership_report *report = &failover->node_states[index].membership;
    bool was_safe = is_current(failover, report) && !report->has_marks;
    report->serial = kw_redis_reply_int(reply->element[REPLY_SERIAL], 0);
    report->knows_banned = kw_redis_reply_int(reply->element[REPLY_KEPT], 1) > 0;
    report->has_marks = kw_redis_reply_int(reply->element[REPLY_MARKED], 1) > 0;
    report->misses_returned = reply->elements > REPLY_FIRST_MISSING;
    if (kw_redis_reply_int(reply->element[REPLY_FORGOTTEN], 0) > 0) failover->membership.forgotten_ms = kw_clock_ms();

    for (size_t i = REPLY_FIRST_MISSING; i < reply->elements && may_introduce(failover, kw_clock_ms()); i++)
        introduce(failover, kw_redis_reply_string(reply->element[i]), node);
    if (!was_safe && !report->has_marks) kw_task_schedule(&failover->task, 0); /* the others may wait for this */
}

static void ask(struct kw_failover *failover, unsigned index, bool may_forget, uint64_t now) {
    const struct kw_failover_membership *membership = &failover->membership;
    const struct kw_probe *probe = kw_failover_node_probe_at(failover, index);
    KW_ASSERT(probe);

    const char *expiry = KW_DECIMAL(kw_authority_deadline_us(failover->authority, probe, KW_FAILOVER_REPAIR_EXPIRE_MS));
    const char *banned = membership->banned.len ? membership->banned.data : "";
    const char *returned = membership->returned.len ? membership->returned.data : "";
    const char *argv[] = {"EVAL_RO", kw_lua_failover_forget, "0",      expiry,
                          banned,    KW_DECIMAL(may_forget), returned, KW_DECIMAL(membership->serial)};
    if (!kw_failover_node_send(failover, probe->id, on_report, KW_ARRAY_LEN(argv), argv)) return;

    struct kw_failover_membership_report *report = &failover->node_states[index].membership;
    report->asked_ms = now;
    report->asked_serial = membership->serial;
    report->was_allowed = may_forget;
}

static bool is_due(const struct kw_failover *failover, const struct kw_failover_membership_report *report,
                   bool may_forget, bool is_in_gossip, uint64_t now) {
    if (report->asked_serial != failover->membership.serial) return true;
    if (report->knows_banned && may_forget && !report->was_allowed) return true;

    bool has_work = !is_current(failover, report) || report->knows_banned;
    has_work |= report->misses_returned && may_introduce(failover, now);
    if (has_work) return now - report->asked_ms >= RETRY_MS;
    return is_in_gossip && now - report->asked_ms >= RECHECK_MS;
}

/* ---- the review */

static void end_ban_of_returned_node(struct kw_failover *failover) {
    char id[KW_TOPO_ID_LEN + 1];
    snprintf(id, sizeof(id), "%.*s", (int)KW_TOPO_ID_LEN, failover->membership.returned.data);
    record_ban(failover, id, KW_BAN_NONE, NULL);
}

void kw_failover_membership_review(struct kw_failover *failover, uint64_t now) {
    struct kw_failover_membership *membership = &failover->membership;
    if (!failover->prober || failover->map != kw_meta_state_map(kw_failover_state(failover))) return;

    ban_former_primaries(failover);
    bool is_in_gossip = update_lists(failover);
    if (membership->banned.len == 0 && membership->returned.len == 0) return;

    /* If the servers pass a ban on, it also erases the other nodes' marks (see forget.lua). */
    struct kw_failover_membership_report sum = sum_reports(failover);
    bool may_forget = !sum.has_marks || !is_gossiped(failover);
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        struct kw_failover_membership_report *report = &failover->node_states[i].membership;
        if (!is_asked(failover, i)) {
            *report = (struct kw_failover_membership_report){0};
        } else if (is_due(failover, report, may_forget, is_in_gossip, now)) {
            ask(failover, i, may_forget, now);
        }
    }

    if (membership->returned.len && !sum.misses_returned && may_introduce(failover, now))
        end_ban_of_returned_node(failover);
    if (sum.knows_banned) kw_task_schedule(&failover->task, RETRY_MS);
}

/* ---- for other features */

bool kw_failover_membership_is_banned(const struct kw_failover *failover, const char *id) {
    return kw_bans_find(recorded_bans(failover), id) != KW_BAN_NONE;
}

static bool has_forgotten(const struct kw_failover *failover, int index) {
    const struct kw_failover_membership_report *report = &failover->node_states[index].membership;
    return is_current(failover, report) && !report->knows_banned;
}

bool kw_failover_membership_risks_claim(const struct kw_failover *failover, const char *source_id,
                                        const char *target_id) {
    int source = kw_handover_primary(failover->map, source_id), target = kw_handover_primary(failover->map, target_id);
    if (source < 0 || target < 0) return false;

    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_map_node *node = &failover->map->nodes[i];
        if (node->primary_index != source && node->primary_index != target) continue;
        if (judge(failover, i) != KW_BAN_NEEDLESS && !is_listed(&failover->membership.banned, node->id)) return true;
    }

    /* A removed node may have been a primary of either shard too. */
    if (failover->membership.record_version != record_version(failover)) return true;
    if (failover->membership.banned.len == 0) return false;
    return !has_forgotten(failover, source) || !has_forgotten(failover, target);
}

const char *kw_failover_membership_check_removal(const struct kw_failover *failover, const char *id) {
    int index = kw_failover_node_index(failover, id);
    if (index < 0) return NULL;
    if (kw_map_owns_slots(failover->map, index)) return "the node owns slots";
    if (failover->map->node_count == 1) return "it is the cluster's only node";
    for (int i = 0; i < (int)failover->map->node_count; i++) {
        if (i != index && failover->map->nodes[i].primary_index == index) return "the node has replicas";
    }
    return NULL;
}

bool kw_failover_membership_remove(struct kw_failover *failover, const char *id) {
    KW_ASSERT(!kw_failover_membership_check_removal(failover, id));
    int index = kw_map_find(failover->map, id);
    if (index >= 0) {
        /* A candidate can win the shard's slots at any moment. */
        if (failover->op_version && (failover->op_unsupported || strcmp(failover->op.to, id) == 0)) return false;

        struct kw_map *map = kw_map_without(failover->map, (unsigned)index);
        record_ban(failover, id, KW_BAN_REMOVED, map);
        kw_map_unref(map);
        return false;
    }

    if (!kw_failover_membership_is_banned(failover, id)) record_ban(failover, id, KW_BAN_REMOVED, NULL);
    return is_listed(&failover->membership.banned, id) && !sum_reports(failover).knows_banned;
}

bool kw_failover_membership_admit(struct kw_failover *failover, const char *id) {
    if (kw_failover_node_index(failover, id) >= 0) return true;
    if (kw_failover_membership_is_banned(failover, id)) record_ban(failover, id, KW_BAN_NONE, NULL);
    return !kw_failover_membership_is_banned(failover, id);
}
