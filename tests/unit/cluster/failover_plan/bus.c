/*
 * The node tables and the cluster bus, modeled on cluster_cmd.c of Redis 7.0.15 with 'cluster-allow-replica-migration
 * no'. There are no elections and no failure reports.
 *
 * Each node opens a connection to every other one. It sends everything there, except that a pong returns on the
 * connection of its ping. A connection keeps the order of its packets, and holds them during a partition. A packet
 * leaves its process in the next iteration of the event loop, so a freeze can catch it in the output buffer.
 */
#include <string.h>

#include "sim_events.h"

enum { PACKETS_MAX = 1 << 14, PAYLOAD_MAX = 64, PING_MS = 2500 /* half of 'cluster-node-timeout' */ };
enum direction { OUTBOUND, INBOUND }; /* whether the sender of a packet has opened the connection */

enum packet_type { PING, PONG, UPDATE, MODULE };

struct packet {
    struct packet *next;
    enum packet_type type;
    uint64_t due_ms;
    uint64_t sent_ms; /* in the sender's running time */
    /* The sender's header. A replica reports the epoch and the slots of its primary. */
    int master;
    uint64_t epoch, current_epoch;
    slot_mask slots;
    /* The claim that an UPDATE passes on. */
    int owner;
    uint64_t owner_epoch;
    slot_mask owner_slots;
    uint8_t module_type;
    uint32_t length;
    unsigned char payload[PAYLOAD_MAX];
};

struct queue {
    struct packet *first, *last;
};

static struct packet packets[PACKETS_MAX], *free_packets;
static unsigned packet_count;
static struct queue queues[NODES_MAX][NODES_MAX][2]; /* by sender, recipient and direction */
static struct connection {
    bool is_open;
    uint64_t ping_ms; /* of the unanswered ping, or 0 */
    uint64_t pong_ms, heard_ms;
} connections[NODES_MAX][NODES_MAX]; /* by the node that has opened it, and its peer */

static struct node_table *table_of(int nth) {
    return &sim.nodes[nth].table;
}

/* ---- The node table */

slot_mask table_slots(int nth, int owner) {
    slot_mask slots = 0;
    for (int slot = 0; slot < SLOTS; slot++) slots |= (slot_mask)(table_of(nth)->owners[slot] == owner) << slot;
    return slots;
}

void table_assign(int nth, slot_mask slots, int owner) {
    for (int slot = 0; slot < SLOTS; slot++) {
        if (slots >> slot & 1) table_of(nth)->owners[slot] = owner;
    }
    if (sim.is_recent_server) table_of(nth)->unclaimed &= ~slots;
}

int table_owner(int nth, int shard) {
    int owner = NONE;
    for (int i = 0; i < SHARD_SLOTS && owner == NONE; i++) owner = table_of(nth)->owners[shard * SHARD_SLOTS + i];
    return owner;
}

uint64_t table_owner_epoch(int nth, int shard) {
    int owner = table_owner(nth, shard);
    return owner == NONE ? 0 : table_of(nth)->epochs[owner];
}

bool table_bump_epoch(int nth) {
    struct node_table *table = table_of(nth);
    uint64_t highest = table->current_epoch;
    for (unsigned i = 0; i < sim.nodes_count; i++) {
        if (table->epochs[i] > highest) highest = table->epochs[i];
    }
    if (table->epochs[nth] == highest) return false;
    table->epochs[nth] = ++table->current_epoch;
    return true;
}

void table_follow(int nth, int master) {
    struct node_table *table = table_of(nth);
    if (table->masters[nth] == NONE) table->importing = 0;
    table->masters[nth] = master;
    node_replicate(nth, master);
}

/* ---- Connections */

static void release(struct packet *packet) {
    packet->next = free_packets;
    free_packets = packet;
}

static bool is_written(int from, const struct packet *packet) {
    return sim.processes[NODE(from)].state == DEAD || packet->sent_ms < node_running_ms(from);
}

