/*
 * A replaced primary can resume with the highest epoch. Its claim then demotes its successor, and turns the replicas
 * toward it. Neither deletes a key, and identity.c prevents the copy that would. This file promotes the successor
 * again, and order.c turns the replicas back.
 *
 * A primary takes over again by itself only if that restores exactly the slots that it had. In any other case, it
 * waits for the leader, which knows the slot map and the state of a migration (meta/failover/claims.c).
 */
#include "module/lease/takeover.h"

#include <string.h>

#include "module/lease/fence.h"
#include "module/lease/lease.h"
#include "module/lease/order.h"
#include "module/lib/sm.h"
#include "module/server/call.h"
#include "module/server/name_map.h"
#include "module/server/node_table.h"
#include "module/server/stable_slots.h"

enum takeover_state {
    TAKEOVER_IDLE,
    TAKEOVER_DUE, /* the server is still handling the claim, so the takeover waits for the next opportunity */
    TAKEOVER_RUNNING,
};

static struct takeover {
    enum takeover_state state;
    struct kw_slot_set lost_slots;     /* in the last demotion */
    bool has_tried_unleased;           /* during the running script */
    bool awaits_grant;                 /* the members are from PREPARE, so the first one is the former primary */
    struct kw_name_map reported_terms; /* this node's term at the last report of each replica */
    long long count;
} takeover;

bool kw_lease_takeover_is_due;

/* ---- States */

static void check_invariants(const void *object) {
    const struct takeover *self = object;
    KW_MODULE_ASSERT(kw_lease_takeover_is_due == (self->state == TAKEOVER_DUE));
    if (self->state == TAKEOVER_IDLE) return;
    /* Only the primary of an order takes over. That restores its role, and gives it no lease. */
    KW_MODULE_ASSERT(kw_lease_rule_leads(kw_lease));
    KW_MODULE_ASSERT(kw_lease->demoted);
    KW_MODULE_ASSERT(kw_lease->started);
    if (self->state == TAKEOVER_DUE) KW_MODULE_ASSERT(kw_lease_order_is_peer(kw_node_table_primary_id()));
    KW_MODULE_ASSERT(kw_context_is_replica());
}

/* An order or the leader may settle the role while a takeover is due, and another claim may follow. */
static const struct kw_sm takeover_sm = {
    .next[TAKEOVER_IDLE] = KW_SM_BIT(TAKEOVER_DUE),
    .next[TAKEOVER_DUE] = KW_SM_BIT(TAKEOVER_DUE) | KW_SM_BIT(TAKEOVER_RUNNING) | KW_SM_BIT(TAKEOVER_IDLE),
    .next[TAKEOVER_RUNNING] = KW_SM_BIT(TAKEOVER_IDLE),
    .invariant = check_invariants,
};

static void enter(enum takeover_state state) {
    kw_lease_takeover_is_due = state == TAKEOVER_DUE;
    KW_MODULE_SM_MOVE(&takeover_sm, &takeover, state, state);
}

long long kw_lease_takeover_count(void) {
    return takeover.count;
}

/* ---- Who may be outbid */

void kw_lease_takeover_on_report(const struct kw_node_id *sender) {
    (void)kw_name_map_set(&takeover.reported_terms, (struct kw_text){sender->bytes, KW_LEASE_RULE_ID_LEN},
                          kw_lease->order.term);
}

void kw_lease_takeover_on_prepare(void) {
    takeover.awaits_grant = true;
}

void kw_lease_takeover_on_grant(void) {
    /* A grant to a replica leaves the members of PREPARE in place. */
    if (!kw_lease->replica) takeover.awaits_grant = false;
}

/*
 * A successor's claim can arrive without its order, for example through other nodes in a partition. If this node outbid
 * it, the two would demote each other until the script ends, and the script's writes would be acknowledged and lost. A
 * successor is a member, or, after a forced failover, any node that has been a replica in this term.
 */
