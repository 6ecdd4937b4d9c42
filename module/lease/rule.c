/* The lease's transitions. tests/models/lease.pml checks the protocol, and the failover simulator runs this code. */
#include "module/lease/rule.h"

#include <string.h>

enum {
    PROMISE_MS = KW_LEASE_RULE_LEASE_MS + 50, /* the margin covers clocks that run at different rates */
    STALL_MS = 3 * KW_LEASE_RULE_TICK_MS,
    REVOKE_MS = 500, /* while the promise runs out; the leader repeats the command */
    FENCE_MS = 1000, /* after that; longer than a promotion can be delayed */
    /* A successor's claim usually demotes the node before this has passed, which spares it the fence. */
    STEP_DOWN_MS = KW_LEASE_RULE_TICK_MS,
};

static uint64_t later(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static bool is_same(const struct kw_node_id *a, const struct kw_node_id *b) {
    return memcmp(a->bytes, b->bytes, KW_LEASE_RULE_ID_LEN) == 0;
}

static struct kw_lease_rule_member new_member(const struct kw_node_id *id, uint64_t now_ms) {
    return (struct kw_lease_rule_member){.id = *id, .promised_ms = now_ms, .copied_ms = now_ms};
}

static struct kw_lease_rule_member *find_member(struct kw_lease_rule *rule, const struct kw_node_id *id) {
    for (unsigned i = 0; i < rule->member_count; i++) {
        if (is_same(&rule->members[i].id, id)) return &rule->members[i];
    }
    return NULL;
}

static uint64_t age_ms(const struct kw_lease_rule_member *member, uint64_t now_ms) {
    return now_ms - (member->promised_ms < member->copied_ms ? member->promised_ms : member->copied_ms);
}

bool kw_lease_rule_leads(const struct kw_lease_rule *rule) {
    return rule->order.term && is_same(&rule->order.primary, &rule->self);
}

static bool is_replaced(const struct kw_lease_rule *rule) {
    return rule->order.term && !rule->replica && !kw_lease_rule_leads(rule);
}

/* The previous process of a replica may have made a promise. */
void kw_lease_rule_init(struct kw_lease_rule *rule, const struct kw_node_id *self, const struct kw_lease_order *saved,
                        bool replica, uint64_t serial, uint64_t now_ms) {
    *rule = (struct kw_lease_rule){.enabled = saved != NULL, .serial = serial, .ran_ms = now_ms, .self = *self};
    if (saved) rule->order = *saved;
    rule->demoted = replica && kw_lease_rule_leads(rule);
    rule->replica = replica && !rule->demoted;
    rule->started = rule->replica || !saved;
    rule->promise_end_ms = rule->replica ? now_ms + PROMISE_MS : 0;
}

/* A promoted node gets one lease before its members have reported, so a replica promises as much to a new primary. */
static void start_role(struct kw_lease_rule *rule, bool replica, uint64_t now_ms) {
    rule->demoted = false;
    rule->prepared_term = rule->step_down_ms = 0;
    rule->replica = replica;
    rule->started = true;
    rule->serial++;
    rule->sample_count = 0;
    rule->covered_offset = 0;
    rule->stamp = rule->revoked_until_ms = 0;
    if (replica) {
        rule->member_count = 0;
        rule->promise_end_ms = now_ms + PROMISE_MS;
    }
    for (unsigned i = 0; i < rule->member_count; i++) rule->members[i] = new_member(&rule->members[i].id, now_ms);
}

void kw_lease_rule_change_role(struct kw_lease_rule *rule, bool replica, uint64_t now_ms) {
    if (kw_lease_rule_leads(rule)) {
        rule->demoted = replica;
    } else if (!rule->order.term || replica != rule->replica) {
        if (!replica && rule->prepared_term) rule->order = (struct kw_lease_order){rule->prepared_term, rule->self};
        start_role(rule, replica, now_ms);
    }
}

/*
 * A primary gets its successor's order, and stalls while it saves it. If it were fenced before it has read the claim
 * behind that order, it would drop its slots and never follow the successor. The writes that a planned failover has
 * paused would end in doubt. So the wait starts over once, as if the order had arrived after the stall. The members'
 * promises still limit the lease.
 */
static void defer_step_down(struct kw_lease_rule *rule, uint64_t now_ms) {
    bool was_waiting = is_replaced(rule) && rule->ran_ms < rule->step_down_ms;
    bool has_missed_wait = was_waiting && now_ms - rule->ran_ms >= STEP_DOWN_MS;
    if (!has_missed_wait || rule->member_count == 0 || rule->deferred_term == rule->order.term) return;
    rule->deferred_term = rule->order.term;
    rule->step_down_ms = now_ms + STEP_DOWN_MS;
}

void kw_lease_rule_run(struct kw_lease_rule *rule, uint64_t now_ms) {
    defer_step_down(rule, now_ms);
    if (now_ms - rule->ran_ms >= STALL_MS) rule->woke_ms = now_ms;
    rule->ran_ms = now_ms;
}

bool kw_lease_rule_is_waking(const struct kw_lease_rule *rule, uint64_t now_ms) {
    return now_ms - rule->ran_ms >= STALL_MS || (rule->woke_ms && now_ms - rule->woke_ms < KW_LEASE_RULE_WAKE_MS);
}

enum kw_lease_rule_status kw_lease_rule_status_at(const struct kw_lease_rule *rule, uint64_t now_ms) {
    if (!rule->enabled) return KW_LEASE_RULE_OFF;
    if (!rule->started) return KW_LEASE_RULE_WAITING;
    if (is_replaced(rule) && now_ms >= rule->step_down_ms) return KW_LEASE_RULE_EXPIRED;
    for (unsigned i = 0; i < rule->member_count && !rule->replica; i++) {
        if (age_ms(&rule->members[i], now_ms) >= KW_LEASE_RULE_LEASE_MS) return KW_LEASE_RULE_EXPIRED;
    }
    return KW_LEASE_RULE_HELD;
}

/* ---- Commands of the metadata leader */

bool kw_lease_rule_order(struct kw_lease_rule *rule, const struct kw_lease_order *order, uint64_t now_ms) {
    bool keeps_primary = order->term && rule->order.term && is_same(&order->primary, &rule->order.primary);
    if (order->term == rule->order.term) return keeps_primary || !order->term;
    if (order->term && (order->term < rule->order.term || (rule->replica && is_same(&order->primary, &rule->self))))
        return false;
    if (!is_replaced(rule)) rule->step_down_ms = now_ms + STEP_DOWN_MS;
    rule->order = *order;
    rule->prepared_term = 0;
    rule->serial++;
    if (!keeps_primary && (rule->replica || rule->demoted)) start_role(rule, true, now_ms);
    return true;
}

/* A member that stays keeps its times, so a grant never extends a lease that this member has stopped renewing. */
bool kw_lease_rule_grant(struct kw_lease_rule *rule, uint64_t serial, const struct kw_lease_order *order,
                         const struct kw_node_id *ids, unsigned count, uint64_t now_ms) {
    struct kw_lease_rule_member members[KW_LEASE_RULE_MEMBERS_MAX];
    if (serial != rule->serial || (!rule->started && count > 0) || !kw_lease_rule_order(rule, order, now_ms))
        return false;
    rule->enabled = true;
    rule->serial++;
    if (!is_same(&order->primary, &rule->self)) return true;
    for (unsigned i = 0; i < count; i++) {
        const struct kw_lease_rule_member *known = find_member(rule, &ids[i]);
        members[i] = known ? *known : new_member(&ids[i], now_ms);
    }
    for (unsigned i = 0; i < count; i++) rule->members[i] = members[i];
    rule->member_count = count;
    rule->covered_offset = 0;
    rule->started = true;
    return true;
}

bool kw_lease_rule_extend(struct kw_lease_rule *rule, uint64_t serial, const struct kw_node_id *id, uint64_t stamp,
                          long long offset, uint64_t now_ms) {
    struct kw_lease_rule_member *member = rule->replica ? NULL : find_member(rule, id);
    if (serial != rule->serial || !member || stamp > now_ms) return false;
    if (rule->member_count == 1 && offset > rule->covered_offset) rule->covered_offset = offset;
    member->confirmed = false;
    member->promised_ms = later(member->promised_ms, stamp);
    member->copied_ms = later(member->copied_ms, stamp);
    return true;
}

bool kw_lease_rule_prepare(struct kw_lease_rule *rule, uint64_t term, const struct kw_node_id *ids, unsigned count) {
    if (!rule->replica || (term && term <= rule->order.term)) return false;
    if (!term) rule->order.term = 0;
    for (unsigned i = 0; i < count; i++) rule->members[i].id = ids[i];
    rule->member_count = count;
    rule->prepared_term = term;
    rule->serial++;
    return true;
}

/* While the primary is silent, the promise runs out by itself. If the primary then returns, its lease continues. */
uint64_t kw_lease_rule_revoke(struct kw_lease_rule *rule, uint64_t now_ms) {
    if (now_ms >= rule->promise_end_ms) {
        rule->revoked_until_ms = now_ms + FENCE_MS;
        return 0;
    }
    if (rule->stamp && now_ms - rule->stamp_ms < STALL_MS) rule->revoked_until_ms = now_ms + REVOKE_MS;
    return rule->promise_end_ms - now_ms;
}

void kw_lease_rule_disable(struct kw_lease_rule *rule, uint64_t now_ms) {
    (void)kw_lease_rule_order(rule, &(struct kw_lease_order){0}, now_ms);
    rule->prepared_term = 0;
    rule->enabled = false;
    rule->started = true;
    rule->member_count = 0;
    rule->covered_offset = 0;
    rule->serial++;
}

/* ---- The primary */

void kw_lease_rule_sample(struct kw_lease_rule *rule, long long offset, uint64_t now_ms) {
    unsigned last = (rule->sample_count - 1) % KW_LEASE_RULE_SAMPLES, next = rule->sample_count % KW_LEASE_RULE_SAMPLES;
    if (rule->sample_count > 0 && now_ms - rule->samples[last].at_ms < KW_LEASE_RULE_TICK_MS * 3 / 4) return;
    rule->samples[next].at_ms = now_ms;
    rule->samples[next].offset = offset;
    rule->sample_count++;
}

/*
 * Returns the time up to which a replica at `offset` counts as having the writes, or 0. That is the time of the first
 * sample that it has not reached. A write that blocked the primary is thus as old as its end, not as its start.
 */
static uint64_t copied_until(const struct kw_lease_rule *rule, long long offset, uint64_t now_ms) {
    uint64_t until_ms = now_ms;
    for (unsigned age = 1; age <= rule->sample_count && age <= KW_LEASE_RULE_SAMPLES; age++) {
        unsigned at = (rule->sample_count - age) % KW_LEASE_RULE_SAMPLES;
        if (rule->samples[at].offset <= offset) return until_ms;
        until_ms = rule->samples[at].at_ms;
    }
    return 0;
}

void kw_lease_rule_on_report(struct kw_lease_rule *rule, const struct kw_node_id *sender, uint64_t echo,
                             long long offset, uint64_t now_ms) {
    struct kw_lease_rule_member *member = rule->replica ? NULL : find_member(rule, sender);
    if (!member || echo > now_ms) return;
    uint64_t copied_ms = copied_until(rule, offset, now_ms);
    member->confirmed |= echo >= member->promised_ms && copied_ms >= member->copied_ms;
    member->promised_ms = later(member->promised_ms, echo);
    member->copied_ms = later(member->copied_ms, copied_ms);
}

bool kw_lease_rule_is_overdue(const struct kw_lease_rule *rule, unsigned member, uint64_t now_ms) {
    return age_ms(&rule->members[member], now_ms) >= KW_LEASE_RULE_OVERDUE_MS && !kw_lease_rule_is_waking(rule, now_ms);
}

bool kw_lease_rule_may_take_over(const struct kw_lease_rule *rule) {
    return !rule->order.term || rule->prepared_term || rule->demoted;
}

/* Promises suffice. A member that has lost its link can then catch up and renew the lease without a leader. */
bool kw_lease_rule_may_be_copied(const struct kw_lease_rule *rule, uint64_t now_ms) {
    for (unsigned i = 0; i < rule->member_count && !rule->replica; i++) {
        if (now_ms - rule->members[i].promised_ms >= KW_LEASE_RULE_LEASE_MS) return false;
    }
    return rule->started && !is_replaced(rule);
}

/* ---- A replica */

void kw_lease_rule_on_stamp(struct kw_lease_rule *rule, uint64_t stamp, uint64_t now_ms) {
    rule->stamp = stamp;
    rule->stamp_ms = now_ms;
}

/* The stamp was made before it arrived, so the promise outlasts any lease that starts at the stamp. */
uint64_t kw_lease_rule_promise(struct kw_lease_rule *rule, uint64_t now_ms) {
    if (!rule->replica || !rule->stamp || now_ms < rule->revoked_until_ms) return 0;
    rule->promise_end_ms = later(rule->promise_end_ms, rule->stamp_ms + PROMISE_MS);
    return rule->stamp;
}
