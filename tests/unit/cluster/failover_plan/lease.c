/*
 * The lease on the simulated nodes. The rule is the real one (module/lease/grant_and_expiry_rules.c). This file stands
 * in for the code around it: the bus messages, KW.LEASE and INFO of module/lease/lease_messages.c, the repairs of
 * module/lease/orders.c, and the fence of module/lease/stop_serving.c.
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
    if (!lease_is_missing(nth) || node->rule.demoted) {
        if (node->fenced_ms) lift_fence(nth);
        return now;
    }
    if (!node->fenced_ms) {
        sim_trace("  node %d is fenced", nth);
        node->fenced_ms = now;
        check_fence(nth);
    }
    bool harmless = node->epoch == node->granted_epoch && now - node->fenced_ms < DROP_AFTER_MS;
    if (!harmless && !node->evades_fence) node_drop_slots(nth);
    return now;
}

bool lease_is_missing(int nth) {
    kw_rule_status status = kw_rule_status_at(&sim.nodes[nth].rule, node_clock_ms(nth));
    return status == KW_RULE_EXPIRED || status == KW_RULE_WAITING;
}

static int ordered_primary(const struct node *node) {
    return node->rule.order.term ? node_index(node->rule.order.primary.bytes) : node->master;
}

static bool follows_order(const struct node *node) {
    return !node->primary && node->master == ordered_primary(node);
}

/* The replica's order must suffice, so a claimant's own refusal does not count. */
bool lease_allows_copy(int replica) {
    int nth = sim.nodes[replica].master;
    if (!follows_order(&sim.nodes[replica])) return sim.defect == COPIES_CLAIMANT;
    return sim.defect == COPIES_FENCED || kw_rule_may_be_copied(&sim.nodes[nth].rule, node_clock_ms(nth));
}

void lease_on_link_up(int nth) {
    struct node *node = &sim.nodes[nth];
    node->synced_term = follows_order(node) ? node->rule.order.term : 0;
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

/* ---- Orders */

static void apply_order(int nth, uint64_t term_before) {
    struct node *node = &sim.nodes[nth];
    if (node->rule.order.term == term_before) return;
    sim_trace("  node %d obeys %d in term %llu", nth, ordered_primary(node), (unsigned long long)node->rule.order.term);
    if (node->linked && follows_order(node)) node->synced_term = node->rule.order.term;
}

static void on_order(int nth, int sender, uint64_t term) {
    kw_lease_rule *rule = &sim.nodes[nth].rule;
    uint64_t now = lease_enforce(nth), before = rule->order.term;
    if (!before || term <= before || !kw_rule_order(rule, &(kw_order){term, id_of(sender)}, now)) return;
    apply_order(nth, before);
    lease_enforce(nth);
}

/* The order has no delay, which keeps it ahead of the claim on the same link. */
static void announce_order(int nth) {
    const struct node *node = &sim.nodes[nth];
    for (int i = 0; i < (int)sim.nodes_count && kw_rule_leads(&node->rule); i++) {
        if (node->silent_peers >> i & 1 && nodes_are_connected(nth, i))
            sim_post(NODE(i), 0, on_order, i, nth, node->rule.order.term);
    }
}

static void take_over_again(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    if (sim.nodes[nth].rule.demoted && !sim.slots_unsettled) node_take_over(nth);
}

void lease_change_role(int nth) {
    struct node *node = &sim.nodes[nth];
    bool was_demoted = node->rule.demoted;
    bool is_serving = !lease_is_missing(nth) || (!node->dropped && sim_pick(2)); /* a script can outlast the lease */
    kw_rule_change_role(&node->rule, !node->primary, node_clock_ms(nth));
    node->granted_tag = node->granted_epoch = 0;
    announce_order(nth);
    lease_enforce(nth);
    if (node->rule.demoted && !was_demoted && is_serving && node->paused_ms <= sim.now_ms &&
        node->peers >> node->master & 1)
        sim_post(NODE(nth), sim_pick(3), take_over_again, nth, 0, 0);
}

/* ---- Reports and stamps */

static event_fn on_report;

/* `a` holds the sender and the replication ID, and `b` holds the echo and the offset. */
static void send_report(int nth, uint64_t now) {
    struct node *node = &sim.nodes[nth];
    uint64_t echo = kw_rule_promise(&node->rule, now);
    node_catch_up(nth);
    send_message(nth, ordered_primary(node), on_report, nth | (int)node_replid(nth) << 8,
                 echo << 32 | node_offset(nth));
}

static void on_stamp(int nth, int sender, uint64_t stamp) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = lease_enforce(nth);
    bool after_silence = !node->rule.stamp || now - node->rule.stamp_ms >= KW_RULE_WAKE_MS;
    if (!node->rule.replica || ordered_primary(node) != sender) return;
    kw_rule_on_stamp(&node->rule, stamp, now);
    if (after_silence) send_report(nth, now);
    node->stray_stamps = follows_order(node) ? 0 : node->stray_stamps + 1;
    if (node->stray_stamps > 1 && sim.nodes[sender].primary) node_follow(nth, sender);
}

