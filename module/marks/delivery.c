/*
 * A link of the bus keeps its order. So once per iteration of the event loop, a node that has published sends a probe
 * to the channels' nodes, which echo it. The probe has the last number of a seal, and that becomes the limit.
 *
 * Without this:
 *
 *   1. A script on shard A publishes 1, and its client gets the reply.
 *   2. That client, or one that has read the script's write, sends PUBLISH 2 to the channel's node.
 *   3. That node is busy, and then reads its client before the bus. Subscribers get 2 and then 1.
 *
 * All writes of this node wait with the message. A peer that is silent for MAX_WAIT_US is therefore not awaited until
 * it responds again.
 */
#include "module/marks/delivery.h"

#include <string.h>
#include <sys/param.h>
#include <sys/queue.h>

#include "cluster/node_list.h"
#include "module/lib/reply.h"
#include "module/marks/batches.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/event_markers.h"
#include "module/server/node_table.h"

enum { MESSAGE_PROBE = 201, MESSAGE_ECHO = 202 };
enum { PROBE_SERIAL, PROBE_NUMBER, PROBE_FIELDS };
enum {
    MAX_WAIT_US = 500 * 1000,
    REFRESH_US = 100 * 1000, /* of the peers, while clients publish */
    MAX_PEERS = 1024,
};

/* Another node that has channels. */
struct peer {
    char id[RM_NODE_ID_LEN + 1];
    uint64_t serial, number; /* of its last echo */
    uint64_t waiting_us;     /* since when an echo has been due */
    bool is_silent;
};

/* A connection that has sent KW.DELIVERED. */
struct watcher {
    LIST_ENTRY(watcher) entry;
    uint64_t client_id, worker;
    uint64_t awaited, reported; /* numbers of seals */
    rm_blocked *blocked;        /* or NULL */
};

static struct kw_seal_rule *const rule = &kw_batches_rule;

static bool is_cluster;
static struct peer peers[MAX_PEERS];
static size_t peer_count;
static uint64_t refreshed_us;
static uint64_t limit;       /* see kw_delivery_limit() */
static uint64_t sent_serial; /* of the last probe */
static bool needs_probe;     /* a message has no probe behind it yet */
static bool may_be_queued;   /* a batch was open at the last probe, so its PUBLISH may still wait for EXEC */
static LIST_HEAD(, watcher) watchers;

uint64_t kw_delivery_limit(void) {
    return limit;
}

/* ---- Watchers */

static uint64_t delivered_number(void) {
    return limit ? limit : rule->last;
}

static bool has_news(const struct watcher *watcher) {
    return watcher->reported < watcher->awaited && watcher->reported < delivered_number();
}

static struct watcher *find_watcher(uint64_t client_id) {
    struct watcher *watcher = LIST_FIRST(&watchers);
    while (watcher && watcher->client_id != client_id) watcher = LIST_NEXT(watcher, entry);
    return watcher;
}

/* The server frees the handle only after this, also if the client is gone. */
static void unblock(struct watcher *watcher) {
    if (watcher->blocked) rm.UnblockClient(watcher->blocked, NULL);
    watcher->blocked = NULL;
}

void kw_delivery_expect(uint64_t worker, uint64_t number) {
    for (struct watcher *watcher = LIST_FIRST(&watchers); watcher; watcher = LIST_NEXT(watcher, entry))
        if (watcher->worker == worker) watcher->awaited = number;
}

void kw_delivery_forget_client(uint64_t client_id) {
    struct watcher *watcher = find_watcher(client_id);
    if (!watcher) return;
    unblock(watcher);
    LIST_REMOVE(watcher, entry);
    rm.Free(watcher);
}

static int reply_with_report(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    struct watcher *watcher = find_watcher(rm.GetClientId(context));
    if (watcher) watcher->reported = delivered_number();
    const char *own_id = kw_node_table_own_id();
    char report[KW_REPORT_FIELDS * sizeof(uint64_t)];
    kw_seal_wire_put(report, KW_REPORT_NODE, own_id[0] ? kw_seal_wire_node(own_id) : 0);
    kw_seal_wire_put(report, KW_REPORT_EPOCH, rule->epoch);
    kw_seal_wire_put(report, KW_REPORT_NUMBER, delivered_number());
    return rm.ReplyWithStringBuffer(context, report, sizeof(report));
}