/* Discards the packets that are still in the sender's output buffer, or all of them. */
static void discard(int from, int to, enum direction direction, bool keeps_written) {
    struct queue *queue = &queues[from][to][direction];
    struct packet **link = &queue->first;
    queue->last = NULL;
    for (; *link && keeps_written && is_written(from, *link); link = &(*link)->next) queue->last = *link;
    while (*link) {
        struct packet *packet = *link;
        *link = packet->next;
        release(packet);
    }
}

void bus_close(int nth, int peer, bool is_own) {
    (is_own ? &connections[nth][peer] : &connections[peer][nth])->is_open = false;
    discard(nth, peer, is_own ? OUTBOUND : INBOUND, true);
    discard(peer, nth, is_own ? INBOUND : OUTBOUND, false);
}

bool bus_is_open(int nth, int peer) {
    return connections[nth][peer].is_open;
}

static event_fn on_readable;

/* Returns a packet for the caller to complete, or NULL if the connection is closed. */
static struct packet *send(int from, int to, enum direction direction, enum packet_type type) {
    if (!(direction == OUTBOUND ? bus_is_open(from, to) : bus_is_open(to, from))) return NULL;
    const struct node_table *table = table_of(from);
    int master = table->masters[from], claimant = master == NONE ? from : master;
    struct queue *queue = &queues[from][to][direction];
    struct packet *packet = free_packets;
    KW_ASSERT(packet || packet_count < PACKETS_MAX);
    if (packet) free_packets = packet->next;
    if (!packet) packet = &packets[packet_count++];
    bool is_slow = type != MODULE && sim_chance(sim.slow_gossip ? 300 : 5);
    *packet = (struct packet){.type = type,
                              .due_ms = sim.now_ms + 1 + sim_pick(is_slow ? 200 : 3),
                              .sent_ms = node_running_ms(from),
                              .master = master,
                              .epoch = table->epochs[claimant],
                              .current_epoch = table->current_epoch,
                              .slots = type == MODULE ? 0 : table_slots(from, claimant)};
    if (queue->last && queue->last->due_ms > packet->due_ms) packet->due_ms = queue->last->due_ms;
    *(queue->last ? &queue->last->next : &queue->first) = packet;
    queue->last = packet;
    sim_post(NONE, packet->due_ms - sim.now_ms, on_readable, to, from, direction);
    return packet;
}

void bus_send_module_message(int from, int to, uint8_t type, const char *payload, uint32_t length) {
    /* A node of another shard may have taken a dead node's address. */
    int heir = sim.processes[NODE(to)].state == DEAD && sim_chance(50) ? (int)sim_pick(sim.nodes_count) : to;
    if (sim.nodes[heir].shard != sim.nodes[to].shard) to = heir;
    struct packet *packet = send(from, to, OUTBOUND, MODULE);
    if (!packet) return;
    KW_ASSERT(length <= PAYLOAD_MAX);
    packet->module_type = type;
    packet->length = length;
    memcpy(packet->payload, payload, length);
}

void bus_broadcast(int nth) {
    for (int to = 0; to < (int)sim.nodes_count; to++) (void)send(nth, to, OUTBOUND, PONG);
}

void bus_claim_stale(int nth) {
    struct node_table *table = table_of(nth);
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        if (table_of(i)->current_epoch > table->current_epoch) table->current_epoch = table_of(i)->current_epoch;
    }
    table->epochs[nth] = sim.nodes[nth].stale_epoch = ++table->current_epoch;
    sim_trace("* node %d makes a stale claim, epoch %llu", nth, (unsigned long long)table->current_epoch);
    bus_claim(nth);
}

void bus_claim(int nth) {
    for (int to = 0; to < (int)sim.nodes_count; to++) {
        connections[nth][to].is_open = to != nth && sim.processes[NODE(to)].state != DEAD;
        struct packet *packet = send(nth, to, OUTBOUND, PONG);
        if (packet) packet->slots = shard_slots(sim.nodes[nth].shard);
        for (packet = queues[nth][to][OUTBOUND].first; packet; packet = packet->next) packet->sent_ms = 0;
    }
}

/* ---- Received packets */

