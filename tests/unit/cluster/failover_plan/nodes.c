/*
 * A model of the Redis nodes' failover behavior, as observed in Redis 7.0.
 *
 * On TAKEOVER, a replica unilaterally takes an epoch above all that it knows. The other nodes learn of it within
 * milliseconds, follow it and resynchronize. A frozen node learns of it only after serving the requests in its sockets.
 * Paused writes run when the pause ends, and a demoted node applies nothing until then. Every node has an
 * append-only file, so a restart loses the replication ID, and either all of the data or none of it.
 */
#include <stdio.h>
#include <string.h>

#include "sim_events.h"

enum { PAUSED_MS = KW_FAILOVER_HOLD_MS, REJOIN_MS = 2000 };

static struct node *node_at(int nth) {
    return &sim.nodes[nth];
}

static enum process_state state_of(int nth) {
    return sim.processes[NODE(nth)].state;
}

/* ---- Replication */

static int item_new(int before, int node) {
    int nth = sim.item_count;
    if (nth == ITEMS_MAX) return before;
    sim.items[nth] = (struct item){.before = before,
                                   .offset = before < 0 ? 0 : sim.items[before].offset + 1,
                                   .node = node,
                                   .replid = node_at(node)->replid,
                                   .at_ms = sim.now_ms,
                                   .running_ms = sim.now_ms - node_at(node)->frozen_ms,
                                   .nth = ++sim.count};
    return sim.item_count++;
}

bool history_contains(int item, int head) {
    while (head > item) head = sim.items[head].before;
    return head == item;
}

bool nodes_are_connected(int one, int other) {
    return node_at(one)->cut_off == node_at(other)->cut_off;
}

/* A replica that has not synced since its restart has no offset. */
unsigned node_offset(int nth) {
    const struct node *node = node_at(nth);
    return !node->primary && node->restarted ? 0 : sim.items[node->head].offset;
}

unsigned node_replid(int nth) {
    return node_at(nth)->misdirected ? UINT16_MAX : node_at(nth)->replid;
}

static void forget_history(int nth) {
    node_at(nth)->replid = ++sim.replids;
    node_at(nth)->replid2 = 0;
}

void node_catch_up(int nth) {
    struct node *node = node_at(nth);
    if (node->primary || !node->linked || state_of(nth) != RUNNING || node->paused_ms > sim.now_ms) return;
    if (node->stalled || !nodes_are_connected(nth, node->master)) return;
    int head = node_at(node->master)->head;
    while (head > node->head && sim.items[head].at_ms + node->lag_ms > sim.now_ms) head = sim.items[head].before;
    node->head = head;
}

static event_fn link_up;

static void unlink_replica(int nth) {
    struct node *node = node_at(nth);
    node_catch_up(nth);
    if (node->linked) node->link_down_ms = sim.now_ms;
    node->linked = node->syncing = node->loading = false;
}

/* Disconnects the node's replicas, which then try to reconnect. */
static void disconnect_replicas(int master) {
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (node_at(i)->primary || node_at(i)->master != master || i == master) continue;
        if (!node_at(i)->linked && !node_at(i)->syncing) continue;
        unlink_replica(i);
        sim_post(NODE(i), 2 + sim_pick(1000), link_up, i, 0, 0);
    }
}

static void sync_done(int nth, int master, uint64_t began) {
    struct node *node = node_at(nth);
    if (node->primary || node->master != master || !node->syncing || node->link_down_ms != began) return;
    if (state_of(master) == DEAD || !nodes_are_connected(nth, master)) {
        unlink_replica(nth);
        sim_post(NODE(nth), sim_pick(1000), link_up, nth, 0, 0);
        return;
    }
    if (!node->loading) {
        node->loading = true;
        sim_post(NODE(nth), 1 + sim_pick(30), sync_done, nth, master, began);
        return;
    }
    node->syncing = node->loading = node->wiped = node->restarted = false;
    node->head = node_at(master)->head;
    node->replid = node_at(master)->replid;
    node->replid2 = 0;
    node->linked = true;
    lease_on_link_up(nth);
}

