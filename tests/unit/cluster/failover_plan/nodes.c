/*
 * A model of the Redis nodes: their data, replication, pauses, long scripts and restarts. bus.c has their node tables,
 * server.c their commands, and host.c their module.
 *
 * The data is a history of items, and the set of slots that have keys. Paused writes run when the pause ends, and a
 * demoted node applies nothing until then. Every node has an append-only file, so a restart loses the replication ID,
 * and either all of the data or none of it. After a full sync, that file has the earlier data until it is rewritten.
 */
#include <stdio.h>
#include <string.h>

#include "sim_events.h"

enum { REJOIN_MS = 2000, CRON_MS = 100 };

#define COMMAND(...) ((const char *[]){__VA_ARGS__, NULL})

static struct node *node_at(int nth) {
    return &sim.nodes[nth];
}

static enum process_state state_of(int nth) {
    return sim.processes[NODE(nth)].state;
}

uint64_t node_clock_ms(int nth) {
    return sim.now_ms + (uint64_t)nth * 12345;
}

uint64_t node_running_ms(int nth) {
    return (state_of(nth) == FROZEN ? node_at(nth)->stopped_ms : sim.now_ms) - node_at(nth)->frozen_ms;
}

uint64_t node_epoch(int nth) {
    return node_at(nth)->table.epochs[nth];
}

bool node_is_busy(int nth) {
    return node_at(nth)->loading || node_at(nth)->script != NO_SCRIPT;
}

bool node_is_paused(int nth) {
    return node_at(nth)->paused_ms > sim.now_ms;
}

bool nodes_are_connected(int one, int other) {
    return node_at(one)->cut_off == node_at(other)->cut_off;
}

/* ---- Data */

static int item_new(int before, int node) {
    int nth = sim.item_count++;
    KW_ASSERT(nth < ITEMS_MAX);
    sim.items[nth] = (struct item){.before = before,
                                   .offset = before < 0 ? 0 : sim.items[before].offset + WRITE_BYTES,
                                   .filled = before < 0 ? 0 : sim.items[before].filled,
                                   .lacks_keys = before >= 0 && sim.items[before].lacks_keys,
                                   .node = node,
                                   .replid = node_at(node)->replid,
                                   .at_ms = sim.now_ms,
                                   .running_ms = node_running_ms(node),
                                   .nth = ++sim.count};
    return nth;
}

static struct item *append(int nth) {
    node_at(nth)->head = item_new(node_at(nth)->head, nth);
    return &sim.items[node_at(nth)->head];
}

bool history_contains(int item, int head) {
    while (head > item) head = sim.items[head].before;
    return head == item;
}

static void remove_keys(int nth, slot_mask slots) {
    struct item *item = append(nth);
    item->lacks_keys |= (item->filled & slots) != 0;
    item->filled &= ~slots;
    host_report_data_change(nth);
}

void node_delete_keys(int nth, slot_mask slots) {
    if (!(sim.items[node_at(nth)->head].filled & slots)) return;
    sim_trace("  node %d deletes the keys of slots %#x", nth, slots);
    remove_keys(nth, slots);
}

void node_flush(int nth) {
    sim_trace("  node %d is flushed", nth);
    remove_keys(nth, ~0U);
}

void node_expire_keys(int nth) {
    sim_trace("* the keys of node %d expire", nth);
    append(nth)->filled = 0;
    host_report_data_change(nth);
}

/* ---- Replication */

/* A replica that has not synced since its restart has no offset. */
unsigned node_offset(int nth) {
    const struct node *node = node_at(nth);
    return !node->primary && node->restarted ? 0 : sim.items[node->head].offset;
}

unsigned node_replid(int nth) {
    return node_at(nth)->misdirected ? UINT16_MAX : node_at(nth)->replid;
}

void node_forget_history(int nth) {
    node_at(nth)->replid = ++sim.replids;
    node_at(nth)->replid2 = 0;
}

static bool is_replica_of(int nth, int master) {
    return !node_at(nth)->primary && node_at(nth)->master == master;
}

