/* The lease's transitions. tests/models/lease.pml checks the protocol, and the failover simulator runs this code. */
#include "module/lease/validity.h"

#include <string.h>

enum {
    PROMISE_MS = KW_RULE_LEASE_MS + 50, /* the margin covers clocks that run at different rates */
    STALL_MS = 3 * KW_RULE_TICK_MS,
    REVOKE_MS = 500, /* while the promise runs out; the leader repeats the command */
    FENCE_MS = 1000, /* after that; longer than a promotion can be delayed */
};

static uint64_t later(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}

static kw_rule_member new_member(const kw_node_id *id, uint64_t now_ms) {
    return (kw_rule_member){.id = *id, .promised_ms = now_ms, .copied_ms = now_ms};
}

static kw_rule_member *find_member(kw_lease_rule *rule, const kw_node_id *id) {
    for (unsigned i = 0; i < rule->member_count; i++) {
        if (memcmp(rule->members[i].id.bytes, id->bytes, KW_RULE_ID_LEN) == 0) return &rule->members[i];
    }
    return NULL;
}

static uint64_t age_ms(const kw_rule_member *member, uint64_t now_ms) {
    return now_ms - (member->promised_ms < member->copied_ms ? member->promised_ms : member->copied_ms);
}

/* The previous process of a replica may have made a promise. */
void kw_rule_init(kw_lease_rule *rule, bool enabled, bool replica, uint64_t serial, uint64_t now_ms) {
    *rule = (kw_lease_rule){.enabled = enabled,
                            .started = replica || !enabled,
                            .replica = replica,
                            .serial = serial,
                            .ran_ms = now_ms,
                            .promise_end_ms = replica ? now_ms + PROMISE_MS : 0};
}

