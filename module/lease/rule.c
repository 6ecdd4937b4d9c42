/* The lease's transitions. tests/models/lease.pml checks the protocol, and the failover simulator runs this code. */
#include "module/lease/rule.h"

#include <string.h>

#include "base/safety_times.h"

enum {
    STALL_MS = 3 * KW_LEASE_TICK_MS,          /* a process that has not run for this long has stalled */
    SAMPLE_GAP_MS = KW_LEASE_TICK_MS * 3 / 4, /* at least, so that the ring of samples spans a lease */
    /* A successor's claim usually demotes the node before this has passed, which spares it the fence. */
    STEP_DOWN_MS = KW_LEASE_TICK_MS,
};

static uint64_t later(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static uint64_t earlier(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

static bool is_same(const struct kw_node_id *a, const struct kw_node_id *b) {
    return memcmp(a->bytes, b->bytes, KW_LEASE_RULE_ID_LEN) == 0;
}

static bool names_primary(const struct kw_lease_order *order, const struct kw_node_id *id) {
    return order->term && is_same(&order->primary, id);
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

/* Returns the time since the member last renewed the lease, which takes both a promise and the writes. */
static uint64_t age_ms(const struct kw_lease_rule_member *member, uint64_t now_ms) {
    return now_ms - earlier(member->promised_ms, member->copied_ms);
}

bool kw_lease_rule_leads(const struct kw_lease_rule *rule) {
    return names_primary(&rule->order, &rule->self);
}

/* Returns true for a primary whose order names another node. */
static bool is_replaced(const struct kw_lease_rule *rule) {
    if (!rule->order.term || rule->replica) return false;
    return !kw_lease_rule_leads(rule);
}

void kw_lease_rule_init(struct kw_lease_rule *rule, const struct kw_node_id *self, const struct kw_lease_order *saved,
                        bool replica, uint64_t serial, uint64_t now_ms) {
    *rule = (struct kw_lease_rule){.enabled = saved != NULL, .serial = serial, .ran_ms = now_ms, .self = *self};
    if (saved) rule->order = *saved;

    if (replica && !kw_lease_rule_leads(rule)) {
        /*
         * A replica promises, restarts and is promoted. Its primary would still serve on that promise, so the new
         * process assumes that it has just made one.
         */
        rule->replica = true;
        rule->started = true;
        rule->promise_end_ms = now_ms + KW_LEASE_PROMISE_MS;
        return;
    }

    /* A managed primary waits for the leader. It may have restarted empty, and its replicas would copy that. */
    rule->started = !rule->enabled;
    rule->demoted = replica;
}

/*
 * Forgets the state of the previous role. A promoted node gets one lease before its members have reported. A replica
 * therefore starts with a promise, or it could be promoted while its new primary serves on that first lease.
 */
static void start_role(struct kw_lease_rule *rule, bool replica, uint64_t now_ms) {
    rule->replica = replica;
    rule->demoted = false;
    rule->started = true;
    rule->serial++;

    rule->prepared_term = 0;
    rule->step_down_ms = 0;
    rule->sample_count = 0;
    rule->covered_offset = 0;
    rule->stamp = 0;
    rule->revoked_until_ms = 0;

    if (replica) {
        rule->member_count = 0;
        rule->promise_end_ms = now_ms + KW_LEASE_PROMISE_MS;
        return;
    }
    for (unsigned i = 0; i < rule->member_count; i++) rule->members[i] = new_member(&rule->members[i].id, now_ms);
}

void kw_lease_rule_change_role(struct kw_lease_rule *rule, bool replica, uint64_t now_ms) {
    /* The primary of an order keeps its lease when gossip demotes it, and gets no new one when it takes over again. */
    if (kw_lease_rule_leads(rule)) {
        rule->demoted = replica;
        return;
    }

    /* A replica that gossip turns toward another node keeps its promise to the primary of its order. */
    bool keeps_ordered_role = rule->order.term && replica == rule->replica;
    if (keeps_ordered_role) return;

    bool is_prepared_promotion = !replica && rule->prepared_term;
    if (is_prepared_promotion) rule->order = (struct kw_lease_order){rule->prepared_term, rule->self};
    start_role(rule, replica, now_ms);
}

/*
 * A primary gets its successor's order, and stalls while it saves it. If it were fenced before it has read the claim
 * behind that order, it would drop its slots and never follow the successor. The writes that a planned failover has
 * paused would end in doubt. So the wait starts over once, as if the order had arrived after the stall. The members'
 * promises still limit the lease.
 */
static void defer_step_down(struct kw_lease_rule *rule, uint64_t now_ms) {
    bool was_waiting = is_replaced(rule) && rule->ran_ms < rule->step_down_ms;
    if (!was_waiting) return;

    bool has_missed_wait = now_ms - rule->ran_ms >= STEP_DOWN_MS;
    if (!has_missed_wait) return;
    if (rule->member_count == 0) return; /* no promise would limit the lease */
    if (rule->deferred_term == rule->order.term) return;

    rule->deferred_term = rule->order.term;
    rule->step_down_ms = now_ms + STEP_DOWN_MS;
}

static bool has_stalled(const struct kw_lease_rule *rule, uint64_t now_ms) {
    return now_ms - rule->ran_ms >= STALL_MS;
}

void kw_lease_rule_run(struct kw_lease_rule *rule, uint64_t now_ms) {
    defer_step_down(rule, now_ms);
    if (has_stalled(rule, now_ms)) rule->woke_ms = now_ms;
    rule->ran_ms = now_ms;
}

bool kw_lease_rule_is_waking(const struct kw_lease_rule *rule, uint64_t now_ms) {
    if (has_stalled(rule, now_ms)) return true;
    return rule->woke_ms && now_ms - rule->woke_ms < KW_LEASE_WAKE_MS;
}

enum kw_lease_rule_status kw_lease_rule_status_at(const struct kw_lease_rule *rule, uint64_t now_ms) {
    if (!rule->enabled) return KW_LEASE_RULE_OFF;
    if (!rule->started) return KW_LEASE_RULE_WAITING;
    if (rule->replica) return KW_LEASE_RULE_HELD;
    if (is_replaced(rule) && now_ms >= rule->step_down_ms) return KW_LEASE_RULE_EXPIRED;

    /* Any member may be promoted, so the lease needs all of them. */
    for (unsigned i = 0; i < rule->member_count; i++) {
        if (age_ms(&rule->members[i], now_ms) >= KW_LEASE_MS) return KW_LEASE_RULE_EXPIRED;
    }
    return KW_LEASE_RULE_HELD;
}

/* ---- Commands of the metadata leader */

static bool may_accept(const struct kw_lease_rule *rule, const struct kw_lease_order *order) {
    if (!order->term) return true; /* a withdrawal */
    if (order->term < rule->order.term) return false;
    if (order->term == rule->order.term) return is_same(&order->primary, &rule->order.primary);

    bool promotes_this_replica = rule->replica && is_same(&order->primary, &rule->self);
    return !promotes_this_replica;
}

bool kw_lease_rule_order(struct kw_lease_rule *rule, const struct kw_lease_order *order, uint64_t now_ms) {
    if (!may_accept(rule, order)) return false;
    if (order->term == rule->order.term) return true;

    /* A primary that has already been replaced gains no time from another order. */
    if (!is_replaced(rule)) rule->step_down_ms = now_ms + STEP_DOWN_MS;

    bool keeps_primary = order->term && names_primary(&rule->order, &order->primary);
    rule->order = *order;
    rule->prepared_term = 0;
    rule->serial++;
    if (keeps_primary) return true;

    bool server_is_replica = rule->replica || rule->demoted;
    if (server_is_replica) start_role(rule, true, now_ms);
    return true;
}

/* A member that stays keeps its times, so a grant never extends a lease that this member has stopped renewing. */
static void replace_members(struct kw_lease_rule *rule, const struct kw_node_id *ids, unsigned count, uint64_t now_ms) {
    struct kw_lease_rule_member members[KW_LEASE_RULE_MEMBERS_MAX];
    for (unsigned i = 0; i < count; i++) {
        const struct kw_lease_rule_member *known = find_member(rule, &ids[i]);
        members[i] = known ? *known : new_member(&ids[i], now_ms);
    }

    for (unsigned i = 0; i < count; i++) rule->members[i] = members[i];
    rule->member_count = count;
}

/*
 * The serial prevents this:
 *
 *   1. A grant that omits replica B is delayed.
 *   2. A later grant makes B a member, so the leader may promote B once its promise has ended.
 *   3. The first grant arrives. The primary no longer needs B's promise, and keeps serving after B's promotion.
 */
bool kw_lease_rule_grant(struct kw_lease_rule *rule, uint64_t serial, const struct kw_lease_order *order,
                         const struct kw_node_id *ids, unsigned count, uint64_t now_ms) {
    if (serial != rule->serial) return false;

    bool keeps_members_across_restart = !rule->started && count > 0;
    if (keeps_members_across_restart) return false;

    bool has_accepted = kw_lease_rule_order(rule, order, now_ms);
    if (!has_accepted) return false;

    rule->enabled = true;
    rule->serial++;
    if (!is_same(&order->primary, &rule->self)) return true;

    replace_members(rule, ids, count, now_ms);
    rule->covered_offset = 0;
    rule->started = true;
    return true;
}

bool kw_lease_rule_extend(struct kw_lease_rule *rule, uint64_t serial, const struct kw_node_id *id, uint64_t stamp,
                          long long offset, uint64_t now_ms) {
    if (rule->replica) return false;
    if (serial != rule->serial) return false;
    if (stamp > now_ms) return false;

    struct kw_lease_rule_member *member = find_member(rule, id);
    if (!member) return false;

    /* The leader vouches only for this member. Another one could be promoted without the writes up to `offset`. */
    bool is_only_member = rule->member_count == 1;
    if (is_only_member && offset > rule->covered_offset) rule->covered_offset = offset;
    if (is_only_member && offset > 0) rule->covered_ms = later(rule->covered_ms, stamp);

    member->confirmed = false;
    member->promised_ms = later(member->promised_ms, stamp);
    member->copied_ms = later(member->copied_ms, stamp);
    return true;
}

bool kw_lease_rule_prepare(struct kw_lease_rule *rule, uint64_t term, const struct kw_node_id *ids, unsigned count) {
    if (!rule->replica) return false;

    bool is_out_of_date = term && term <= rule->order.term;
    if (is_out_of_date) return false;

    if (!term) rule->order.term = 0;
    for (unsigned i = 0; i < count; i++) rule->members[i].id = ids[i];
    rule->member_count = count;
    rule->prepared_term = term;
    rule->serial++;
    return true;
}

/*
 * A replica that has reported the end of its promise makes no new one for KW_LEASE_REVOKED_MS. Otherwise:
 *
 *   1. The replica returns 0, and the leader sends the promotion.
 *   2. A stamp arrives first. The replica echoes it, which renews the primary's lease.
 *   3. The promotion arrives, and both nodes acknowledge writes.
 */
uint64_t kw_lease_rule_revoke(struct kw_lease_rule *rule, uint64_t now_ms) {
    if (now_ms >= rule->promise_end_ms) {
        rule->revoked_until_ms = now_ms + KW_LEASE_REVOKED_MS;
        return 0;
    }

    /* While the primary is silent, the promise runs out by itself. If it returns in time, its lease continues. */
    bool hears_primary = rule->stamp && now_ms - rule->stamp_ms < STALL_MS;
    if (hears_primary) rule->revoked_until_ms = now_ms + KW_LEASE_REVOKING_MS;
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
    if (rule->sample_count > 0) {
        unsigned last = (rule->sample_count - 1) % KW_LEASE_RULE_SAMPLES;
        if (now_ms - rule->samples[last].at_ms < SAMPLE_GAP_MS) return;
    }

    unsigned next = rule->sample_count % KW_LEASE_RULE_SAMPLES;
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

/*
 * The leader lets a new member be promoted only once it is confirmed. If any report confirmed it:
 *
 *   1. A grant adds replica B, whose part of the lease starts at that time.
 *   2. B echoes a stamp from before the grant, so its promise ends before that lease does.
 *   3. B is promoted when its promise ends, while the primary still serves.
 */
void kw_lease_rule_on_report(struct kw_lease_rule *rule, const struct kw_node_id *sender, uint64_t echo,
                             long long offset, uint64_t now_ms) {
    if (rule->replica) return;
    if (echo > now_ms) return; /* the stamp cannot be from this clock */

    struct kw_lease_rule_member *member = find_member(rule, sender);
    if (!member) return;

    uint64_t copied_ms = copied_until(rule, offset, now_ms);
    bool covers_current_lease = echo >= member->promised_ms && copied_ms >= member->copied_ms;
    if (covers_current_lease) member->confirmed = true;

    member->promised_ms = later(member->promised_ms, echo);
    member->copied_ms = later(member->copied_ms, copied_ms);
    member->offset = offset > 0 ? offset : 0;
}

long long kw_lease_rule_members_offset(const struct kw_lease_rule *rule) {
    long long lowest = rule->members[0].offset;
    for (unsigned i = 1; i < rule->member_count; i++) {
        if (rule->members[i].offset < lowest) lowest = rule->members[i].offset;
    }
    return lowest;
}

bool kw_lease_rule_is_overdue(const struct kw_lease_rule *rule, unsigned member, uint64_t now_ms) {
    if (kw_lease_rule_is_waking(rule, now_ms)) return false; /* the primary's own stall has delayed the reports */
    return age_ms(&rule->members[member], now_ms) >= KW_LEASE_OVERDUE_MS;
}

bool kw_lease_rule_may_take_over(const struct kw_lease_rule *rule) {
    if (!rule->order.term) return true; /* gossip decides the roles */
    return rule->prepared_term || rule->demoted;
}

/*
 * Unlike the lease, this needs only the members' promises, and not their offsets. A member that has lost its link can
 * then catch up and renew the lease without a leader.
 */
bool kw_lease_rule_may_be_copied(const struct kw_lease_rule *rule, uint64_t now_ms) {
    if (!rule->started) return false;
    if (rule->replica) return true;
    if (is_replaced(rule)) return false;

    for (unsigned i = 0; i < rule->member_count; i++) {
        if (now_ms - rule->members[i].promised_ms >= KW_LEASE_MS) return false;
    }
    return true;
}

/* ---- A replica */

void kw_lease_rule_on_stamp(struct kw_lease_rule *rule, uint64_t stamp, uint64_t now_ms) {
    rule->stamp = stamp;
    rule->stamp_ms = now_ms;
}

/* The stamp was made before it arrived, so the promise outlasts any lease that starts at the stamp. */
uint64_t kw_lease_rule_promise(struct kw_lease_rule *rule, uint64_t now_ms) {
    if (!rule->replica || !rule->stamp) return 0;
    if (now_ms < rule->revoked_until_ms) return 0;

    rule->promise_end_ms = later(rule->promise_end_ms, rule->stamp_ms + KW_LEASE_PROMISE_MS);
    return rule->stamp;
}
