/*
 * Runs one seed: chooses its parameters and initial logs, applies load and faults, and then heals all faults. The
 * cluster must then converge within a time limit.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "sim.h"

enum {
    FAULTS_MS = 6000,
    HEALING_MS = 30000,
    ACKS_AFTER_HEALING = 3,
    HEALED_LOAD_MS = 40,
};

static uint64_t between(struct sim *sim, uint64_t low, uint64_t high) {
    return low + sim_random(sim, high - low + 1);
}

static struct sim_server *random_server(struct sim *sim) {
    return &sim->servers[sim_random(sim, sim->options.nodes)];
}

/* ---- Faults. Each one schedules the event that reverts it. That event has no effect once the cluster has healed. */

static void restart(struct sim *sim, struct sim_event *event) {
    struct sim_server *server = event->subject;
    if (server->closing && server->raft) {
        sim_at(sim, sim->now + 5 * SIM_MS, NULL, false, restart, server, 0);
    } else if (!server->raft) {
        sim_server_start(server);
    }
}

static void fault_crash(struct sim *sim, uint64_t until) {
    struct sim_server *server = random_server(sim);
    sim_server_crash(server);
    sim_at(sim, until, NULL, false, restart, server, 0);
}

static void fault_close(struct sim *sim, uint64_t until) {
    struct sim_server *server = random_server(sim);
    sim_server_close(server);
    sim_at(sim, until, NULL, false, restart, server, 0);
}

static void fault_freeze(struct sim *sim, uint64_t until) {
    struct sim_server *server = random_server(sim);
    if (!sim_server_up(server) || server->frozen_until > sim->now) return;
    sim_trace(sim, server, "freezes for %llu ms", (unsigned long long)(until - sim->now) / SIM_MS);
    server->frozen_until = until;
}

static void restore_link(struct sim *sim, struct sim_event *event) {
    struct sim_link *link = event->subject;
    (void)sim;
    if (link->cuts > 0) link->cuts--;
}

static void cut(struct sim *sim, unsigned from, unsigned to, uint64_t until) {
    sim->links[from][to].cuts++;
    sim_at(sim, until, NULL, false, restore_link, &sim->links[from][to], 0);
}

/* Partitions the nodes in the bitmask `side` from the others. */
static void cut_between(struct sim *sim, uint64_t side, uint64_t until) {
    sim_trace(sim, NULL, "cut around nodes %#llx for %llu ms", (unsigned long long)side,
              (unsigned long long)(until - sim->now) / SIM_MS);
    for (unsigned from = 0; from < sim->options.nodes; from++) {
        for (unsigned to = 0; to < sim->options.nodes; to++) {
            if ((side >> from & 1) != (side >> to & 1)) cut(sim, from, to, until);
        }
    }
}

static void fault_isolate(struct sim *sim, uint64_t until) {
    cut_between(sim, 1u << sim_random(sim, sim->options.nodes), until);
}

static void fault_split(struct sim *sim, uint64_t until) {
    cut_between(sim, between(sim, 1, (1u << sim->options.nodes) - 2), until);
}

static void fault_one_way(struct sim *sim, uint64_t until) {
    cut(sim, (unsigned)sim_random(sim, sim->options.nodes), (unsigned)sim_random(sim, sim->options.nodes), until);
}

static void fault_slow_disk(struct sim *sim, uint64_t until) {
    random_server(sim)->disk.slow_until = until;
}

static void fault_slow_links(struct sim *sim, uint64_t until) {
    unsigned node = (unsigned)sim_random(sim, sim->options.nodes);
    for (unsigned other = 0; other < sim->options.nodes; other++) {
        sim->links[node][other].slow_until = until;
        if (sim_chance(sim, 500)) sim->links[other][node].slow_until = until;
    }
}

/* The fault types, each with its maximum weight and duration. */
static const struct {
    void (*begin)(struct sim *sim, uint64_t until);
    unsigned weight_max;
    unsigned longest_ms;
} FAULTS[] = {
    {fault_crash, 10, 1200}, {fault_close, 4, 800},    {fault_freeze, 8, 1500},   {fault_isolate, 8, 1500},
    {fault_split, 5, 1500},  {fault_one_way, 6, 1000}, {fault_slow_disk, 6, 800}, {fault_slow_links, 6, 800},
};

static void next_fault(struct sim *sim, struct sim_event *event) {
    const struct sim_plan *plan = &sim->plan;
    unsigned total = 0;
    (void)event;
    if (sim->healed) return;
    for (size_t i = 0; i < KW_ARRAY_LEN(FAULTS); i++) total += plan->weights[i];
    uint64_t pick = sim_random(sim, total);
    size_t kind = 0;
    while (pick >= plan->weights[kind]) pick -= plan->weights[kind++];
    FAULTS[kind].begin(sim, sim->now + between(sim, 10 * SIM_MS, (uint64_t)FAULTS[kind].longest_ms * SIM_MS));
    sim_at(sim, sim->now + sim_delay(sim, plan->fault_gap), NULL, false, next_fault, NULL, 0);
}