/* A promoted node gets one lease before its members have reported, so a replica promises as much to a new primary. */
void kw_rule_change_role(kw_lease_rule *rule, bool replica, uint64_t now_ms) {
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

void kw_rule_run(kw_lease_rule *rule, uint64_t now_ms) {
    if (now_ms - rule->ran_ms >= STALL_MS) rule->woke_ms = now_ms;
    rule->ran_ms = now_ms;
}

bool kw_rule_is_waking(const kw_lease_rule *rule, uint64_t now_ms) {
    return now_ms - rule->ran_ms >= STALL_MS || (rule->woke_ms && now_ms - rule->woke_ms < KW_RULE_WAKE_MS);
}

kw_rule_status kw_rule_status_at(const kw_lease_rule *rule, uint64_t now_ms) {
    if (!rule->enabled) return KW_RULE_OFF;
    if (!rule->started) return KW_RULE_WAITING;
    for (unsigned i = 0; i < rule->member_count && !rule->replica; i++) {
        if (age_ms(&rule->members[i], now_ms) >= KW_RULE_LEASE_MS) return KW_RULE_EXPIRED;
    }
    return KW_RULE_HELD;
}

/* ---- commands of the metadata leader */

/* A member that stays keeps its times, so a grant never extends a lease that this member has stopped renewing. */
bool kw_rule_grant(kw_lease_rule *rule, uint64_t serial, const kw_node_id *ids, unsigned count, uint64_t now_ms) {
    kw_rule_member members[KW_RULE_MEMBERS_MAX];
    if (serial != rule->serial || (!rule->started && count > 0)) return false;
    for (unsigned i = 0; i < count; i++) {
        const kw_rule_member *known = find_member(rule, &ids[i]);
        members[i] = known ? *known : new_member(&ids[i], now_ms);
    }
    for (unsigned i = 0; i < count; i++) rule->members[i] = members[i];
    rule->member_count = count;
    rule->covered_offset = 0;
    rule->enabled = rule->started = true;
    rule->serial++;
    return true;
}

bool kw_rule_extend(kw_lease_rule *rule, uint64_t serial, const kw_node_id *id, uint64_t stamp, long long offset,
                    uint64_t now_ms) {
    kw_rule_member *member = rule->replica ? NULL : find_member(rule, id);
    if (serial != rule->serial || !member || stamp > now_ms) return false;
    if (rule->member_count == 1 && offset > rule->covered_offset) rule->covered_offset = offset;
    member->confirmed = false;
    member->promised_ms = later(member->promised_ms, stamp);
    member->copied_ms = later(member->copied_ms, stamp);
    return true;
}

void kw_rule_prepare(kw_lease_rule *rule, const kw_node_id *ids, unsigned count) {
    if (!rule->replica) return;
    for (unsigned i = 0; i < count; i++) rule->members[i].id = ids[i];
    rule->member_count = count;
    rule->serial++;
}

/* While the primary is silent, the promise runs out by itself. If the primary then returns, its lease continues. */
uint64_t kw_rule_revoke(kw_lease_rule *rule, uint64_t now_ms) {
    if (now_ms >= rule->promise_end_ms) {
        rule->revoked_until_ms = now_ms + FENCE_MS;
        return 0;
    }
    if (rule->stamp && now_ms - rule->stamp_ms < STALL_MS) rule->revoked_until_ms = now_ms + REVOKE_MS;
    return rule->promise_end_ms - now_ms;
}

void kw_rule_disable(kw_lease_rule *rule) {
    rule->enabled = false;
    rule->started = true;
    rule->member_count = 0;
    rule->covered_offset = 0;
    rule->serial++;
}

/* ---- the primary */

void kw_rule_sample(kw_lease_rule *rule, long long offset, uint64_t now_ms) {
    unsigned last = (rule->sample_count - 1) % KW_RULE_SAMPLES, next = rule->sample_count % KW_RULE_SAMPLES;
    if (rule->sample_count > 0 && now_ms - rule->samples[last].at_ms < KW_RULE_TICK_MS * 3 / 4) return;
    rule->samples[next].at_ms = now_ms;
    rule->samples[next].offset = offset;
    rule->sample_count++;
}

/*
 * Returns the time up to which a replica at `offset` counts as having the writes, or 0. That is the time of the first
 * sample that it has not reached. A write that blocked the primary is thus as old as its end, not as its start.
 */
static uint64_t copied_until(const kw_lease_rule *rule, long long offset, uint64_t now_ms) {
    uint64_t until_ms = now_ms;
    for (unsigned age = 1; age <= rule->sample_count && age <= KW_RULE_SAMPLES; age++) {
        unsigned at = (rule->sample_count - age) % KW_RULE_SAMPLES;
        if (rule->samples[at].offset <= offset) return until_ms;
        until_ms = rule->samples[at].at_ms;
    }
    return 0;
}

void kw_rule_on_report(kw_lease_rule *rule, const kw_node_id *sender, uint64_t echo, long long offset,
                       uint64_t now_ms) {
    kw_rule_member *member = rule->replica ? NULL : find_member(rule, sender);
    if (!member || echo > now_ms) return;
    uint64_t copied_ms = copied_until(rule, offset, now_ms);
    member->confirmed |= echo >= member->promised_ms && copied_ms >= member->copied_ms;
    member->promised_ms = later(member->promised_ms, echo);
    member->copied_ms = later(member->copied_ms, copied_ms);
}

bool kw_rule_is_overdue(const kw_lease_rule *rule, unsigned member, uint64_t now_ms) {
    return age_ms(&rule->members[member], now_ms) >= KW_RULE_OVERDUE_MS && !kw_rule_is_waking(rule, now_ms);
}

/* Promises suffice. A member that has lost its link can then catch up and renew the lease without a leader. */
bool kw_rule_may_be_copied(const kw_lease_rule *rule, uint64_t now_ms) {
    for (unsigned i = 0; i < rule->member_count && !rule->replica; i++) {
        if (now_ms - rule->members[i].promised_ms >= KW_RULE_LEASE_MS) return false;
    }
    return rule->started;
}

/* ---- a replica */

void kw_rule_on_stamp(kw_lease_rule *rule, uint64_t stamp, uint64_t now_ms) {
    rule->stamp = stamp;
    rule->stamp_ms = now_ms;
}

/* The stamp was made before it arrived, so the promise outlasts any lease that starts at the stamp. */
uint64_t kw_rule_promise(kw_lease_rule *rule, uint64_t now_ms) {
    if (!rule->replica || !rule->stamp || now_ms < rule->revoked_until_ms) return 0;
    rule->promise_end_ms = later(rule->promise_end_ms, rule->stamp_ms + PROMISE_MS);
    return rule->stamp;
}