unsigned node_count_replicas(int nth) {
    unsigned count = 0;
    for (int i = 0; i < (int)sim.nodes_count; i++) count += is_replica_of(i, nth) && node_at(i)->linked;
    return count;
}

static bool receives_stream(int nth) {
    const struct node *node = node_at(nth);
    return node->linked && state_of(nth) == RUNNING && !node_is_paused(nth) && !node->stalled &&
           nodes_are_connected(nth, node->master);
}

void node_catch_up(int nth) {
    struct node *node = node_at(nth);
    if (!receives_stream(nth)) return;
    int head = node_at(node->master)->head;
    while (head > node->head && sim.items[head].at_ms + node->lag_ms > sim.now_ms) head = sim.items[head].before;
    if (head != node->head) host_report_data_change(nth);
    node->head = head;
}

bool node_reject_write(int nth) {
    struct node *node = node_at(nth);
    if (!receives_stream(nth) || state_of(node->master) != RUNNING) return false;
    sim_trace("* node %d rejects a write of its primary", nth);
    sim.guarantees[node->shard].disturbed = true;
    host_report_data_change(nth);
    node->rejected_writes++;
    node->differs_ms = sim.now_ms;
    if (sim_pick(2)) (void)server_accepts(nth, true, COMMAND("CONFIG", "RESETSTAT"));
    if (sim_pick(2) && server_accepts(nth, false, COMMAND("REPLCONF", "GETACK", "*")))
        sim_fail("a replica confirmed a write that it had rejected");
    (void)server_accepts(nth, true, COMMAND("CONFIG", "GET", "port")); /* a crash before this would hide the error */
    return true;
}

static event_fn link_up;

static void connect_in(int nth, unsigned ms) {
    sim_post(NODE(nth), ms, link_up, nth, 0, ++node_at(nth)->attempt);
}

static void set_linked(int nth, bool linked) {
    node_at(nth)->linked = linked;
    host_fire(nth, RM_EVENT_PRIMARY_LINK, linked ? RM_LINK_UP : !RM_LINK_UP);
}

/* A load that has begun is not interrupted, because the snapshot is on the replica's disk. */
static void unlink_replica(int nth) {
    struct node *node = node_at(nth);
    node_catch_up(nth);
    node->syncing = false;
    node->attempt++;
    if (!node->linked) return;
    node->link_down_ms = sim.now_ms;
    node->link_replid = node->replid;
    set_linked(nth, false);
}

/* Disconnects the node's replicas, which then try to reconnect. */
static void disconnect_replicas(int master) {
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (!is_replica_of(i, master) || (!node_at(i)->linked && !node_at(i)->syncing)) continue;
        unlink_replica(i);
        connect_in(i, 2 + sim_pick(1000));
    }
}

static void on_rewritten(int nth, int a KW_UNUSED, uint64_t copy) {
    if (copy == node_at(nth)->unsaved_copy) node_at(nth)->unsaved_copy = 0;
}

static void on_loaded(int nth, int a KW_UNUSED, uint64_t attempt) {
    struct node *node = node_at(nth);
    unsigned rewrite_ms = sim.rewrite_ms ? sim.rewrite_ms : sim_pick(sim_pick(3) ? 100 : 5000);
    sim_post(NODE(nth), rewrite_ms, on_rewritten, nth, 0, node->unsaved_copy);
    node->loading = node->wiped = node->restarted = false;
    node->differs_ms = 0;
    host_fire(nth, RM_EVENT_LOADING, RM_LOADING_ENDED);
    node->syncing = false;
    if (attempt == node->attempt) set_linked(nth, true);
    if (attempt != node->attempt) node->link_down_ms = sim.now_ms;
    host_sleep(nth);
}