static bool is_unclaimed(const struct node_table *table, int slot) {
    return table->owners[slot] == NONE || table->unclaimed >> slot & 1;
}

/* clusterUpdateSlotsConfigWith() */
static void apply_claim(int nth, int claimant, uint64_t epoch, slot_mask slots) {
    struct node_table *table = table_of(nth);
    int master = table->masters[nth], own_primary = master == NONE ? nth : master;
    slot_mask taken = 0, lost = 0; /* from this node's primary, and from this node */
    if (claimant == nth) return;
    for (int slot = 0; slot < SLOTS; slot++) {
        slot_mask bit = 1U << slot;
        int owner = table->owners[slot];
        if (owner == claimant) table->unclaimed = slots & bit ? table->unclaimed & ~bit : table->unclaimed | bit;
        if (owner == claimant || !(slots & bit) || table->importing & bit) continue;
        if (!is_unclaimed(table, slot) && table->epochs[owner] >= epoch) continue;
        if (owner == nth) lost |= bit;
        if (owner == own_primary) taken |= bit;
        table->owners[slot] = claimant;
        table->unclaimed &= ~bit;
    }
    int grandmaster = master == NONE ? NONE : table->masters[master];
    if (taken && taken == slots && !table_slots(nth, own_primary))
        table_follow(nth, claimant);
    else if (grandmaster != NONE && grandmaster != nth)
        table_follow(nth, grandmaster);
    else
        node_delete_keys(nth, lost);
}

/* Tells the sender of an outdated claim who has the slots. */
static void correct_claim(int nth, int sender, const struct packet *packet) {
    const struct node_table *table = table_of(nth);
    for (int slot = 0; slot < SLOTS; slot++) {
        int owner = table->owners[slot];
        if (!(packet->slots >> slot & 1) || owner == sender || is_unclaimed(table, slot)) continue;
        if (table->epochs[owner] <= packet->epoch) continue;
        struct packet *update = send(nth, sender, OUTBOUND, UPDATE);
        if (!update) return;
        update->owner = owner;
        update->owner_epoch = table->epochs[owner];
        update->owner_slots = table_slots(nth, owner) & ~table->unclaimed;
        return;
    }
}

static void on_heartbeat(int nth, int sender, const struct packet *packet) {
    struct node_table *table = table_of(nth);
    bool is_primary = packet->master == NONE;
    if (!is_primary && table->masters[sender] == NONE) table_assign(nth, table_slots(nth, sender), NONE);
    table->masters[sender] = packet->master;
    bool differs = table_slots(nth, is_primary ? sender : packet->master) != packet->slots;
    if (differs && is_primary) apply_claim(nth, sender, packet->epoch, packet->slots);
    if (differs) correct_claim(nth, sender, packet);
    bool collides = is_primary && table->masters[nth] == NONE && packet->epoch == table->epochs[nth];
    if (!collides || strcmp(sim.nodes[sender].id, sim.nodes[nth].id) < 0) return;
    table->epochs[nth] = ++table->current_epoch;
    sim_trace("  node %d resolves a collision, epoch %llu", nth, (unsigned long long)table->current_epoch);
}

/* clusterProcessPacket() */
static void process(int nth, int sender, enum direction direction, const struct packet *packet) {
    struct node_table *table = table_of(nth);
    struct connection *connection = &connections[nth][sender];
    connection->heard_ms = sim.now_ms;
    if (packet->current_epoch > table->current_epoch) table->current_epoch = packet->current_epoch;
    if (packet->epoch > table->epochs[sender]) table->epochs[sender] = packet->epoch;
    if (packet->type == PING) (void)send(nth, sender, INBOUND, PONG);
    if (direction == INBOUND) connection->ping_ms = 0;
    if (direction == INBOUND) connection->pong_ms = sim.now_ms;
    if (packet->type == MODULE) {
        host_receive(nth, sender, packet->module_type, packet->payload, packet->length);
    } else if (packet->type != UPDATE) {
        on_heartbeat(nth, sender, packet);
    } else if (packet->owner_epoch > table->epochs[packet->owner]) {
        table->masters[packet->owner] = NONE;
        table->epochs[packet->owner] = packet->owner_epoch;
        apply_claim(nth, packet->owner, packet->owner_epoch, packet->owner_slots);
    }
}