/* The primary may wait for other replicas before a full sync. The replica keeps its old data until then. */
static void sync_begin(int nth, int master, uint64_t began) {
    struct node *node = node_at(nth);
    if (node->primary || node->master != master || node->linked || node->syncing || node->link_down_ms != began) return;
    if (state_of(master) == DEAD || !node_at(master)->primary || node_at(master)->replid != node->sync_replid) {
        sim_post(NODE(nth), sim_pick(1000), link_up, nth, 0, 0);
        return;
    }
    node->syncing = true;
    node->full_syncs++;
    sim_post(NODE(nth), 50 + sim_pick(400), sync_done, nth, master, began);
}

static void link_up(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    struct node *node = node_at(nth);
    const struct node *master = node_at(node->master);
    if (node->primary || node->linked || node->syncing) return;
    bool continues = node->replid == master->replid ||
                     (node->replid == master->replid2 && sim.items[node->head].offset < master->second_offset);
    if (state_of(node->master) != RUNNING || !master->primary || node->paused_ms > sim.now_ms ||
        !nodes_are_connected(nth, node->master) || !lease_allows_copy(nth)) {
        sim_post(NODE(nth), 5 + sim_pick(300), link_up, nth, 0, 0);
    } else if (continues) {
        if (node->replid != master->replid) node->replid2 = node->replid;
        node->replid = master->replid;
        node->linked = true;
        lease_on_link_up(nth);
    } else {
        node->sync_replid = master->replid;
        sim_post(NODE(nth), sim_pick(sim_pick(4) ? 100 : 5000), sync_begin, nth, node->master, node->link_down_ms);
    }
}

/* ---- Cluster bus */

static event_fn on_gossip;

static void send_gossip(int to, int nth, int shard, uint64_t in_ms) {
    const struct node *node = node_at(nth);
    if (nodes_are_connected(nth, to) && node->owner_epoch[shard])
        sim_post(NODE(to), in_ms, on_gossip, to, shard | node->owner[shard] << 8 | nth << 16, node->owner_epoch[shard]);
}

static void broadcast_gossip(int nth) {
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (i != nth)
            send_gossip(i, nth, node_at(nth)->shard,
                        sim_chance(sim.slow_gossip ? 900 : 20) ? sim_pick(400) : 1 + sim_pick(7));
    }
}

static void claim(int nth, uint64_t epoch) {
    struct node *node = node_at(nth);
    node->epoch = node->current_epoch = node->owner_epoch[node->shard] = epoch;
    node->owner[node->shard] = nth;
    broadcast_gossip(nth);
}

void node_claim_stale(int nth) {
    struct node *node = node_at(nth);
    uint64_t epoch = 0;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (node_at(i)->current_epoch > epoch) epoch = node_at(i)->current_epoch;
    }
    sim_trace("* node %d makes a stale claim, epoch %llu", nth, (unsigned long long)epoch + 1);
    node->dropped = false;
    node->evades_fence = sim_pick(2);
    node->stale_epoch = epoch + 1;
    claim(nth, epoch + 1);
}

bool node_has_slots(int nth) {
    const struct node *node = node_at(nth);
    return node->primary && node->owner[node->shard] == nth && !node->dropped;
}

/* The slots are then unassigned in the node's own view, so that any claim wins them. */
void node_drop_slots(int nth) {
    struct node *node = node_at(nth);
    if (!node_has_slots(nth)) return;
    sim_trace("  node %d drops its slots", nth);
    node->dropped = true;
    node->owner_epoch[node->shard] = 0;
}

void node_restore_slots(int nth) {
    struct node *node = node_at(nth);
    node->dropped = false;
    if (!node->primary || node->owner_epoch[node->shard] >= node->epoch) return;
    node->owner[node->shard] = nth;
    node->owner_epoch[node->shard] = node->epoch;
}

/* Resolves an epoch collision: the primary with the smaller ID takes a new epoch. */
static void resolve_collision(int nth, int a KW_UNUSED, uint64_t epoch) {
    struct node *node = node_at(nth);
    lease_enforce(nth);
    if (!node->primary || node->epoch != epoch) return;
    node->epoch = ++node->current_epoch;
    lease_enforce(nth);
    if (node_has_slots(nth)) claim(nth, node->epoch);
}