static void on_transferred(int nth, int a KW_UNUSED, uint64_t attempt) {
    struct node *node = node_at(nth);
    if (attempt != node->attempt) return;
    if (state_of(node->master) == DEAD || !nodes_are_connected(nth, node->master) || node_is_busy(nth)) {
        unlink_replica(nth);
        connect_in(nth, sim_pick(1000));
        return;
    }
    sim_trace("  node %d copies node %d", nth, node->master);
    host_wake(nth);
    node->loading = true;
    host_fire(nth, RM_EVENT_LOADING, RM_LOADING_FROM_PRIMARY);
    if (!node->unsaved_copy) node->saved_head = node->head;
    node->unsaved_copy = ++sim.count;
    node->head = node_at(node->master)->head;
    node->replid = node->link_replid = node_at(node->master)->replid;
    node->replid2 = 0;
    node->copied_node = node->master;
    node->copied_ms = sim.now_ms;
    sim_post(NODE(nth), 1 + sim_pick(30), on_loaded, nth, 0, attempt);
}

/* The primary may wait for other replicas before a full sync. The replica keeps its old data until then. */
static void begin_transfer(int nth, int replid, uint64_t attempt) {
    struct node *node = node_at(nth);
    const struct node *master = node_at(node->master);
    if (attempt != node->attempt) return;
    if (state_of(node->master) == DEAD || !master->primary || master->replid != (unsigned)replid) {
        connect_in(nth, sim_pick(1000));
        return;
    }
    node->syncing = true;
    node->full_syncs++;
    sim_post(NODE(nth), 50 + sim_pick(400), on_transferred, nth, 0, attempt);
}

/* Sends the replica's handshake through its primary's filter. The mutations ignore a rejection. */
static bool shakes_hands(int nth) {
    const struct node *node = node_at(nth);
    char replid[KW_TOPO_ID_LEN + 1];
    memcpy(replid, server_id(node->link_replid), sizeof(replid));
    host_wake(node->master);
    bool is_wanted = server_accepts(node->master, true, COMMAND("REPLCONF", "ip-address", node->announced_ip));
    bool is_allowed = is_wanted && server_accepts(node->master, true, COMMAND("PSYNC", replid, "1"));
    host_sleep(node->master);
    return is_wanted ? is_allowed || sim.defect == COPIES_FENCED : sim.defect == COPIES_CLAIMANT;
}

/* Returns true if the replication stream would turn the replica's data into that of its primary. */
static bool stream_is_complete(int nth) {
    int head = node_at(node_at(nth)->master)->head;
    while (head > node_at(nth)->head && !sim.items[head].is_unreplicated) head = sim.items[head].before;
    return head == node_at(nth)->head;
}

static void link_up(int nth, int a KW_UNUSED, uint64_t attempt) {
    struct node *node = node_at(nth);
    if (attempt != node->attempt) return;
    const struct node *master = node_at(node->master);
    bool is_reachable = state_of(node->master) == RUNNING && master->primary && nodes_are_connected(nth, node->master);
    if (!is_reachable || node_is_paused(nth) || node_is_busy(nth) || !shakes_hands(nth)) {
        connect_in(nth, 5 + sim_pick(300));
        return;
    }
    unsigned offset = sim.items[node->head].offset;
    bool continues = (node->link_replid == master->replid && offset <= node_offset(node->master)) ||
                     (node->link_replid == master->replid2 && offset < master->second_offset);
    if (!continues) {
        sim_post(NODE(nth), sim_pick(sim_pick(4) ? 100 : 5000), begin_transfer, nth, (int)master->replid, attempt);
        return;
    }
    sim_trace("  node %d continues from node %d", nth, node->master);
    if (!stream_is_complete(nth) && !node->differs_ms) node->differs_ms = sim.now_ms;
    if (node->link_replid != master->replid) node->replid2 = node->link_replid;
    node->replid = master->replid;
    host_wake(nth);
    set_linked(nth, true);
    host_sleep(nth);
}

/* replicationSetMaster() */
void node_replicate(int nth, int master) {
    struct node *node = node_at(nth);
    sim_trace("  node %d follows %d", nth, master);
    unlink_replica(nth);
    if (node->primary) {
        disconnect_replicas(nth);
        node->link_down_ms = 0;
        node->link_replid = node->replid;
    }
    node->primary = false;
    node->master = master;
    host_fire(nth, RM_EVENT_ROLE, 0);
    connect_in(nth, 2 + sim_pick(6));
}

