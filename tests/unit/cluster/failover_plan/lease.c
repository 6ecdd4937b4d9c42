/*
 * The lease on the simulated nodes. The rule is the real one (module/lease/grant_and_expiry_rules.c). This file stands
 * in for the code around it: the bus messages, KW.LEASE and INFO of module/lease/lease_messages.c, and the fence of
 * module/lease/stop_serving.c.
 */
#include <string.h>

#include "sim_events.h"

enum { DROP_AFTER_MS = 3000 };

static void lift_fence(int nth) {
    struct node *node = &sim.nodes[nth];
    sim_trace("  node %d is no longer fenced", nth);
    node->fenced_ms = 0;
    if (node->dropped) node_restore_slots(nth);
    check_exclusion(nth);
}

uint64_t lease_enforce(int nth) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = node_clock_ms(nth);
    kw_rule_run(&node->rule, now);
    if (!lease_is_missing(nth)) {
        if (node->fenced_ms) lift_fence(nth);
        return now;
    }
    if (!node->fenced_ms) {
        sim_trace("  node %d is fenced", nth);
        node->fenced_ms = now;
        check_fence(nth);
    }
    bool harmless = node->epoch == node->granted_epoch && now - node->fenced_ms < DROP_AFTER_MS;
    if (!harmless) node_drop_slots(nth);
    return now;
}

bool lease_is_missing(int nth) {
    kw_rule_status status = kw_rule_status_at(&sim.nodes[nth].rule, node_clock_ms(nth));
    return status == KW_RULE_EXPIRED || status == KW_RULE_WAITING;
}

bool lease_allows_copy(int nth) {
    return sim.defect == COPIES_FENCED || kw_rule_may_be_copied(&sim.nodes[nth].rule, node_clock_ms(nth));
}

void lease_change_role(int nth) {
    struct node *node = &sim.nodes[nth];
    kw_rule_change_role(&node->rule, !node->primary, node_clock_ms(nth));
    node->granted_tag = node->granted_epoch = 0;
    lease_enforce(nth);
}

/* ---- Cluster bus */

static kw_node_id id_of(int nth) {
    kw_node_id id;
    memcpy(id.bytes, sim.nodes[nth].id, sizeof(id.bytes));
    return id;
}

static void send_message(int from, int to, event_fn *fn, int a, uint64_t b) {
    if (nodes_are_connected(from, to)) sim_post(NODE(to), sim_pick(sim.slow_gossip ? 90 : 3), fn, to, a, b);
}

static event_fn on_report;

/* `a` holds the sender and the replication ID, and `b` holds the echo and the offset. */
static void send_report(int nth, uint64_t now) {
    struct node *node = &sim.nodes[nth];
    uint64_t echo = kw_rule_promise(&node->rule, now);
    node_catch_up(nth);
    send_message(nth, node->master, on_report, nth | (int)node_replid(nth) << 8, echo << 32 | node_offset(nth));
}

static void on_stamp(int nth, int sender, uint64_t stamp) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = lease_enforce(nth);
    bool after_silence = !node->rule.stamp || now - node->rule.stamp_ms >= KW_RULE_WAKE_MS;
    if (node->primary || node->master != sender) return;
    kw_rule_on_stamp(&node->rule, stamp, now);
    if (after_silence) send_report(nth, now);
}

static void on_report(int nth, int a, uint64_t b) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = lease_enforce(nth);
    kw_node_id sender = id_of(a & 0xff);
    long long offset = (unsigned)a >> 8 == node->replid ? (long long)(uint32_t)b : -1;
    if (!node->primary) return;
    kw_rule_sample(&node->rule, node_offset(nth), now);
    kw_rule_on_report(&node->rule, &sender, b >> 32, offset, now);
    send_message(nth, a & 0xff, on_stamp, nth, now);
    lease_enforce(nth);
}

static void on_tick(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = lease_enforce(nth);
    sim_post(NODE(nth), KW_RULE_TICK_MS, on_tick, nth, 0, 0);
    if (node->rule.enabled && !node->primary) {
        send_report(nth, now);
    } else if (node->rule.member_count > 0) {
        kw_rule_sample(&node->rule, node_offset(nth), now);
    }
}

/* The lease file keeps `enabled`, the epoch and the dropped slots. */
void lease_start(int nth) {
    struct node *node = &sim.nodes[nth];
    kw_rule_init(&node->rule, node->rule.enabled, !node->primary, sim_pick(1 << 30), node_clock_ms(nth));
    node->granted_tag = node->fenced_ms = 0;
    sim_post(NODE(nth), sim_pick(KW_RULE_TICK_MS), on_tick, nth, 0, 0);
    lease_enforce(nth);
}

/* ---- Commands of the leader */

static const char *grant(int nth, const struct request *request, uint64_t now) {
    struct node *node = &sim.nodes[nth];
    uint64_t serial = sim.defect == IGNORES_SERIAL ? node->rule.serial : request->serial;
    if (!kw_rule_grant(&node->rule, serial, request->ids, request->id_count, now)) return "TRYAGAIN out of date";
    sim_trace("  node %d has %u members", nth, request->id_count);
    node->granted_tag = request->tag;
    node->granted_epoch = request->epoch;
    check_members(node->shard);
    return NULL;
}

const char *lease_run(int nth, const struct request *request, long long *result) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = lease_enforce(nth);
    const char *error = NULL;
    if (request->command == CMD_GRANT) {
        error = grant(nth, request, now);
    } else if (request->command == CMD_EXTEND) {
        if (!kw_rule_extend(&node->rule, request->serial, request->ids, request->stamp, (long long)request->offset,
                            now))
            error = "TRYAGAIN out of date";
        check_members(node->shard);
    } else if (request->command == CMD_PREPARE) {
        if (sim.defect != IGNORES_PREPARE) kw_rule_prepare(&node->rule, request->ids, request->id_count);
    } else if (request->command == CMD_REVOKE) {
        bool follows_other = !node->primary && node->master != node_index(request->ids[0].bytes);
        sim.guarantees[node->shard].disturbed = true;
        *result = follows_other ? KW_RULE_LEASE_MS : (long long)kw_rule_revoke(&node->rule, now);
    } else {
        kw_rule_disable(&node->rule);
        node->granted_tag = 0;
    }
    lease_enforce(nth);
    return error;
}

void lease_info(int nth, struct kw_node_info *info) {
    static const enum kw_lease_status statuses[] = {[KW_RULE_OFF] = KW_LEASE_OFF,
                                                    [KW_RULE_HELD] = KW_LEASE_HELD,
                                                    [KW_RULE_EXPIRED] = KW_LEASE_EXPIRED,
                                                    [KW_RULE_WAITING] = KW_LEASE_WAITING};
    const kw_lease_rule *rule = &sim.nodes[nth].rule;
    uint64_t now = lease_enforce(nth);
    info->has_module = true;
    info->lease = statuses[kw_rule_status_at(rule, now)];
    info->lease_serial = (long long)rule->serial;
    info->lease_stamp = (long long)now;
    info->awaits_replicas = sim.nodes[nth].shard % 2 == 0;
    info->lease_tag = (long long)sim.nodes[nth].granted_tag;
    for (unsigned i = 0; i < rule->member_count && !rule->replica; i++) {
        info->lease_confirmed |= (long long)rule->members[i].confirmed << i;
        info->lease_overdue |= (long long)kw_rule_is_overdue(rule, i, now) << i;
    }
}