void node_follow(int nth, int master) {
    struct node *node = node_at(nth);
    if (node->primary) {
        disconnect_replicas(nth);
        node->link_down_ms = 0;
        sim_trace("  node %d follows %d", nth, master);
    } else {
        unlink_replica(nth);
    }
    node->primary = node->evades_fence = false;
    node->master = master;
    lease_change_role(nth);
    sim_post(NODE(nth), 2 + sim_pick(6), link_up, nth, 0, 0);
}

static void on_gossip(int nth, int message, uint64_t epoch) {
    struct node *node = node_at(nth);
    int shard = message & 0xff, owner = message >> 8 & 0xff, sender = message >> 16;
    lease_enforce(nth);
    if (epoch > node->current_epoch) node->current_epoch = epoch;
    if (node->primary && owner != nth && epoch == node->epoch && strcmp(node->id, node_at(owner)->id) < 0) {
        sim_post(NODE(nth), shard == node->shard ? 900 + sim_pick(3000) : sim_pick(1000), resolve_collision, nth, 0,
                 epoch);
    }
    /* Other nodes correct only a node that claims slots. */
    bool slotless = shard == node->shard && node->primary && !node_has_slots(nth);
    /* A node that has become a replica no longer defends its claim. */
    bool wins_tie = epoch == node->owner_epoch[shard] && node_has_slots(owner) && !node_at(node->owner[shard])->primary;
    if ((epoch <= node->owner_epoch[shard] && !wins_tie) || (slotless && sender != owner)) return;
    node->owner[shard] = owner;
    node->owner_epoch[shard] = epoch;
    if (shard != node->shard || owner == nth || slotless) return;
    node->epoch = epoch;
    if (node->primary || node->master != owner) node_follow(nth, owner);
}

/* Periodically exchanges slot ownership between each node and a random peer. */
static void gossip(int a KW_UNUSED, int b KW_UNUSED, uint64_t c KW_UNUSED) {
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        int peer = (int)sim_pick(sim.nodes_count);
        if (peer == i || state_of(i) != RUNNING || state_of(peer) != RUNNING) continue;
        if (nodes_are_connected(i, peer) && node_at(peer)->bumped_epoch > node_at(i)->current_epoch)
            node_at(i)->current_epoch = node_at(peer)->bumped_epoch;
        for (int shard = 0; shard < (int)sim.shards; shard++) {
            bool same = node_at(peer)->owner[shard] == node_at(i)->owner[shard];
            uint64_t peer_epoch = node_at(peer)->owner_epoch[shard], known = node_at(i)->owner_epoch[shard];
            if (peer_epoch > known || (peer_epoch == known && !same)) send_gossip(i, peer, shard, 1);
        }
    }
    sim_post(NONE, 500, gossip, 0, 0, 0);
}

/* ---- Commands from clients and the leader */

static bool accepts_writes(int nth) {
    return node_has_slots(nth) && sim.now_ms >= node_at(nth)->serves_ms && !lease_is_missing(nth);
}

bool node_serves(int nth) {
    return state_of(nth) != DEAD && accepts_writes(nth) && node_at(nth)->paused_ms <= sim.now_ms;
}

void node_write(int nth, int proxy, uint64_t link) {
    struct node *node = node_at(nth);
    lease_enforce(nth);
    if (!accepts_writes(nth)) {
        sim_post(NONE, sim_pick(3), client_on_reply, proxy, nth | 1 << 16, link);
    } else if (node->paused_ms > sim.now_ms) {
        node->held[proxy] = link;
    } else {
        node->head = item_new(node->head, nth);
        sim.items[node->head].write = true;
        check_write(nth);
        sim_post(NONE, sim_pick(3), client_on_reply, proxy, nth, link | (uint64_t)node->head << 32);
    }
}

static void release(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    struct node *node = node_at(nth);
    if (node->paused_ms > sim.now_ms) return;
    for (int proxy = 0; proxy < PROXIES; proxy++) {
        uint64_t link = node->held[proxy];
        node->held[proxy] = 0;
        if (link) node_write(nth, proxy, link);
    }
}