/* replicationUnsetMaster() */
void node_stop_replicating(int nth) {
    struct node *node = node_at(nth);
    if (node->primary) return;
    unlink_replica(nth);
    node->primary = true;
    node->replid2 = node->replid;
    node->replid = ++sim.replids;
    node->second_offset = sim.items[node->head].offset + 1;
    host_fire(nth, RM_EVENT_ROLE, 0);
}

/* Runs once per second. The clients of every other shard wait for the replicas. */
static void exchange_acknowledgments(int nth) {
    struct node *node = node_at(nth);
    char offset[24];
    if (node->primary && !node_is_paused(nth) && sim_pick(4) == 0) append(nth)->offset -= WRITE_BYTES - PING_BYTES;
    if (node->primary && node->shard % 2 == 0) (void)server_accepts(nth, true, COMMAND("WAIT"));
    if (!receives_stream(nth) || state_of(node->master) != RUNNING) return;
    snprintf(offset, sizeof(offset), "%u", node_offset(nth));
    host_wake(node->master);
    (void)server_accepts(node->master, true, COMMAND("REPLCONF", "ACK", offset));
    host_sleep(node->master);
}

/* serverCron() */
static void on_cron(int nth, int a KW_UNUSED, uint64_t count) {
    struct node *node = node_at(nth);
    sim_post(NODE(nth), CRON_MS, on_cron, nth, 0, count + 1);
    if (node_is_busy(nth)) return;
    host_wake(nth);
    if (count % (1000 / CRON_MS) == 0) exchange_acknowledgments(nth);
    bus_tick(nth);
    if (node->primary && node->table.masters[nth] != NONE) node_replicate(nth, node->table.masters[nth]);
    host_fire(nth, RM_EVENT_CRON, 0);
    host_sleep(nth);
}

/* ---- Clients */

bool node_has_slots(int nth) {
    return node_at(nth)->primary && table_slots(nth, nth);
}

bool node_serves(int nth) {
    return state_of(nth) != DEAD && node_has_slots(nth) && sim.now_ms >= node_at(nth)->serves_ms &&
           !host_lacks_lease(nth) && !node_is_paused(nth);
}

static bool has_slot(int nth, unsigned slot) {
    const struct node *node = node_at(nth);
    return node->primary && node->table.owners[slot] == nth && sim.now_ms >= node->serves_ms;
}

static unsigned pick_slot(int nth) {
    return (unsigned)node_at(nth)->shard * SHARD_SLOTS + sim_pick(SHARD_SLOTS);
}

static void write_slot(int nth, unsigned slot) {
    struct item *item = append(nth);
    item->write = true;
    item->filled |= 1U << slot;
}

/* Runs a command that has passed the filter. */
static void run_write(int nth, int proxy, uint64_t link) {
    struct node *node = node_at(nth);
    unsigned slot = pick_slot(nth);
    bool is_durable = client_is_durable(proxy, node->shard);
    if (!has_slot(nth, slot) || node_is_busy(nth)) {
        sim_post(NONE, sim_pick(3), client_on_reply, proxy, nth | 1 << 16, link);
    } else if (is_durable && sim_pick(4) == 0) {
        seals_hold(proxy, nth, link); /* a read */
    } else if (node_is_paused(nth)) {
        node->held[proxy] = link;
    } else {
        write_slot(nth, slot);
        if (host_lacks_lease(nth)) sim_fail("a primary ran a write without a lease");
        check_write(nth);
        if (is_durable)
            seals_hold(proxy, nth, link);
        else
            sim_post(NONE, sim_pick(3), client_on_reply, proxy, nth, link | (uint64_t)node->head << 32);
    }
}

void node_write(int nth, int proxy, uint64_t link) {
    host_wake(nth);
    if (server_accepts(nth, true, COMMAND("SET")))
        run_write(nth, proxy, link);
    else
        sim_post(NONE, sim_pick(3), client_on_reply, proxy, nth | 1 << 16, link);
    host_sleep(nth);
}