int kw_delivery_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t worker, client_id = rm.GetClientId(context);
    struct watcher *watcher = find_watcher(client_id);
    if (!watcher && !kw_server_client_is_authenticated(context))
        return rm.ReplyWithError(context, KW_NOT_AUTHENTICATED);
    if (argc != 2) return rm.WrongArity(context);
    if (!kw_string_to_number(argv[1], UINT64_MAX, &worker)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (!watcher) {
        watcher = rm.Alloc(sizeof(*watcher));
        *watcher = (struct watcher){.client_id = client_id, .worker = worker, .awaited = rule->last};
        LIST_INSERT_HEAD(&watchers, watcher, entry);
    }
    if (has_news(watcher) || rm.GetContextFlags(context) & RM_DENIES_BLOCKING)
        return reply_with_report(context, argv, argc);
    unblock(watcher); /* the server itself may have ended the previous call */
    watcher->blocked = rm.BlockClient(context, reply_with_report, NULL, NULL, 0);
    return RM_OK;
}

/* ---- Peers */

static struct peer *find_peer(const char *id) {
    for (size_t i = 0; i < peer_count; i++)
        if (memcmp(peers[i].id, id, RM_NODE_ID_LEN) == 0) return &peers[i];
    return NULL;
}

/* Returns KW_SLOT_COUNT if the node has no slot. */
static unsigned lowest_slot(struct kw_node_line line) {
    unsigned lowest = KW_SLOT_COUNT;
    for (struct kw_node_slots entry; kw_node_list_next_slots(&line.slots, &entry) == KW_NODE_LIST_OK;)
        if (entry.kind == KW_NODE_SLOTS_OWNED) lowest = MIN(lowest, entry.first);
    return lowest;
}

/* Reads the next node with slots. Returns its lowest one, or KW_SLOT_COUNT at the end. */
static unsigned next_owner(struct kw_arg *text, struct kw_node_line *line) {
    for (enum kw_node_list_status status; (status = kw_node_list_next(text, line)) != KW_NODE_LIST_END;) {
        unsigned slot =
            status == KW_NODE_LIST_OK && line->id.len == RM_NODE_ID_LEN ? lowest_slot(*line) : KW_SLOT_COUNT;
        if (slot < KW_SLOT_COUNT) return slot;
    }
    return KW_SLOT_COUNT;
}

/* Moves the peer to the end of the first `kept` ones. A new one has missed the earlier probes, so it owes no echo. */
static void keep_peer(const char *id, size_t kept) {
    struct peer *peer = find_peer(id);
    if (!peer) {
        if (peer_count < MAX_PEERS) peer_count++;
        peer = &peers[peer_count - 1];
        *peer = (struct peer){.serial = sent_serial};
        memcpy(peer->id, id, RM_NODE_ID_LEN);
    }
    struct peer displaced = peers[kept];
    peers[kept] = *peer;
    *peer = displaced;
}

/* Unless the channels are spread, they are all on the owner of the lowest slot: see proxy/pubsub/lane.c. */
static void refresh_peers(bool is_spread) {
    struct kw_arena arena = {0};
    struct kw_text nodes = kw_reply_string(kw_server_call_copy(&arena, rm.Call(kw_context, "CLUSTER", "c", "NODES")));
    struct kw_node_line line;
    unsigned lowest = KW_SLOT_COUNT, slot;
    for (struct kw_arg rest = {nodes.data, nodes.len}; (slot = next_owner(&rest, &line)) < KW_SLOT_COUNT;)
        lowest = MIN(lowest, slot);

    size_t kept = 0;
    for (struct kw_arg rest = {nodes.data, nodes.len}; (slot = next_owner(&rest, &line)) < KW_SLOT_COUNT;) {
        bool is_other = !kw_node_list_has_flag(&line, "myself") && !kw_node_list_has_flag(&line, "fail");
        if (is_other && (is_spread || slot == lowest) && kept < MAX_PEERS) keep_peer(line.id.data, kept++);
    }
    peer_count = kept;
    kw_arena_deinit(&arena);
}

/* ---- Probes */