static bool may_be_successor(const char *claimant) {
    unsigned first = takeover.awaits_grant ? 1 : 0; /* skips the former primary */
    for (unsigned i = first; i < kw_lease->member_count; i++) {
        if (strcmp(kw_lease->members[i].id.bytes, claimant) == 0) return true;
    }

    struct kw_text id = {claimant, KW_LEASE_RULE_ID_LEN};
    return kw_name_map_get(&takeover.reported_terms, id) == kw_lease->order.term;
}

/*
 * A node without a lease takes over only to keep a script atomic. Otherwise:
 *
 *   1. A script makes some writes, and outlasts the lease.
 *   2. A former primary's claim demotes the node, so the script's next call fails.
 *   3. The leader restores the node, which has half of the script's writes.
 */
static bool may_outbid_without_lease(const char *claimant) {
    if (may_be_successor(claimant)) return false;
    if (!kw_context_is_in_script()) return false;
    if (kw_fence_is_rejecting) return false;

    /* A node that claims again during the same script is likely a successor. */
    return !takeover.has_tried_unleased;
}

/* ---- Taking over */

/* Unlike the events of the loop, this also runs during a busy script. */
static void on_wakeup(void *data KW_UNUSED) {
    kw_lease_takeover_run();
}

void kw_lease_takeover_on_demotion(uint64_t now_ms) {
    const char *claimant = kw_node_table_primary_id();
    bool has_lease = kw_lease_rule_status_at(kw_lease, now_ms) == KW_LEASE_RULE_HELD;
    if (!has_lease) {
        if (!may_outbid_without_lease(claimant)) return;
        takeover.has_tried_unleased = true;
    }

    /* A demotion erases the marks of a migration. Without them, clients would recreate keys that have already moved. */
    const struct kw_slot_set *slots = kw_stable_slots_settled();
    if (!slots) return;

    /* A planned failover pauses the writes, and its order may arrive after its claim. */
    bool may_be_planned = rm.AvoidReplicaTraffic();
    if (may_be_planned) return;

    /* A node of another shard demotes this one when it has imported all of its slots. It must keep them. */
    if (!kw_lease_order_is_peer(claimant)) return;

    takeover.lost_slots = *slots;
    enter(TAKEOVER_DUE);
    rm.EventLoopAddOneShot(on_wakeup, NULL);
}

/* A takeover wins all of the claimant's slots. If one has moved to another shard, that shard would delete its keys. */
static bool restores_lost_slots(void) {
    struct kw_node_table table;
    if (!kw_node_table_read(&table, 0, kw_node_table_primary_id())) return false;
    return memcmp(&table.of_peer, &takeover.lost_slots, sizeof(takeover.lost_slots)) == 0;
}

static void take_over(void) {
    enter(TAKEOVER_RUNNING);
    rm.Log(kw_context, "warning", "Node %s has claimed this primary's slots without an order. Taking over again.",
           kw_node_table_primary_id());

    rm_reply *reply = rm.Call(kw_context, "CLUSTER", "cc", "FAILOVER", "TAKEOVER");
    bool is_promoted = kw_server_call_succeeded(reply, "take over again");
    if (is_promoted) takeover.count++;
    kw_stable_slots_update_settled();

    /*
     * The order makes each replica run CLUSTER REPLICATE for this node. That fails while the replica lists this node as
     * a replica, so the order must arrive after the claim that the takeover has just sent.
     */
    kw_lease_order_repeat();
}

void kw_lease_takeover_run(void) {
    if (takeover.state != TAKEOVER_DUE) return;
    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running = true;
    if (kw_lease->demoted && restores_lost_slots()) take_over();
    kw_server_call_is_running = was_calling;
    enter(TAKEOVER_IDLE);
}

void kw_lease_takeover_between_scripts(void) {
    takeover.has_tried_unleased = false;
    kw_lease_takeover_run();
}