/* The server replicates a script's writes at its end, and only if it is a primary then. */
static void end_script(int nth, int slot, uint64_t b KW_UNUSED) {
    struct node *node = node_at(nth);
    bool is_complete = server_accepts(nth, false, COMMAND("SET")) && has_slot(nth, (unsigned)slot);
    sim_trace("  node %d ends its long script%s", nth, is_complete ? "" : ", which is torn");
    node->torn_scripts += !is_complete;
    node->script = NO_SCRIPT;
    write_slot(nth, (unsigned)slot);
    if (!node->primary) {
        sim.items[node->head].is_unreplicated = true;
        sim.items[node->head].offset -= WRITE_BYTES;
    }
    if (node_serves(nth)) check_write(nth);
    host_sleep(nth);
}

void node_start_script(int nth, unsigned duration_ms) {
    unsigned slot = pick_slot(nth);
    if (state_of(nth) != RUNNING) return;
    host_wake(nth);
    if (!server_accepts(nth, true, COMMAND("SET")) || !has_slot(nth, slot) || node_is_paused(nth)) return;
    sim_trace("* node %d starts a long script", nth);
    sim.guarantees[node_at(nth)->shard].disturbed = true;
    node_at(nth)->script = LONG_SCRIPT;
    sim_post(NODE(nth), duration_ms, end_script, nth, (int)slot, 0);
}

void node_end_migration(int nth) {
    (void)server_accepts(nth, true, COMMAND("CLUSTER", "SETSLOT", "0", "STABLE"));
}

static void release(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    struct node *node = node_at(nth);
    host_wake(nth);
    if (node_is_paused(nth)) return;
    for (int proxy = 0; proxy < PROXIES; proxy++) {
        uint64_t link = node->held[proxy];
        node->held[proxy] = 0;
        if (link) (sim.is_recent_server ? run_write : node_write)(nth, proxy, link); /* only 7.0 filters it again */
    }
    host_sleep(nth);
    service_resume_commands(nth);
}

void node_pause(int nth, uint64_t duration_ms, bool pauses_all) {
    struct node *node = node_at(nth);
    node->pauses_all = pauses_all || (node->pauses_all && node_is_paused(nth));
    node->pauses++;
    if (node->paused_ms < sim.now_ms + duration_ms) node->paused_ms = sim.now_ms + duration_ms;
    sim_post(NODE(nth), duration_ms, release, nth, 0, 0);
}

void node_unpause(int nth) {
    node_at(nth)->paused_ms = 0;
    sim_post(NODE(nth), 0, release, nth, 0, 0);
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
    bus_resume(nth, 400); /* retransmissions */
    service_notify(nth);
}