const char *node_take_over(int nth) {
    struct node *node = node_at(nth);
    if (node->primary) return "ERR You should send CLUSTER FAILOVER to a replica";
    if (node->loading) return "LOADING Redis is loading the dataset in memory";
    bool repeats = node->rule.demoted;
    if (!kw_rule_may_take_over(&node->rule) || (repeats && sim.defect == STAYS_DEMOTED))
        return "ERR Keyway manages the roles in this shard";
    node_catch_up(nth);
    if (!repeats) check_takeover(nth);
    unlink_replica(nth);
    node->primary = true;
    node->serves_ms = 0;
    node->replid2 = node->replid;
    node->replid = ++sim.replids;
    node->second_offset = sim.items[node->head].offset + 1;
    sim.guarantees[node->shard].disturbed = true;
    lease_change_role(nth);
    claim(nth, node->current_epoch + (node->bumped_epoch != node->current_epoch));
    node->bumped_epoch = 0;
    if (!repeats) sim.promotions[node->shard] = (struct promotion){nth, node->head, ++sim.count, sim.op.reason};
    sim_trace("  node %d %s, epoch %llu, offset %u", nth, repeats ? "takes over again" : "is promoted",
              (unsigned long long)node->epoch, sim.items[node->head].offset);
    check_exclusion(nth);
    return NULL;
}

static const char *rejoin(int nth, int successor) {
    struct node *node = node_at(nth);
    if (!node->primary || node_has_slots(nth)) return "ERR it is no primary without slots";
    bool obeys = !node->rule.order.term || node_index(node->rule.order.primary.bytes) == successor;
    if (obeys) node_follow(nth, successor);
    disconnect_replicas(nth);
    forget_history(nth);
    node->head = item_new(-1, nth); /* the script flushes the node first */
    return obeys ? NULL : "ERR Keyway manages the roles in this shard";
}

static const char *leave_history(int nth, uint64_t replid) {
    struct node *node = node_at(nth);
    if (node->primary || replid != node_replid(nth)) return "ERR PSYNC FAILOVER replid must match my replid";
    unlink_replica(nth);
    forget_history(nth);
    sim_post(NODE(nth), sim_pick(1000), link_up, nth, 0, 0);
    return "ERR value is not an integer or out of range";
}

/* BUMPEPOCH has no effect on a node that knows of no higher epoch, and is not broadcast immediately. */
static void bump(int nth) {
    struct node *node = node_at(nth);
    if (!node->primary && node->bumped_epoch != node->current_epoch) node->bumped_epoch = ++node->current_epoch;
    bool highest = true;
    for (int shard = 0; shard < (int)sim.shards; shard++) highest = highest && node->owner_epoch[shard] <= node->epoch;
    if (highest || !node->primary) return;
    node->epoch = ++node->current_epoch;
    lease_enforce(nth);
    if (node_has_slots(nth)) node->owner_epoch[node->shard] = node->epoch;
}

/* Returns true if BUMPEPOCH had no effect. */
static bool reclaim(int nth) {
    struct node *node = node_at(nth);
    if (!node->primary || node->dropped) return false;
    bool highest = node->epoch >= node->current_epoch;
    claim(nth, node->current_epoch + !highest);
    return highest;
}

const char *node_run(int nth, const struct request *request, long long *result) {
    struct node *node = node_at(nth);
    uint64_t now = lease_enforce(nth);
    if (request->expiry_ms && now > request->expiry_ms) return "ERR too late";
    if (request->command >= CMD_GRANT) return lease_run(nth, request, result);
    switch (request->command) {
    case CMD_PAUSE:
        if (node->paused_ms < sim.now_ms + PAUSED_MS) node->paused_ms = sim.now_ms + PAUSED_MS;
        sim_post(NODE(nth), PAUSED_MS, release, nth, 0, 0);
        break;
    case CMD_RESUME:
        node->paused_ms = 0;
        release(nth, 0, 0);
        break;
    case CMD_TAKEOVER: return request->run == sim.processes[NODE(nth)].run ? node_take_over(nth) : "ERR restarted";
    case CMD_REBUILD: return leave_history(nth, request->serial);
    case CMD_BUMP: bump(nth); break;
    case CMD_RECLAIM: *result = reclaim(nth); break;
    case CMD_REJOIN: return request->keeps_keys ? NULL : rejoin(nth, node_index(request->ids[0].bytes));
    default: break;
    }
    return NULL;
}

