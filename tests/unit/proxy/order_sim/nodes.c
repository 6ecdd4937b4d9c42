/* A node passes each packet through the module's filter, and then through the server's checks of the slot. */
#include <sys/param.h>

#include "tests/unit/proxy/order_sim/sim.h"

enum { ALL_KEYS = (1U << SLOTS * KEYS_PER_SLOT) - 1, BRIEF_US = 4000 };

static unsigned locked_keys(int node) {
    unsigned keys = 0;
    for (int key = 0; key < SLOTS * KEYS_PER_SLOT; key++) {
        bool is_here = sim.slots[key / KEYS_PER_SLOT].owner == node;
        if (is_here && sim_now_us() < sim.locked_until_us[key]) keys |= 1U << key;
    }
    return keys;
}

bool nodes_is_down(int node) {
    return sim_now_us() < sim.nodes[node].unreachable_until_us;
}

static void note_change(unsigned keys) {
    for (int key = 0; key < SLOTS * KEYS_PER_SLOT; key++) {
        if (keys & 1U << key) sim.changed_us[key] = sim_now_us();
    }
}

static uint64_t age_us_of(unsigned keys) {
    uint64_t age_us = UINT64_MAX;
    for (int key = 0; key < SLOTS * KEYS_PER_SLOT; key++) {
        if (keys & 1U << key) age_us = MIN(age_us, sim_now_us() - sim.changed_us[key]);
    }
    return age_us;
}

static void count_rejection(int node, int slot) {
    sim.nodes[node].rejections++;
    if (slot >= 0) sim.nodes[node].last_rejection[slot] = sim.nodes[node].rejections;
}

/* ---- Commands */

static unsigned keys_of(const struct member *member) {
    return member->op->keys & keys_of_slot(member->slot);
}

/* A script conflicts with every lock in its slot, and a flush with every lock. */
static unsigned conflicting_keys(const struct member *member) {
    const struct op *op = member->op;
    if (is_broadcast(op)) return op->kind == ADMIN_BROADCAST ? 0 : ALL_KEYS;
    return op->flags & KW_REQF_SCRIPT ? keys_of_slot(op->slot) : keys_of(member);
}

static bool filter_rejects(const struct link *link, const struct packet *packet, int slot) {
    const struct node *node = &sim.nodes[link->node];
    if (packet->tag == TAG_AFTER && node->last_rejection[slot] > packet->tag_rejection) return true;
    if (packet->tag == TAG_CHAIN) {
        bool has_entire_slot = sim.slots[slot].owner == link->node && sim.slots[slot].target == NO_NODE;
        if (!has_entire_slot || node->last_rejection[slot] > link->chain_start) return true;
    }
    for (unsigned i = 0; i < packet->count; i++) {
        if (conflicting_keys(&packet->members[i]) & locked_keys(link->node)) return true;
    }
    return false;
}

static void check_slot(int node, struct packet *packet, const struct slot *slot) {
    unsigned keys = 0;
    for (unsigned i = 0; i < packet->count; i++) keys |= keys_of(&packet->members[i]);
    bool has_keys_on_source = keys & ~slot->migrated_keys;
    bool has_keys_on_target = keys & slot->migrated_keys || packet->has_guard;
    if (node == slot->target && packet->asking) {
        if (has_keys_on_source) packet->result = SPLIT;
    } else if (node != slot->owner) {
        packet->result = MOVED;
        packet->to = slot->owner;
    } else if (slot->target != NO_NODE && has_keys_on_target) {
        packet->result = has_keys_on_source ? SPLIT : ASK;
        packet->to = slot->target;
    }
}

uint64_t nodes_apply(struct op *op, int node) {
    sim_trace(op, "runs on node %d", node);
    op->runs[node]++;
    op->ran_us = sim_now_us();
    sim.effects++;
    if (op->flags & KW_REQF_READONLY) return sim.effects;
    unsigned keys = op->kind == FLUSH || op->kind == FLUSH_IN_STEPS ? ALL_KEYS : op->keys;
    KW_ASSERT(sim.write_count < MAX_WRITES);
    sim.writes[sim.write_count++] = (struct write){sim.effects, keys};
    note_change(keys);
    return sim.effects;
}

void nodes_run_packet(struct link *link) {
    struct node *node = &sim.nodes[link->node];
    if (link->executed == link->written || sim_now_us() < node->stalled_until_us) return;
    struct packet *packet = &link->packets[link->executed++ % MAX_PACKETS];
    link->witness_mark = packet->mark;
    if (packet->count == 0) {
        link->chain_start = node->rejections;
        return;
    }
    int slot = packet->members[0].slot;
    if (sim.module != NO_MODULE && filter_rejects(link, packet, slot)) {
        count_rejection(link->node, slot);
        packet->result = LOCKED;
        packet->rejection = node->rejections;
    } else if (sim_now_us() < node->unavailable_until_us) {
        packet->result = UNAVAILABLE;
    } else if (slot >= 0) {
        check_slot(link->node, packet, &sim.slots[slot]);
    }
    bool may_be_evicted =
        packet->members[0].op->kind == CACHED_SCRIPT && !packet->is_bundle_multi && !sim.has_only_locks;
    if (packet->result == RAN && may_be_evicted && sim_random(4) == 0) packet->result = NOSCRIPT;
    if (packet->result != RAN) return;
    if (packet->needs_entire_slot)
        sim_check(sim.slots[slot].target == NO_NODE, packet->members[0].op, "a script has run in a migrating slot");
    for (struct member *member = packet->members; member < packet->members + packet->count; member++) {
        member->run = nodes_apply(member->op, link->node);
        if (slot >= 0) member->age_us = age_us_of(keys_of(member));
    }
}

/* ---- Marks */