/* ---- Load. Every node that considers itself the leader receives a burst of commands. */

static void transferred(struct raft_transfer *req) {
    (void)req;
}

static void burst(struct sim *sim, struct sim_event *event) {
    struct sim_server *server = event->server;
    if (!sim_server_is_leader(server)) return;
    uint64_t count = sim->healed ? 1 : between(sim, 1, sim->plan.burst);
    for (uint64_t i = 0; i < count && sim_server_is_leader(server); i++) sim_server_submit(server);
    if (sim->plan.transfers && !sim->healed && sim_chance(sim, 10) && raft_transferee(server->raft) == 0) {
        struct raft_transfer *req = kw_calloc(1, sizeof(*req));
        raft_transfer(server->raft, req, 0, transferred);
    }
}

static void next_load(struct sim *sim, struct sim_event *event) {
    (void)event;
    for (unsigned i = 0; i < sim->options.nodes; i++) {
        struct sim_server *server = &sim->servers[i];
        if (sim_server_is_leader(server)) sim_at(sim, sim->now, server, true, burst, NULL, 0);
    }
    if (sim->acked_since_healing >= ACKS_AFTER_HEALING) return;
    uint64_t gap = sim->healed ? (uint64_t)HEALED_LOAD_MS * SIM_MS : sim->plan.load_gap;
    sim_at(sim, sim->now + sim_delay(sim, gap), NULL, false, next_load, NULL, 0);
}

/* ---- Initial state: logs that a series of earlier elections could have produced. */

static struct sim_entry *last_entry(struct sim_disk *disk) {
    return disk->count > 0 ? &disk->entries[disk->count - 1] : NULL;
}

static bool may_vote_for(struct sim_disk *voter, struct sim_disk *candidate) {
    const struct sim_entry *voter_last = last_entry(voter);
    const struct sim_entry *candidate_last = last_entry(candidate);
    if (!voter_last || !candidate_last) return !voter_last;
    return voter_last->term != candidate_last->term ? voter_last->term < candidate_last->term
                                                    : voter->count <= candidate->count;
}

static void add_command(struct sim *sim, struct sim_disk *disk, raft_term term) {
    uint64_t command = sim_check_new_command(sim);
    sim->commands[command].index = disk->first + disk->count;
    sim_disk_put_entry(disk, term, command, (unsigned)between(sim, 1, sim->plan.entry_words));
}

/* Replicates a random prefix of the leader's log to a follower. Matching entries are never removed. */
static void replicate_prefix(struct sim *sim, struct sim_disk *from, struct sim_disk *to) {
    size_t same = 0;
    while (same < to->count && same < from->count && to->entries[same].term == from->entries[same].term) same++;
    size_t want = same + sim_random(sim, from->count - same + 1);
    if (want == same) return;
    to->count = same;
    for (size_t i = same; i < want; i++) sim_disk_put_copy(to, &from->entries[i]);
}

/* Simulates an earlier term, in which a leader is elected, appends entries, and replicates them only partially. */
static void earlier_term(struct sim *sim, raft_term term) {
    struct sim_server *leader = random_server(sim);
    unsigned nodes = sim->options.nodes;
    unsigned voters = 0;
    if (leader->started_empty) return;
    for (unsigned i = 0; i < nodes; i++) voters += may_vote_for(&sim->servers[i].disk, &leader->disk);
    if (voters <= nodes / 2) return;
    for (unsigned i = 0; i < nodes; i++) {
        struct sim_disk *disk = &sim->servers[i].disk;
        if (sim->servers[i].started_empty || !may_vote_for(disk, &leader->disk)) continue;
        disk->term = term;
        disk->vote = leader->id;
    }
    sim_record_leader(sim, term, leader->id);
    for (uint64_t left = between(sim, 1, 20); left > 0; left--) add_command(sim, &leader->disk, term);
    for (unsigned i = 0; i < nodes; i++) {
        struct sim_server *follower = &sim->servers[i];
        if (follower == leader || follower->started_empty || follower->disk.term != term) continue;
        if (sim_chance(sim, 400)) replicate_prefix(sim, &leader->disk, &follower->disk);
    }
}

static void write_initial_logs(struct sim *sim) {
    if (sim_chance(sim, 150)) random_server(sim)->started_empty = true;
    uint64_t common = sim_random(sim, sim_chance(sim, 700) ? 30 : 300);
    struct sim_disk first = {.first = 1};
    sim_disk_put_configuration(sim, &first);
    for (uint64_t i = 0; i < common; i++) add_command(sim, &first, 1);
    for (unsigned i = 0; i < sim->options.nodes; i++) {
        struct sim_server *server = &sim->servers[i];
        server->disk.first = 1;
        if (server->started_empty) continue;
        uint64_t has = sim_chance(sim, 700) ? first.count : between(sim, 1, first.count);
        for (size_t at = 0; at < has; at++) sim_disk_put_copy(&server->disk, &first.entries[at]);
        server->disk.term = 1;
    }
    uint64_t terms = sim_chance(sim, 500) ? between(sim, 1, 4) : 0;
    for (uint64_t i = 0; i < terms; i++) earlier_term(sim, 2 + i);
}