static void on_report(int nth, int a, uint64_t b) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = lease_enforce(nth);
    kw_node_id sender = id_of(a & 0xff);
    long long offset = (unsigned)a >> 8 == node->replid ? (long long)(uint32_t)b : -1;
    if (node->rule.replica) return;
    node->silent_peers &= ~(1U << (a & 0xff));
    kw_rule_sample(&node->rule, node_offset(nth), now);
    kw_rule_on_report(&node->rule, &sender, b >> 32, offset, now);
    send_message(nth, a & 0xff, on_stamp, nth, now);
    lease_enforce(nth);
}

static void on_tick(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = lease_enforce(nth);
    sim_post(NODE(nth), KW_RULE_TICK_MS, on_tick, nth, 0, 0);
    announce_order(nth);
    if (node->rule.enabled && node->rule.replica) {
        send_report(nth, now);
    } else if (node->rule.member_count > 0) {
        kw_rule_sample(&node->rule, node_offset(nth), now);
    }
}

/* The lease file keeps `enabled`, the order, the epoch and the dropped slots. */
void lease_start(int nth) {
    struct node *node = &sim.nodes[nth];
    kw_node_id self = id_of(nth);
    kw_order saved = node->rule.order;
    kw_rule_init(&node->rule, &self, node->rule.enabled ? &saved : NULL, !node->primary, sim_pick(1 << 30),
                 node_clock_ms(nth));
    node->granted_tag = node->fenced_ms = node->synced_term = 0;
    node->peers = node->silent_peers = node->stray_stamps = 0;
    node->evades_fence = false;
    sim_post(NODE(nth), sim_pick(KW_RULE_TICK_MS), on_tick, nth, 0, 0);
    lease_enforce(nth);
}

/* ---- Commands of the leader */

static void set_peers(struct node *node, const struct request *request) {
    node->peers = 0;
    for (unsigned i = 0; i < request->id_count; i++) node->peers |= 1U << node_index(request->ids[i].bytes);
    node->silent_peers = node->peers;
}

static const char *grant(int nth, const struct request *request, uint64_t now) {
    struct node *node = &sim.nodes[nth];
    uint64_t serial = sim.defect == IGNORES_SERIAL ? node->rule.serial : request->serial;
    if (!kw_rule_grant(&node->rule, serial, &request->order, request->ids, request->members, now))
        return "TRYAGAIN out of date";
    sim_trace("  node %d has %u members", nth, request->members);
    node->granted_tag = request->tag;
    if (node_index(request->order.primary.bytes) == nth) node->granted_epoch = request->epoch;
    set_peers(node, request);
    check_members(node->shard);
    return NULL;
}

const char *lease_run(int nth, const struct request *request, long long *result) {
    struct node *node = &sim.nodes[nth];
    uint64_t now = lease_enforce(nth);
    uint64_t term = node->rule.order.term;
    const char *error = NULL;
    if (request->command == CMD_GRANT) {
        error = grant(nth, request, now);
    } else if (request->command == CMD_EXTEND) {
        if (!kw_rule_extend(&node->rule, request->serial, request->ids, request->stamp, (long long)request->offset,
                            now))
            error = "TRYAGAIN out of date";
        check_members(node->shard);
    } else if (request->command == CMD_PREPARE) {
        unsigned members = sim.defect == IGNORES_PREPARE ? 0 : request->members;
        if (node->rule.enabled && kw_rule_prepare(&node->rule, request->order.term, request->ids, members))
            set_peers(node, request);
    } else if (request->command == CMD_REVOKE) {
        bool follows_other = node->rule.replica && ordered_primary(node) != node_index(request->ids[0].bytes);
        sim.guarantees[node->shard].disturbed = true;
        *result = follows_other ? KW_RULE_LEASE_MS : (long long)kw_rule_revoke(&node->rule, now);
    } else {
        kw_rule_disable(&node->rule, now);
        node->granted_tag = 0;
    }
    apply_order(nth, term);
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
    info->order.term = (long long)rule->order.term;
    info->order.synced_term = (long long)sim.nodes[nth].synced_term;
    if (rule->order.term) memcpy(info->order.primary, rule->order.primary.bytes, KW_RULE_ID_LEN);
    if (!sim.nodes[nth].primary) memcpy(info->order.followed, sim.nodes[sim.nodes[nth].master].id, KW_RULE_ID_LEN);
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