static bool is_readable(int nth, int sender, enum direction direction) {
    const struct packet *packet = queues[sender][nth][direction].first;
    return packet && packet->due_ms <= sim.now_ms && is_written(sender, packet) && nodes_are_connected(nth, sender);
}

static void read_connection(int nth, int sender, enum direction direction) {
    struct queue *queue = &queues[sender][nth][direction];
    while (is_readable(nth, sender, direction)) {
        struct packet packet = *queue->first;
        release(queue->first);
        queue->first = packet.next;
        if (!queue->first) queue->last = NULL;
        process(nth, sender, direction, &packet);
    }
}

static void on_readable(int nth, int sender, uint64_t b) {
    enum direction direction = (enum direction)b;
    if (sim.processes[NODE(nth)].state != RUNNING || !is_readable(nth, sender, direction)) return;
    if (sim.nodes[nth].loading) {
        sim_post(NONE, 5, on_readable, nth, sender, direction);
        return;
    }
    host_wake(nth);
    read_connection(nth, sender, direction);
    host_sleep(nth);
}

void bus_read_some(int nth) {
    for (unsigned i = 0; i < 2 * sim.nodes_count && !sim.nodes[nth].loading; i++)
        read_connection(nth, (int)sim_pick(sim.nodes_count), sim_pick(2));
}

void bus_resume(int nth, unsigned max_delay_ms) {
    for (int peer = 0; peer < (int)sim.nodes_count; peer++) {
        for (unsigned direction = OUTBOUND; direction <= INBOUND; direction++) {
            if (queues[peer][nth][direction].first)
                sim_post(NONE, sim_pick(max_delay_ms), on_readable, nth, peer, direction);
            if (queues[nth][peer][direction].first) sim_post(NONE, 1 + sim_pick(3), on_readable, peer, nth, direction);
        }
    }
}

/* ---- Heartbeats */

static void ping(int nth, int peer) {
    connections[nth][peer].ping_ms = sim.now_ms;
    (void)send(nth, peer, OUTBOUND, PING);
}

/* clusterCron() */
void bus_tick(int nth) {
    int chosen = sim_pick(10) == 0 ? (int)sim_pick(sim.nodes_count) : NONE;
    for (int peer = 0; peer < (int)sim.nodes_count; peer++) {
        struct connection *connection = &connections[nth][peer];
        if (peer == nth) continue;
        if (!connection->is_open) {
            connection->is_open = sim.processes[NODE(peer)].state != DEAD && nodes_are_connected(nth, peer);
            ping(nth, peer);
        } else if (!connection->ping_ms) {
            if (peer == chosen || sim.now_ms - connection->pong_ms > PING_MS) ping(nth, peer);
        } else if (sim.now_ms - connection->ping_ms > 2 * PING_MS && sim.now_ms - connection->heard_ms > PING_MS) {
            bus_close(nth, peer, true);
            if (!nodes_are_connected(nth, peer)) discard(nth, peer, OUTBOUND, false);
        }
    }
}

void bus_start(void) {
    memset(queues, 0, sizeof(queues));
    free_packets = NULL;
    packet_count = 0;
    for (int nth = 0; nth < (int)sim.nodes_count; nth++) {
        struct node_table *table = table_of(nth);
        table->current_epoch = sim.shards;
        table_assign(nth, ~0U, NONE);
        for (int i = 0; i < (int)sim.nodes_count; i++) {
            int shard = sim.nodes[i].shard, primary = sim.primary[shard];
            connections[nth][i] = (struct connection){.is_open = i != nth, .pong_ms = sim.now_ms - sim_pick(PING_MS)};
            table->masters[i] = i == primary ? NONE : primary;
            table->epochs[i] = i == nth && i != primary ? 0 : (uint64_t)shard + 1;
            table_assign(nth, shard_slots(shard), primary);
        }
    }
}