uint64_t node_clock_ms(int nth) {
    return sim.now_ms + (uint64_t)nth * 12345;
}

void node_info(int nth, struct kw_node_info *info) {
    struct node *node = node_at(nth);
    node_catch_up(nth);
    if (node->primary && sim_chance(100)) node->head = item_new(node->head, nth); /* a replication PING */
    *info = (struct kw_node_info){.link_down_s = -1, .priority = 100, .offset = node_offset(nth)};
    info->keys = node->wiped ? 0 : sim.items[node->head].offset;
    info->aof_enabled = 1;
    info->second_offset = node->second_offset;
    lease_info(nth, info);
    info->time_us = (long long)node_clock_ms(nth) * 1000;
    snprintf(info->run_id, sizeof(info->run_id), "%u", sim.processes[NODE(nth)].run);
    snprintf(info->replid, sizeof(info->replid), "%u", node_replid(nth));
    snprintf(info->replid2, sizeof(info->replid2), "%u", node->replid2);
    memcpy(info->role, node->primary ? "master" : "slave", node->primary ? 7 : 6);
    if (node->primary) return;
    memcpy(info->link, node->linked ? "up" : "down", node->linked ? 3 : 5);
    if (!node->linked && node->link_down_ms) info->link_down_s = (long long)(sim.now_ms - node->link_down_ms) / 1000;
    info->syncing = node->syncing;
    info->loading = node->loading;
}

bool node_is_eligible(int nth) {
    const struct node *node = node_at(nth);
    return state_of(nth) == RUNNING && !node->primary && !node->syncing && (node->linked || node->link_down_ms);
}

int node_confirmed(int primary, unsigned count) {
    int item = node_at(primary)->head;
    for (; sim.items[item].before >= 0; item = sim.items[item].before) {
        unsigned copies = 0;
        for (int i = 0; i < (int)sim.nodes_count; i++) {
            copies += i != primary && node_at(i)->master == primary && history_contains(item, node_at(i)->head);
        }
        if (copies >= count) break;
    }
    return item;
}

/* ---- Lifecycle */

/* Brings the shard's replication up to date before a fault changes it. */
static void disturb(int nth) {
    sim.guarantees[node_at(nth)->shard].disturbed = true;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (node_at(i)->shard == node_at(nth)->shard) node_catch_up(i);
    }
}

void node_set_stalled(int nth, bool stalled) {
    if (node_at(nth)->stalled == stalled) return;
    sim_trace("* node %d %s", nth, stalled ? "stalls" : "replicates again");
    disturb(nth);
    node_at(nth)->stalled = stalled;
}

void node_set_partitioned(int nth, bool cut_off, bool hidden) {
    struct node *node = node_at(nth);
    if (node->cut_off == cut_off && node->hidden == hidden) return;
    sim_trace("* node %d reaches %s Redis nodes and %s metadata nodes", nth, cut_off ? "no" : "the",
              hidden ? "no" : "the");
    disturb(nth);
    service_mark_last_reply(nth);
    node->cut_off = cut_off;
    node->hidden = hidden;
    service_notify(nth);
}

static void stop(int nth) {
    struct node *node = node_at(nth);
    disturb(nth);
    node->up_ms = UINT64_MAX;
    node->stopped_ms = sim.now_ms;
    service_mark_last_reply(nth);
}

void node_freeze(int nth) {
    if (state_of(nth) != RUNNING) return;
    sim_trace("* node %d freezes", nth);
    stop(nth);
    sim.processes[NODE(nth)].state = FROZEN;
    node_at(nth)->host_is_down = sim_pick(2);
    service_notify(nth);
}

void node_thaw(int nth) {
    if (state_of(nth) != FROZEN) return;
    sim_trace("* node %d thaws", nth);
    node_at(nth)->up_ms = sim.now_ms;
    node_at(nth)->frozen_ms += sim.now_ms - node_at(nth)->stopped_ms;
    sim_thaw(NODE(nth), on_gossip, 3 + sim_pick(87));
    service_notify(nth);
}