static void choose_plan(struct sim *sim) {
    struct sim_plan *plan = &sim->plan;
    plan->load_gap = between(sim, 2, 60) * SIM_MS;
    plan->fault_gap = between(sim, 40, 400) * SIM_MS;
    plan->burst = (unsigned)between(sim, 1, 30);
    plan->entry_words = (unsigned)between(sim, 1, 24);
    plan->disk_latency = between(sim, 100, 8000);
    plan->net_latency = between(sim, 100, 8000);
    plan->snapshot_entries = (unsigned)between(sim, 4, 60);
    plan->trailing = (unsigned)between(sim, 1, sim_chance(sim, 500) ? 8 : (uint64_t)plan->snapshot_entries * 2);
    plan->load_latency = sim_chance(sim, 500) ? 0 : sim_random(sim, 1200 * SIM_MS);
    static const unsigned timeouts[] = {300, 1000, 5000};
    plan->install_timeout_ms = timeouts[sim_random(sim, KW_ARRAY_LEN(timeouts))];
    for (size_t i = 0; i < KW_ARRAY_LEN(FAULTS); i++) {
        plan->weights[i] = (unsigned)sim_random(sim, FAULTS[i].weight_max + 1);
    }
    plan->weights[0]++;
    plan->duplicates = (unsigned)between(sim, 0, 100);
    plan->stuck = sim_chance(sim, 500) ? 0 : (unsigned)between(sim, 1, 60);
    plan->failed_loads = sim_chance(sim, 300) ? 50 : 0;
    plan->transfers = sim_chance(sim, 300);
    plan->faults_end = (uint64_t)FAULTS_MS * SIM_MS;
    plan->end = plan->faults_end + (uint64_t)HEALING_MS * SIM_MS;
}

static void heal(struct sim *sim) {
    sim_trace(sim, NULL, "everything heals");
    sim->healed = true;
    sim->plan.failed_loads = 0;
    for (unsigned from = 0; from < sim->options.nodes; from++) {
        struct sim_server *server = &sim->servers[from];
        for (unsigned to = 0; to < sim->options.nodes; to++) {
            sim->links[from][to].cuts = 0;
            sim->links[from][to].slow_until = 0;
        }
        server->disk.slow_until = 0; /* frozen nodes stay frozen, to keep their deferred events in order */
        sim_at(sim, sim->now, NULL, false, restart, server, 0);
    }
}

static bool has_converged(struct sim *sim) {
    if (!sim->healed || sim->acked_since_healing < ACKS_AFTER_HEALING) return false;
    for (unsigned i = 0; i < sim->options.nodes; i++) {
        const struct sim_server *server = &sim->servers[i];
        if (!sim_server_up(server) || server->fsm->applied != sim->history_count) return false;
    }
    return true;
}

static void fail_not_converged(struct sim *sim) {
    char states[256] = "";
    for (unsigned i = 0; i < sim->options.nodes; i++) {
        const struct sim_server *server = &sim->servers[i];
        size_t len = strlen(states);
        if (!server->raft) {
            snprintf(states + len, sizeof(states) - len, " %s:down", server->address);
        } else {
            snprintf(states + len, sizeof(states) - len, " %s:%s,t%llu,%llu,%llu/%llu%s", server->address,
                     raft_state_name((int)raft_state(server->raft)), raft_current_term(server->raft),
                     (unsigned long long)server->fsm->applied, server->raft->last_stored, raft_last_index(server->raft),
                     server->disk.head ? ",writing" : "");
        }
    }
    sim_fail(sim, "no convergence, %llu commands acknowledged since healing, history %llu;%s",
             (unsigned long long)sim->acked_since_healing, (unsigned long long)sim->history_count, states);
}

void sim_run_seed(struct sim *sim) {
    sim->random = sim->options.seed * 8 + sim->options.nodes + (sim->options.disorder ? 1 : 0);
    for (unsigned i = 0; i < sim->options.nodes; i++) {
        struct sim_server *server = &sim->servers[i];
        server->sim = sim;
        server->id = i + 1;
        snprintf(server->address, sizeof(server->address), "%u", i + 1);
    }
    choose_plan(sim);
    sim_memory_install(sim);
    write_initial_logs(sim);
    for (unsigned i = 0; i < sim->options.nodes; i++) {
        sim_at(sim, sim_random(sim, 100 * SIM_MS), NULL, false, restart, &sim->servers[i], 0);
    }
    sim_at(sim, sim->plan.load_gap, NULL, false, next_load, NULL, 0);
    sim_at(sim, sim_delay(sim, 500 * SIM_MS), NULL, false, next_fault, NULL, 0);
    sim_run_until(sim, sim->plan.faults_end, NULL);
    heal(sim);
    sim_run_until(sim, sim->plan.end, has_converged);
    if (!has_converged(sim)) fail_not_converged(sim);
}