static void stop(int nth) {
    struct node *node = node_at(nth);
    disturb(nth);
    if (state_of(nth) == FROZEN) node->frozen_ms += sim.now_ms - node->stopped_ms;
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

/*
 * A node that froze in the middle of an iteration reads some of its bus connections before the module checks the lease.
 * Otherwise, it may serve the requests in its sockets before it hears of a successor.
 */
void node_thaw(int nth) {
    if (state_of(nth) != FROZEN) return;
    sim_trace("* node %d thaws", nth);
    node_at(nth)->up_ms = sim.now_ms;
    node_at(nth)->frozen_ms += sim.now_ms - node_at(nth)->stopped_ms;
    sim_thaw(NODE(nth));
    if (sim_pick(2)) bus_read_some(nth);
    bus_resume(nth, sim_pick(2) ? 2 : 90);
    service_notify(nth);
}

void node_kill(int nth) {
    struct node *node = node_at(nth);
    if (state_of(nth) == DEAD) return;
    if (sim.promotions[node->shard].node == nth) sim.promotions[node->shard].nth = 0;
    sim_trace("* node %d dies%s", nth, node->primary ? ", a primary" : "");
    stop(nth);
    for (int peer = 0; peer < (int)sim.nodes_count; peer++) {
        bus_close(nth, peer, true);
        bus_close(nth, peer, false);
    }
    sim.processes[NODE(nth)].state = DEAD;
    sim.processes[NODE(nth)].run++;
    if (node->primary) disconnect_replicas(nth);
    node->linked = node->syncing = node->loading = false;
    node->script = NO_SCRIPT;
    node->paused_ms = 0;
    memset(node->held, 0, sizeof(node->held));
    for (int proxy = 0; proxy < PROXIES; proxy++) sim_post(NONE, sim_pick(5), proxy_disconnect, proxy, nth, 0);
    service_notify(nth);
}

/* A server does not shut down during a script, or before it has saved a full sync. */
void node_shut_down(int nth) {
    if (state_of(nth) == RUNNING && !node_is_busy(nth) && !node_at(nth)->unsaved_copy) {
        sim_trace("* node %d shuts down", nth);
        host_fire(nth, RM_EVENT_SHUTDOWN, 0);
    }
    node_kill(nth);
}

/* verifyClusterConfigWithData(): a primary takes the unassigned slots in which it has keys. */
static void match_slots_to_keys(int nth) {
    struct node_table *table = &node_at(nth)->table;
    if (table->masters[nth] != NONE) return;
    slot_mask filled = sim.items[node_at(nth)->head].filled;
    table_assign(nth, filled & table_slots(nth, NONE), nth);
    slot_mask foreign = filled & ~table_slots(nth, nth) & ~table->importing;
    if (sim.is_recent_server)
        node_delete_keys(nth, foreign);
    else
        table->importing |= foreign;
}

/* Starts a process. A replica has the role of a primary until its first timer. */
static void start(int nth) {
    struct node *node = node_at(nth);
    node->primary = node->loading = true;
    node->rejected_writes = node->pauses = 0;
    node->table.unclaimed = 0;
    node->announced_ip[0] = '\0';
    host_load(nth);
    host_fire(nth, RM_EVENT_LOADING, RM_LOADING_FROM_AOF);
    node->loading = false;
    host_fire(nth, RM_EVENT_LOADING, RM_LOADING_ENDED);
    match_slots_to_keys(nth);
    host_sleep(nth);
    on_cron(nth, 0, 1 + sim_pick(9));
}

void node_restart(int nth, bool with_data) {
    struct node *node = node_at(nth);
    if (state_of(nth) != DEAD) return;
    bool has_booted = sim_pick(4) == 0;
    sim_trace("* node %d is started%s%s", nth, with_data ? "" : ", without data", has_booted ? ", after a boot" : "");
    sim.processes[NODE(nth)].state = RUNNING;
    node->up_ms = sim.now_ms;
    node->link_down_ms = 0;
    node->restarted = node->table.masters[nth] != NONE;
    node->serves_ms = sim.now_ms + REJOIN_MS;
    node_forget_history(nth);
    if (!with_data || node->unsaved_copy) {
        node->head = with_data ? node->saved_head : item_new(-1, nth);
        node->unsaved_copy = 0;
        node->wiped = true;
        node->differs_ms = 0;
        note_copies(node->shard);
    }
    if (has_booted) host_boot(nth, false);
    start(nth);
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
    sim.is_recent_server = sim_pick(2);
    for (int shard = 0; shard < (int)sim.shards; shard++) {
        int primary = (int)sim.nodes_count, head = item_new(-1, primary);
        unsigned size = sim.shard_size ? sim.shard_size : 2 + sim_pick(SHARD_NODES_MAX - 1);
        unsigned replid = ++sim.replids;
        for (unsigned i = 0; i < size; i++) {
            *node_at((int)sim.nodes_count) = (struct node){.shard = shard,
                                                           .master = primary,
                                                           .head = head,
                                                           .replid = replid,
                                                           .lag_ms = sim_pick(4) ? sim_pick(4) : sim_pick(100)};
            sim.processes[NODE(sim.nodes_count)] = (struct process){RUNNING, 1};
            sim.nodes_count++;
        }
        sim.primary[shard] = primary;
        sim.guarantees[shard].last_write = sim.guarantees[shard].confirmed = head;
    }
    assign_ids();
    bus_start();
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        host_boot(i, true);
        start(i);
    }
}