struct kw_mark_report nodes_report_marks(int node, struct link *lost) {
    if (node != lost->witness) return (struct kw_mark_report){0};
    lost->written = lost->executed;
    return (struct kw_mark_report){true, !lost->has_crashed, lost->witness_mark};
}

static void forget_marks(int node) {
    for (unsigned i = 0; i < sim.link_count; i++) {
        if (sim.links[i]->has_crashed && sim.links[i]->witness == node) sim.links[i]->witness = NO_NODE;
    }
}

/* A write survives on another shard if its slot has migrated since it ran. */
static void undo_packet(struct link *link, struct packet *packet) {
    if (packet->result != RAN) return;
    for (unsigned i = 0; i < packet->count; i++) {
        struct op *op = packet->members[i].op;
        if (op->slot < 0 || op->kind == PUBLISH) continue;
        const struct slot *slot = &sim.slots[op->slot];
        if (slot->owner == link->node || (packet->asking && slot->target == link->node)) {
            sim_trace(op, "is lost with node %d", link->node);
            op->runs[link->node]--;
            op->has_vanished = (op->status == SUCCEEDED || op->unconfirmed_run) && !(op->flags & KW_REQF_DURABLE);
            coverage.undone_writes++;
        } else if (slot->owner == link->witness) {
            link->witness = NO_NODE; /* one model node stands for both that shard and the successor */
        }
    }
}

/* The successor has a prefix of what the link ran. Only a link with seals loses what it has replied to. */
static void lose_unreplicated(struct link *link, int successor) {
    link->has_crashed = true;
    link->witness = sim_random(8) ? successor : NO_NODE;
    if (link->is_lost) return;
    unsigned safe = link->has_seals ? link->confirmed : link->read;
    for (unsigned lost = sim_random(link->executed - safe + 1); lost > 0; lost--) {
        struct packet *packet = &link->packets[--link->executed % MAX_PACKETS];
        undo_packet(link, packet);
        bool opens_batch =
            link->executed == 0 || link->packets[(link->executed - 1) % MAX_PACKETS].mark != packet->mark;
        link->witness_mark = packet->mark - (packet->mark > 0 && opens_batch && sim_random(4) > 0);
    }
}

/* ---- Faults */

/* The module counts CLUSTER SETSLOT as a rejection. */
static void assign_slot(int slot, int owner, int target) {
    sim_trace(NULL, "slot %d: owner %d, target %d", slot, owner, target);
    count_rejection(sim.slots[slot].owner, slot);
    count_rejection(target == NO_NODE ? owner : target, slot);
    note_change(keys_of_slot(slot));
    sim.slots[slot] = (struct slot){.owner = owner, .target = target};
}

static int other_node(int node) {
    return (node + 1 + (int)sim_random(NODES - 1)) % NODES;
}

void nodes_advance_migration(int slot) {
    struct slot *state = &sim.slots[slot];
    if (state->target == NO_NODE) return;
    if (state->migrated_keys == keys_of_slot(slot)) {
        forget_marks(state->target); /* as a node of another shard, it has never had them */
        assign_slot(slot, state->target, NO_NODE);
    } else {
        state->migrated_keys |= 1U << ((unsigned)slot * KEYS_PER_SLOT + sim_random(KEYS_PER_SLOT));
    }
}

/* Most faults are brief, but some outlast request-timeout. */
static uint64_t fault_end_us(void) {
    bool is_long = !sim.has_only_locks && sim_random(16) == 0;
    return sim_now_us() + sim_random(is_long ? 3 * (unsigned)kw_request_timeout_us(sim.worker) : BRIEF_US);
}

/* The successor gets the node's slots, but does not serve at first. The failover of a crashed node also ends its links.
 */
static void fail_over(int node, bool has_crashed) {
    int successor = other_node(node);
    if (has_crashed) forget_marks(node);
    forget_marks(successor); /* for these slots, it stands for a node of another shard */
    for (unsigned i = 0; has_crashed && i < sim.link_count; i++) {
        if (sim.links[i]->node == node && !sim.links[i]->has_crashed) lose_unreplicated(sim.links[i], successor);
    }
    for (int slot = 0; slot < SLOTS; slot++) {
        if (sim.slots[slot].owner == node) assign_slot(slot, successor, NO_NODE);
    }
    sim.nodes[successor].unavailable_until_us = fault_end_us();
    if (!has_crashed) return;
    sim.nodes[node].unreachable_until_us = fault_end_us();
    for (unsigned i = 0; i < sim.link_count; i++) {
        struct link *link = sim.links[i];
        if (link->node != node) continue;
        driver_lose_link(link);
        link->written = link->executed;
    }
}

void nodes_inject_fault(void) {
    int node = (int)sim_random(NODES), slot = (int)sim_random(SLOTS);
    unsigned choice = sim.has_only_locks ? sim_random(8) : sim_random(16);
    if (sim.crashes_often && sim_random(2)) {
        fail_over(node, true);
    } else if (choice < 7) {
        sim.locked_until_us[sim_random(SLOTS * KEYS_PER_SLOT)] = fault_end_us();
    } else if (choice == 7) { /* the pool has grown or shrunk */
        sim.link_shift++;
        sim.worker->routes.seq++;
    } else if (choice < 11) {
        if (sim.slots[slot].target == NO_NODE)
            assign_slot(slot, sim.slots[slot].owner, other_node(sim.slots[slot].owner));
    } else if (choice == 11) {
        fail_over(node, sim_random(2));
    } else if (choice == 12) {
        sim.nodes[node].unavailable_until_us = fault_end_us();
    } else if (choice == 13) {
        sim.nodes[node].stalled_until_us = fault_end_us();
    } else if (sim.link_count > 0) {
        driver_lose_link(sim.links[sim_random(sim.link_count)]);
    }
}