static void raise_limit(void) {
    uint64_t number = UINT64_MAX;
    bool is_waiting = false;
    for (const struct peer *peer = peers; peer < peers + peer_count; peer++) {
        if (peer->is_silent) continue;
        number = MIN(number, peer->number);
        is_waiting |= needs_probe || peer->serial < sent_serial;
    }
    limit = is_waiting && limit ? MAX(limit, number) : 0;
    for (struct watcher *watcher = LIST_FIRST(&watchers); watcher; watcher = LIST_NEXT(watcher, entry))
        if (has_news(watcher)) unblock(watcher);
}

static void await_probe(void) {
    bool is_outdated = kw_server_clock_us() - refreshed_us >= 2ULL * REFRESH_US;
    bool has_peer = is_outdated;
    for (size_t i = 0; i < peer_count && !has_peer; i++) has_peer = !peers[i].is_silent;
    needs_probe = true;
    if (has_peer && !limit) limit = rule->last;
}

void kw_delivery_note_message(struct kw_text channel) {
    if (is_cluster && !kw_text_equals(channel, KW_TEXT(KW_MARKER_CHANNEL)) && !kw_context_is_replica()) await_probe();
}

/* The filter sees a PUBLISH when it is queued, and its EXEC can arrive after the probe has left. */
void kw_delivery_on_batch_end(void) {
    if (may_be_queued) await_probe();
}

static void send_probes(uint64_t now_us) {
    char probe[PROBE_FIELDS * sizeof(uint64_t)];
    kw_seal_wire_put(probe, PROBE_SERIAL, sent_serial + 1);
    kw_seal_wire_put(probe, PROBE_NUMBER, rule->last);
    for (struct peer *peer = peers; peer < peers + peer_count; peer++) {
        if (peer->serial == sent_serial) peer->waiting_us = now_us;
        rm.SendClusterMessage(kw_context, peer->id, MESSAGE_PROBE, probe, sizeof(probe));
    }
    sent_serial++;
    needs_probe = false;
    may_be_queued = rule->any.open > 0;
}

void kw_delivery_before_sleep(bool is_spread) {
    if (rule->any.open == 0) may_be_queued = false;
    if (!needs_probe && !limit) return;
    uint64_t now_us = kw_server_clock_us();
    if (now_us - refreshed_us >= REFRESH_US && !kw_context_is_busy()) {
        refresh_peers(is_spread);
        refreshed_us = now_us;
    }
    if (needs_probe) send_probes(now_us);
    for (struct peer *peer = peers; peer < peers + peer_count; peer++)
        peer->is_silent |= peer->serial < sent_serial && now_us - peer->waiting_us >= MAX_WAIT_US;
    raise_limit();
}

static void on_probe(rm_context *context KW_UNUSED, const char *sender, uint8_t type KW_UNUSED,
                     const unsigned char *payload, uint32_t length) {
    char id[RM_NODE_ID_LEN + 1] = {0}; /* the server needs a terminated string */
    memcpy(id, sender, RM_NODE_ID_LEN);
    rm.SendClusterMessage(kw_context, id, MESSAGE_ECHO, (const char *)payload, length);
}

static void on_echo(rm_context *context KW_UNUSED, const char *sender, uint8_t type KW_UNUSED,
                    const unsigned char *payload, uint32_t length) {
    struct peer *peer = find_peer(sender);
    if (!peer || length != PROBE_FIELDS * sizeof(uint64_t)) return;
    uint64_t serial = kw_seal_wire_get((const char *)payload, PROBE_SERIAL);
    uint64_t number = kw_seal_wire_get((const char *)payload, PROBE_NUMBER);
    if (serial <= peer->serial || serial > sent_serial || number > rule->last) return;
    peer->serial = serial;
    peer->number = number;
    peer->waiting_us = kw_server_clock_us();
    peer->is_silent = false;
    raise_limit();
}

void kw_delivery_init(rm_context *context) {
    is_cluster = rm.GetContextFlags(context) & RM_IS_CLUSTER && rm.RegisterClusterMessageReceiver;
    if (!is_cluster) return;
    rm.RegisterClusterMessageReceiver(context, MESSAGE_PROBE, on_probe);
    rm.RegisterClusterMessageReceiver(context, MESSAGE_ECHO, on_echo);
}