void node_kill(int nth) {
    struct node *node = node_at(nth);
    if (state_of(nth) == DEAD) return;
    if (sim.promotions[node->shard].node == nth) sim.promotions[node->shard].nth = 0;
    sim_trace("* node %d dies%s", nth, node->primary ? ", a primary" : "");
    stop(nth);
    sim.processes[NODE(nth)].state = DEAD;
    sim.processes[NODE(nth)].run++;
    if (node->primary) disconnect_replicas(nth);
    node->linked = node->syncing = node->loading = false;
    node->paused_ms = 0;
    memset(node->held, 0, sizeof(node->held));
    for (int proxy = 0; proxy < PROXIES; proxy++) sim_post(NONE, sim_pick(5), proxy_disconnect, proxy, nth, 0);
    service_notify(nth);
}

void node_restart(int nth, bool with_data) {
    struct node *node = node_at(nth);
    if (state_of(nth) != DEAD) return;
    sim_trace("* node %d is started%s", nth, with_data ? "" : ", without data");
    sim.processes[NODE(nth)].state = RUNNING;
    node->up_ms = sim.now_ms;
    node->link_down_ms = 0;
    node->restarted = !node->primary;
    node->serves_ms = sim.now_ms + REJOIN_MS;
    forget_history(nth);
    if (!with_data) {
        node->head = item_new(-1, nth);
        node->wiped = true;
        note_copies(node->shard);
    }
    lease_start(nth);
    for (int shard = 0; shard < (int)sim.shards; shard++) {
        int from = (int)sim_pick(sim.nodes_count);
        if (from != nth && state_of(from) == RUNNING) send_gossip(nth, from, shard, 5 + sim_pick(15));
    }
    if (!node->primary) sim_post(NODE(nth), sim_pick(20), link_up, nth, 0, 0);
    service_notify(nth);
}

static int indexes[IDS]; /* by ID */

/* Assigns IDs in random order, because the smaller ID wins epoch collisions. */
static void assign_ids(void) {
    unsigned first = sim_pick(IDS), step = 1 + sim_pick(IDS - 1);
    for (unsigned id = 0; id < IDS; id++) indexes[id] = NONE;
    for (unsigned i = 0; i < sim.nodes_count; i++) {
        snprintf(sim.nodes[i].id, sizeof(sim.nodes[i].id), "%040u", (first + i * step) % IDS);
        indexes[(first + i * step) % IDS] = (int)i;
    }
}

int node_index(const char *id) {
    const char *digits = id + KW_TOPO_ID_LEN - 2;
    return id[0] ? indexes[(digits[0] - '0') * 10 + digits[1] - '0'] : NONE;
}

void nodes_start(void) {
    sim.item_count = 0;
    sim.nodes_count = 0;
    for (int shard = 0; shard < (int)sim.shards; shard++) {
        int primary = (int)sim.nodes_count, head = item_new(-1, primary);
        unsigned size = 2 + sim_pick(SHARD_NODES_MAX - 1), replid = ++sim.replids;
        for (unsigned i = 0; i < size; i++) {
            *node_at((int)sim.nodes_count) = (struct node){.shard = shard,
                                                           .primary = i == 0,
                                                           .master = primary,
                                                           .epoch = (uint64_t)shard + 1,
                                                           .current_epoch = sim.shards,
                                                           .head = head,
                                                           .replid = replid,
                                                           .lag_ms = sim_pick(4) ? sim_pick(4) : sim_pick(100),
                                                           .linked = i > 0,
                                                           .link_down_ms = 0};
            sim.processes[NODE(sim.nodes_count)] = (struct process){RUNNING, 1};
            sim.nodes_count++;
        }
        sim.primary[shard] = primary;
        sim.guarantees[shard].last_write = head;
    }
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        for (int shard = 0; shard < (int)sim.shards; shard++) {
            node_at(i)->owner[shard] = sim.primary[shard];
            node_at(i)->owner_epoch[shard] = (uint64_t)shard + 1;
        }
    }
    assign_ids();
    for (int i = 0; i < (int)sim.nodes_count; i++) lease_start(i);
    sim_post(NONE, 500, gossip, 0, 0, 0);
}
