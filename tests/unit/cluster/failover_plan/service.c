/*
 * The simulated metadata service: three nodes that run the real failover code on a fake Raft node, prober, timers and
 * clock. Entries are committed in a single order. A partitioned leader learns late that it was deposed, and its pending
 * entries may or may not have been committed.
 *
 * The failure detector is copied from cluster/nodes/failure_detector.c.
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/safety_times.h"
#include "base/str.h"
#include "cluster/nodes/failure_detector.h"
#include "cluster/nodes/server_module.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/failover.h"
#include "meta/failover/vote_sender.h"
#include "meta/machine/machine.h"
#include "meta/state/entry.h"
#include "meta/state/map_internal.h"
#include "raft/node.h"
#include "sim_events.h"

enum { ELECTION_MS = 300 };
enum { RESTARTED_MS = 1500, INFO_MS = 1000, CALLS_MAX = 256, BATCHES_MAX = 1024, WAITERS_MAX = 8, LOG_MAX = 1024 };

/* ---- Fake Raft node and prober */

/* A metadata node's view of a Redis node. */
struct peer_state {
    struct kw_probe probe;
    bool watched, linked, refused;
    bool broken;         /* the connection has lost a command, so it delivers no later one */
    unsigned run;        /* of the connected process */
    unsigned connection; /* unique across all metadata nodes */
    uint64_t last_reply_ms, added_ms, restarted_ms;
    uint64_t to_ms, from_ms; /* last delivery times, which keep messages in order */
};

struct kw_failure_detector {
    struct kw_raft_node *owner;
    struct kw_failure_detector_options options;
    struct peer_state peer_states[NODES_MAX];
};

struct waiter {
    kw_raft_node_done *done;
    void *ctx;
};

struct kw_raft_node {
    int nth;
    bool leads, partitioned;
    uint64_t froze_ms, replaced_ms;
    struct kw_meta_state *state;
    unsigned applied;
    struct kw_failover *failover;
    struct kw_failure_detector prober;
    struct kw_str vote;
    uint64_t fenced[PROXIES]; /* operation version that each proxy has acknowledged */
    struct waiter reads[WAITERS_MAX];
};

static struct kw_raft_node metas[METAS];

/* ---- Raft log */

/* The records submitted in one loop iteration, which form one log entry. */
struct batch {
    enum { FREE, OPEN, SENT, SETTLED } state;
    int meta;
    unsigned run, count;
    uint64_t term;
    struct kw_str entry;
    struct waiter waiters[WAITERS_MAX];
    struct kw_meta_record_result results[WAITERS_MAX];
};

static struct batch batches[BATCHES_MAX];
static unsigned batch_count;
static struct kw_str entries[LOG_MAX];
static unsigned log_count;
static uint64_t term;
static struct kw_meta_state *committed; /* all committed entries applied */

static bool is_running(int meta) {
    return sim.processes[META(meta)].state == RUNNING;
}

static struct kw_failover_op checked_op;
static uint64_t checked_version; /* 0: no failover */

/*
 * Each leader checks what it proposes. This checks the committed sequence across all leaders. It runs for each record,
 * because one entry can end a failover and begin the next.
 */
static void check_transition(void *ctx KW_UNUSED, unsigned nth KW_UNUSED,
                             const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_pages_table_item item;
    struct kw_failover_op before = checked_op;
    const struct kw_pages_table *table = kw_meta_state_table(committed, KW_META_OPERATIONS);
    bool exists = kw_pages_table_get(table, KW_FAILOVER_KEY, sizeof(KW_FAILOVER_KEY) - 1, &item);
    uint64_t version = exists ? item.version : 0;
    if (version == checked_version) return;
    if (exists) KW_ASSERT(kw_failover_op_parse(&checked_op, item.value, item.value_len));
    KW_ASSERT(kw_failover_op_may_follow(checked_version ? &before : NULL, exists ? &checked_op : NULL));
    checked_version = version;
}

static void note_op(void) {
    struct kw_pages_table_item item;
    const struct kw_pages_table *table = kw_meta_state_table(committed, KW_META_OPERATIONS);
    bool exists = kw_pages_table_get(table, KW_FAILOVER_KEY, sizeof(KW_FAILOVER_KEY) - 1, &item);
    uint64_t version = exists ? item.version : 0;
    if (version == sim.op_version) return;
    bool fresh = !sim.op_version;
    sim.op_version = version;
    if (exists) KW_ASSERT(kw_failover_op_parse(&sim.op, item.value, item.value_len));
    sim_trace("  = %.*s", exists ? (int)item.value_len : 12, exists ? (const char *)item.value : "no operation");
    if (fresh) sim.begun++;
    if (fresh) sim.op_began_ms = sim.now_ms;
    sim.steps = fresh ? 1 : sim.steps + 1;
    check_record();
}

static void note_map(void) {
    struct kw_map *map = kw_meta_state_map(committed);
    if (map == sim.map) return;
    kw_map_unref(sim.map);
    sim.map = kw_map_ref(map);
    check_map();
}

/* Commits an entry. Followers apply it only once elected, since until then they just probe a fixed set of nodes. */
static void commit(const struct kw_str *entry) {
    KW_ASSERT(log_count < LOG_MAX);
    kw_str_append(&entries[log_count++], entry->data, entry->len);
    KW_ASSERT(kw_meta_machine_apply(committed, log_count, entry->data, entry->len, check_transition, NULL) == 0);
    uint64_t op = sim.op_version;
    const struct kw_map *map = sim.map;
    note_map();
    note_op();
    if (op != sim.op_version || map != sim.map) proxies_push();
    sim_fault_point();
}

static void store_result(void *ctx, unsigned nth, const struct kw_meta_record_result *result) {
    struct batch *batch = ctx;
    if (batch) batch->results[nth] = *result;
}

/* Applies entries up to `count`. `batch` gets the last entry's results, and is NULL if another node submitted it. */
static bool apply_to(struct kw_raft_node *raft_node, unsigned count, struct batch *batch) {
    bool changed = raft_node->applied < count;
    while (raft_node->applied < count) {
        const struct kw_str *entry = &entries[raft_node->applied++];
        struct batch *submitted = raft_node->applied == log_count ? batch : NULL;
        KW_ASSERT(kw_meta_machine_apply(raft_node->state, raft_node->applied, entry->data, entry->len, store_result,
                                        submitted) == 0);
    }
    return changed;
}

static bool apply(struct kw_raft_node *raft_node, struct batch *batch) {
    return apply_to(raft_node, log_count, batch);
}

static void catch_up(int nth, int force, uint64_t b KW_UNUSED) {
    if (apply(&metas[nth], NULL) || force) kw_failover_update(metas[nth].failover);
}

static void complete_batch(struct batch *batch, int code) {
    batch->state = SETTLED;
    for (unsigned i = 0; i < batch->count; i++) {
        struct waiter *waiter = &batch->waiters[i];
        if (waiter->done) waiter->done(waiter->ctx, code, code ? NULL : &batch->results[i]);
    }
}

static void in_doubt(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    if (batches[nth].state != SETTLED) complete_batch(&batches[nth], KW_EINDOUBT);
}

static void on_majority(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    struct batch *batch = &batches[nth];
    if (batch->state != SENT || batch->term != term) return;
    if (!is_running(batch->meta)) {
        sim_post(NONE, 10, on_majority, nth, 0, 0); /* the next election decides */
        return;
    }
    commit(&batch->entry);
    apply(&metas[batch->meta], batch);
    complete_batch(batch, 0);
    kw_failover_update(metas[batch->meta].failover);
}

static void send_batch(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    struct batch *batch = &batches[nth];
    kw_entry_end(&batch->entry, batch->count);
    batch->state = SENT;
    if (batch->term == term) {
        sim_post(NONE, 1 + sim_delay_ms(), on_majority, nth, 0, 0);
    } else {
        sim_post(META(batch->meta), sim_pick(300), in_doubt, nth, 0, 0);
    }
}

/* ---- Leadership */

/* Commits a random prefix of the old leader's pending entries. */
static void resolve_pending(void) {
    bool lost = false;
    for (unsigned i = 0; i < batch_count; i++) {
        struct batch *batch = &batches[i];
        if (batch->state != SENT || batch->term != term) continue;
        lost = lost || sim_pick(2);
        if (!lost) commit(&batch->entry);
        batch->term = UINT64_MAX; /* can no longer commit */
        sim_post(META(batch->meta), sim_pick(20), in_doubt, (int)i, 0, 0);
    }
}

static void step_down(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    if (sim.leader == nth || !metas[nth].leads) return;
    metas[nth].leads = false;
    kw_failover_update(metas[nth].failover);
}

/* Elects node ID `preferred`, or any node if it is 0. The new leader starts before applying all committed entries. */
static void elect(int a KW_UNUSED, int force, uint64_t preferred) {
    int old = sim.leader, next = preferred ? (int)preferred - 1 : (int)sim_pick(METAS);
    if (!force && old != NONE && is_running(old) && metas[old].leads) return;
    if (!is_running(next) || next == old) {
        sim_post(NONE, sim_pick(100), elect, 0, force, 0);
        return;
    }
    unsigned known = log_count > 3 ? log_count - sim_pick(3) : log_count;
    resolve_pending();
    term++;
    sim.leader = next;
    sim_trace("* metadata node %d leads", next);
    if (old != NONE) metas[old].replaced_ms = sim.now_ms;
    if (old != NONE) sim_post(META(old), sim_pick(4), step_down, old, 0, 0);
    metas[next].leads = true;
    memset(metas[next].fenced, 0, sizeof(metas[next].fenced));
    apply_to(&metas[next], known, NULL);
    kw_failover_update(metas[next].failover);
    sim_post(META(next), 1 + sim_pick(4), catch_up, next, 1, 0);
    proxies_push();
}

void leader_transfer(void) {
    sim_post(NONE, 0, elect, 0, 1, 0);
}

int __wrap_kw_raft_node_members_transfer_leadership(struct kw_raft_node *raft_node, uint64_t id,
                                                    kw_raft_node_done *done, void *ctx);
int __wrap_kw_raft_node_members_transfer_leadership(struct kw_raft_node *raft_node, uint64_t id,
                                                    kw_raft_node_done *done, void *ctx) {
    (void)raft_node, (void)done, (void)ctx;
    if (is_running((int)id - 1)) sim_post(NONE, sim_pick(10), elect, 0, 1, id);
    return 0;
}

static void leader_lost(int nth) {
    if (sim.leader == nth) sim_post(NONE, ELECTION_MS + sim_pick(ELECTION_MS), elect, 0, 0, 0);
}

void leader_fenced(int proxy, uint64_t version) {
    if (sim.leader == NONE || !is_running(sim.leader)) return;
    metas[sim.leader].fenced[proxy] = version;
    kw_failover_update(metas[sim.leader].failover);
}

static bool are_fenced(void *ctx, uint64_t version) {
    const struct kw_raft_node *raft_node = ctx;
    for (int i = 0; i < PROXIES; i++) {
        if (raft_node->fenced[i] != version) return false;
    }
    return true;
}

static void on_request_done(void *ctx KW_UNUSED, const char *error) {
    sim.replied++;
    sim.succeeded += !error;
    sim_trace("  reply: %s", error ? error : "OK");
}

void leader_request_failover(int from, int to, bool force) {
    if (sim.leader == NONE || !is_running(sim.leader)) return;
    sim_trace("* failover of %d to %d is requested%s", from, to, force ? ", forced" : "");
    sim.requested++;
    kw_failover_manual_request(metas[sim.leader].failover, sim.nodes[from].id, to == NONE ? NULL : sim.nodes[to].id,
                               force, on_request_done, NULL);
}

/* ---- Raft node API */

int __wrap_kw_raft_node_requests_submit(struct kw_raft_node *at, const struct kw_meta_record *record,
                                        kw_raft_node_done *done, void *ctx);
static int submit(struct kw_raft_node *raft_node, const struct kw_meta_record *record, kw_raft_node_done *done,
                  void *ctx) {
    struct batch *batch = batch_count ? &batches[batch_count - 1] : NULL;
    if (!raft_node->leads) return KW_ENOTLEADER;
    if (!batch || batch->state != OPEN || batch->meta != raft_node->nth) {
        KW_ASSERT(batch_count < BATCHES_MAX);
        batch = &batches[batch_count];
        batch->state = OPEN;
        batch->meta = raft_node->nth;
        batch->run = sim.processes[META(raft_node->nth)].run;
        batch->count = 0;
        batch->term = sim.leader == raft_node->nth ? term : UINT64_MAX;
        kw_entry_begin(&batch->entry, 0);
        sim_post(META(raft_node->nth), 0, send_batch, (int)batch_count++, 0, 0);
    }
    KW_ASSERT(batch->count < WAITERS_MAX);
    kw_meta_record_encode(&batch->entry, record);
    batch->waiters[batch->count++] = (struct waiter){done, ctx};
    return 0;
}

int __wrap_kw_raft_node_requests_submit(struct kw_raft_node *at, const struct kw_meta_record *record,
                                        kw_raft_node_done *done, void *ctx) {
    return submit(at, record, done, ctx);
}

/* Completes a linearizable read after a round trip to a quorum. */
static void on_read(int nth, int round, uint64_t slot) {
    struct waiter read = metas[nth].reads[slot];
    bool leads = sim.leader == nth;
    if (!leads && round == 0) {
        sim_post(META(nth), sim_pick(300), on_read, nth, 1, slot);
        return;
    }
    metas[nth].reads[slot].done = NULL;
    if (leads && apply(&metas[nth], NULL)) sim_post(META(nth), 0, catch_up, nth, 1, 0);
    read.done(read.ctx, leads ? 0 : KW_ENOTLEADER, NULL);
}

int __wrap_kw_raft_node_requests_read(struct kw_raft_node *raft_node, kw_raft_node_done *done, void *ctx);
int __wrap_kw_raft_node_requests_read(struct kw_raft_node *raft_node, kw_raft_node_done *done, void *ctx) {
    unsigned slot = 0;
    if (!raft_node->leads) return KW_ENOTLEADER;
    while (slot < WAITERS_MAX && raft_node->reads[slot].done) slot++;
    KW_ASSERT(slot < WAITERS_MAX);
    raft_node->reads[slot] = (struct waiter){done, ctx};
    sim_post(META(raft_node->nth), sim_delay_ms(), on_read, raft_node->nth, 0, slot);
    return 0;
}

void *__wrap_kw_raft_node_state(const struct kw_raft_node *raft_node);
void *__wrap_kw_raft_node_state(const struct kw_raft_node *raft_node) {
    return raft_node->state;
}

enum kw_raft_node_role __wrap_kw_raft_node_role(const struct kw_raft_node *raft_node);
enum kw_raft_node_role __wrap_kw_raft_node_role(const struct kw_raft_node *raft_node) {
    return raft_node->leads ? KW_ROLE_LEADER : KW_ROLE_FOLLOWER;
}

void __wrap_kw_raft_node_stats(struct kw_raft_node *raft_node, struct kw_raft_node_stats *out);
void __wrap_kw_raft_node_stats(struct kw_raft_node *raft_node, struct kw_raft_node_stats *out) {
    out->id = (uint64_t)raft_node->nth + 1;
    out->member_count = METAS;
    for (unsigned i = 0; i < METAS; i++) {
        out->members[i].voter = true;
        out->members[i].peer.id = i + 1;
    }
}

/* ---- Votes */

static void on_vote(int voter, int leader, uint64_t b KW_UNUSED) {
    const struct kw_arg text = {metas[voter].vote.data, metas[voter].vote.len};
    kw_failover_health_record_vote(metas[leader].failover, (uint64_t)voter + 1, text, 0, kw_arg_of(""));
}

struct kw_vote_sender *__wrap_kw_vote_sender_new(uv_loop_t *loop, struct kw_raft_node *raft_node, const char *secret);
struct kw_vote_sender *__wrap_kw_vote_sender_new(uv_loop_t *loop, struct kw_raft_node *raft_node, const char *secret) {
    (void)loop, (void)secret;
    return (void *)raft_node;
}

void __wrap_kw_vote_sender_follow(struct kw_vote_sender *reporter);
void __wrap_kw_vote_sender_follow(struct kw_vote_sender *reporter) {
    (void)reporter;
}

void __wrap_kw_vote_sender_send(struct kw_vote_sender *to, const struct kw_str *vote, unsigned count,
                                const char *problem);
void __wrap_kw_vote_sender_send(struct kw_vote_sender *to, const struct kw_str *vote, unsigned count,
                                const char *problem) {
    struct kw_raft_node *raft_node = (void *)to;
    (void)count, (void)problem;
    kw_str_clear(&raft_node->vote);
    kw_str_append(&raft_node->vote, vote->data, vote->len);
    if (sim.leader == NONE || sim.leader == raft_node->nth || sim_chance(sim.loss)) return;
    sim_post(META(sim.leader), 1 + sim_delay_ms(), on_vote, raft_node->nth, sim.leader, 0);
}

void __wrap_kw_vote_sender_free(struct kw_vote_sender *reporter);
void __wrap_kw_vote_sender_free(struct kw_vote_sender *reporter) {
    (void)reporter;
}

/* ---- Failure detection */

/* A command or INFO probe that awaits its reply. */
struct call {
    bool used;
    unsigned serial;
    int meta, node;
    bool is_probe, wanted;
    uint64_t sent_ms;
    kw_control_link_reply_fn *fn;
    void *ctx;
    struct kw_str reply; /* in RESP */
};

/* The recent commands, which may outlive their calls. */
enum { REQUESTS = 4096, POSTPONED_MAX = 1024 };
static struct request {
    int node, call;
    unsigned serial, connection;
    bool is_probe;
    int argc;
    struct kw_str words; /* each is null-terminated */
} requests[REQUESTS];
static unsigned request_count;

/* The requests that each paused node has read. */
static struct { unsigned requests[POSTPONED_MAX], count, run; } postponed[NODES_MAX];

static struct call calls[CALLS_MAX];
static unsigned serial;

static struct peer_state *peer_state_of(int meta, int node) {
    return &metas[meta].prober.peer_states[node];
}

static bool is_partitioned(int meta, int node) {
    return metas[meta].partitioned || sim.nodes[node].hidden;
}

static bool is_reachable(int meta, int node) {
    const struct peer_state *peer_state = peer_state_of(meta, node);
    const struct process *process = &sim.processes[NODE(node)];
    return peer_state->linked && !is_partitioned(meta, node) && process->state == RUNNING &&
           peer_state->run == process->run;
}

static enum kw_health health_of(int meta, int node) {
    struct peer_state *peer_state = peer_state_of(meta, node);
    if (is_reachable(meta, node)) peer_state->last_reply_ms = sim.now_ms;
    if (peer_state->refused) return KW_HEALTH_GONE;
    if (peer_state->restarted_ms && sim.now_ms - peer_state->restarted_ms < RESTARTED_MS) return KW_HEALTH_GONE;
    if (!peer_state->last_reply_ms) {
        return sim.now_ms - peer_state->added_ms >= DOWN_AFTER_MS ? KW_HEALTH_UNRESPONSIVE : KW_HEALTH_UNKNOWN;
    }
    return sim.now_ms - peer_state->last_reply_ms >= DOWN_AFTER_MS ? KW_HEALTH_UNRESPONSIVE : KW_HEALTH_UP;
}

static void update_health(int meta, int node, uint64_t b KW_UNUSED) {
    struct peer_state *peer_state = peer_state_of(meta, node);
    if (!peer_state->watched) return;
    enum kw_health health = health_of(meta, node);
    uint64_t since_ms = peer_state->last_reply_ms ? peer_state->last_reply_ms : peer_state->added_ms;
    bool busy = health == KW_HEALTH_UNRESPONSIVE && !is_partitioned(meta, node) && !sim.nodes[node].host_is_down &&
                sim.now_ms - since_ms < BUSY_TIMEOUT_MS;
    if (busy && !peer_state->probe.busy)
        sim_post(META(meta), since_ms + BUSY_TIMEOUT_MS - sim.now_ms, update_health, meta, node, 0);
    if (health == peer_state->probe.health && busy == peer_state->probe.busy) return;
    peer_state->probe.health = health;
    peer_state->probe.busy = busy;
    metas[meta].prober.options.on_update(metas[meta].prober.options.ctx, &peer_state->probe);
}

/* The result borrows the text. No command of a failover returns an array. */
static redisReply parse_reply(struct kw_str *text) {
    char type = text->data[0], *line = text->data + 1;
    long long number = strtoll(line, NULL, 10);
    if (type == ':') return (redisReply){.type = REDIS_REPLY_INTEGER, .integer = number};
    if (type == '$' && number < 0) return (redisReply){.type = REDIS_REPLY_NIL};
    if (type == '$')
        return (redisReply){.type = REDIS_REPLY_STRING, .str = strchr(line, '\n') + 1, .len = (size_t)number};
    *strchr(line, '\r') = '\0';
    return (redisReply){.type = type == '+' ? REDIS_REPLY_STATUS : REDIS_REPLY_ERROR, .str = line, .len = strlen(line)};
}

/* Completes the call. `lost` means that the connection closed. */
static void complete_call(struct call *call, bool lost) {
    struct peer_state *peer_state = peer_state_of(call->meta, call->node);
    redisReply reply = lost ? (redisReply){0} : parse_reply(&call->reply);
    struct kw_node_info info;
    call->used = false;
    if (!call->is_probe) {
        if (call->fn) call->fn(call->ctx, lost ? NULL : &reply);
        return;
    }
    if (call->wanted) peer_state->probe.queried_ms = 0;
    if (reply.type != REDIS_REPLY_STRING) return;
    KW_ASSERT(kw_node_info_parse(&info, reply.str, reply.len));
    const char *before = peer_state->probe.info.run_id;
    if (before[0] && strcmp(before, info.run_id) != 0) {
        peer_state->restarted_ms = sim.now_ms;
        sim_post(META(call->meta), RESTARTED_MS + sim_pick(50), update_health, call->meta, call->node, 0);
    }
    bool replica = kw_node_info_is_replica(&info), unlinked = replica && strcmp(info.link, "up") != 0;
    bool notify = call->wanted || info.lease != peer_state->probe.info.lease;
    if (replica || info.lease != KW_LEASE_OFF) peer_state->restarted_ms = 0;
    if (!unlinked || !peer_state->probe.unlinked_ms) peer_state->probe.unlinked_ms = unlinked ? call->sent_ms : 0;
    peer_state->probe.info = info;
    peer_state->probe.info_ms = call->sent_ms;
    peer_state->probe.clock_ahead_us = info.time_us - (long long)sim.now_ms * 1000;
    update_health(call->meta, call->node, 0);
    if (notify) metas[call->meta].prober.options.on_update(metas[call->meta].prober.options.ctx, &peer_state->probe);
}

static event_fn refresh_link;

static void lose_link(int meta, int node, uint64_t b KW_UNUSED) {
    struct peer_state *peer_state = peer_state_of(meta, node);
    if (!peer_state->linked) return;
    peer_state->linked = peer_state->broken = false;
    peer_state->to_ms = 0; /* the next connection may overtake this one */
    for (unsigned i = 0; i < CALLS_MAX; i++) {
        if (calls[i].used && calls[i].meta == meta && calls[i].node == node) complete_call(&calls[i], true);
    }
    sim_post(META(meta), 1 + sim_pick(100), refresh_link, meta, node, 0);
}

static void on_reply(int nth, int expected, uint64_t b KW_UNUSED) {
    struct call *call = &calls[nth];
    if (!call->used || (int)call->serial != expected) return;
    sim_fault_point();
    complete_call(call, false);
}

static void on_timeout(int nth, int expected, uint64_t b KW_UNUSED) {
    struct call *call = &calls[nth];
    if (call->used && (int)call->serial == expected) lose_link(call->meta, call->node, 0);
}

static uint64_t in_order(uint64_t *last_ms) {
    uint64_t due = sim.now_ms + sim_delay_ms();
    if (due < *last_ms) due = *last_ms;
    *last_ms = due;
    return due - sim.now_ms;
}

static bool has_word(const struct request *request, const char *word) {
    return memmem(request->words.data, request->words.len < 32 ? request->words.len : 32, word, strlen(word) + 1);
}

/* The node runs the command even if the caller has stopped waiting for the reply. */
static void run_request(const struct request *request) {
    static struct kw_str reply;
    struct call *call = &calls[request->call];
    const char *argv[ARGUMENTS_MAX], *word = request->words.data;
    for (int i = 0; i < request->argc; i++, word += strlen(word) + 1) argv[i] = word;
    if (!request->is_probe && !has_word(request, "REVOKE")) sim_fault_point();
    kw_str_clear(&reply);
    server_serve(request->node, request->argc, argv, &reply);
    if (!call->used || call->serial != request->serial || is_partitioned(call->meta, call->node)) return;
    kw_str_set(&call->reply, reply.data, reply.len);
    if (!request->is_probe && sim_chance(sim.loss)) {
        sim_post(META(call->meta), sim_delay_ms(), lose_link, call->meta, call->node, 0);
    } else {
        sim_post(META(call->meta), in_order(&peer_state_of(call->meta, call->node)->from_ms), on_reply, request->call,
                 (int)request->serial, 0);
    }
}

/* A pause postpones the commands that may write, and everything after them on the same connection. */
static void on_command(int node, int nth, uint64_t b KW_UNUSED) {
    const struct request *request = &requests[nth];
    if (postponed[node].run != sim.processes[NODE(node)].run) postponed[node].count = 0;
    postponed[node].run = sim.processes[NODE(node)].run;
    host_wake(node);
    bool waits = node_is_paused(node) && (sim.nodes[node].pauses_all || has_word(request, "EVAL"));
    for (unsigned i = 0; i < postponed[node].count; i++)
        waits |= requests[postponed[node].requests[i]].connection == request->connection;
    if (!waits) {
        run_request(request);
        return;
    }
    KW_ASSERT(postponed[node].count < POSTPONED_MAX);
    postponed[node].requests[postponed[node].count++] = (unsigned)nth;
}

/* A command that is postponed again takes a place in the list that the loop has already passed. */
void service_resume_commands(int node) {
    unsigned count = postponed[node].run == sim.processes[NODE(node)].run ? postponed[node].count : 0;
    postponed[node].count = 0;
    for (unsigned i = 0; i < count; i++) on_command(node, (int)postponed[node].requests[i], 0);
}

static struct call *call_new(int meta, int node, bool is_probe, int argc, const char **argv) {
    struct peer_state *peer_state = peer_state_of(meta, node);
    int nth = 0;
    while (nth < CALLS_MAX && calls[nth].used) nth++;
    KW_ASSERT(nth < CALLS_MAX && argc <= ARGUMENTS_MAX);
    struct call *call = &calls[nth];
    *call = (struct call){true, ++serial, meta, node, is_probe, .sent_ms = sim.now_ms, .reply = call->reply};
    struct request *request = &requests[request_count++ % REQUESTS];
    *request = (struct request){node, nth, serial, peer_state->connection, is_probe, argc, request->words};
    kw_str_clear(&request->words);
    for (int i = 0; i < argc; i++) kw_str_append(&request->words, argv[i], strlen(argv[i]) + 1);
    sim_post(META(meta), 2 * DOWN_AFTER_MS, on_timeout, nth, (int)serial, 0);
    peer_state->broken |= is_partitioned(meta, node);
    if (!peer_state->broken && !is_probe && sim_chance(sim.loss)) {
        peer_state->broken = true;
        sim_post(META(meta), sim_delay_ms(), lose_link, meta, node, 0);
    }
    if (!peer_state->broken)
        sim_post(NODE(node), in_order(&peer_state->to_ms), on_command, node, (int)(request - requests), 0);
    return call;
}

static struct call *send_probe(int meta, int node) {
    const char *argv[] = {KW_NODE_INFO_COMMAND};
    return call_new(meta, node, true, KW_ARRAY_LEN(argv), argv);
}

static void poll_info(int meta, int node, uint64_t again) {
    if (peer_state_of(meta, node)->watched && peer_state_of(meta, node)->linked) send_probe(meta, node);
    if (again) sim_post(META(meta), INFO_MS, poll_info, meta, node, 1);
}

/* Refreshes the connection state, which may now be closed, refused or reestablished. */
static void refresh_link(int meta, int node, uint64_t b KW_UNUSED) {
    struct peer_state *peer_state = peer_state_of(meta, node);
    const struct process *process = &sim.processes[NODE(node)];
    if (!peer_state->watched) return;
    bool open = !is_partitioned(meta, node);
    if (open && (process->state == DEAD || peer_state->run != process->run || peer_state->broken))
        lose_link(meta, node, 0);
    if (open && process->state == DEAD) {
        peer_state->refused = true;
        peer_state->probe.info_ms = 0;
    } else if (open && process->state == RUNNING) {
        bool fresh = !peer_state->linked;
        peer_state->linked = true;
        peer_state->run = process->run;
        peer_state->refused = false;
        peer_state->last_reply_ms = sim.now_ms;
        if (fresh) peer_state->connection = ++serial;
        if (fresh) poll_info(meta, node, 0);
    } else if (!open) {
        peer_state->refused = false; /* the next connect probe times out */
    }
    update_health(meta, node, 0);
}

/* Called when the node stops responding. Its last reply was to a recent PING. */
static void mark_last_reply(int meta, int node) {
    if (is_reachable(meta, node)) peer_state_of(meta, node)->last_reply_ms = sim.now_ms - sim_pick(100);
}

void service_mark_last_reply(int node) {
    for (int meta = 0; meta < METAS; meta++) mark_last_reply(meta, node);
}

static void schedule_refresh(int meta, int node) {
    sim_post(META(meta), sim_chance(50) ? sim_pick(400) : sim_pick(6), refresh_link, meta, node, 0);
    /* Unresponsiveness is detected on the next tick. */
    sim_post(META(meta), DOWN_AFTER_MS + sim_pick(50), update_health, meta, node, 0);
}

void service_notify(int node) {
    for (int meta = 0; meta < METAS; meta++) {
        if (metas[meta].failover) schedule_refresh(meta, node);
    }
}

/* ---- Prober API */

static int watched(const struct kw_failure_detector *prober, const char *id) {
    int node = node_index(id);
    return node != NONE && prober->peer_states[node].watched ? node : NONE;
}

struct kw_failure_detector *__wrap_kw_failure_detector_new(uv_loop_t *loop,
                                                           const struct kw_failure_detector_options *options);
struct kw_failure_detector *__wrap_kw_failure_detector_new(uv_loop_t *loop,
                                                           const struct kw_failure_detector_options *options) {
    struct kw_raft_node *raft_node = (void *)loop;
    raft_node->prober = (struct kw_failure_detector){.owner = raft_node, .options = *options};
    return &raft_node->prober;
}

void __wrap_kw_failure_detector_set_targets(struct kw_failure_detector *prober, const struct kw_probe_target *targets,
                                            unsigned count);
void __wrap_kw_failure_detector_set_targets(struct kw_failure_detector *prober, const struct kw_probe_target *targets,
                                            unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        int node = node_index(targets[i].id);
        struct peer_state *peer_state = &prober->peer_states[node];
        if (peer_state->watched) continue;
        peer_state->watched = true;
        peer_state->added_ms = sim.now_ms;
        memcpy(peer_state->probe.id, targets[i].id, sizeof(peer_state->probe.id));
        sim_post(META(prober->owner->nth), sim_pick(20), refresh_link, prober->owner->nth, node, 0);
        sim_post(META(prober->owner->nth), DOWN_AFTER_MS + sim_pick(50), update_health, prober->owner->nth, node, 0);
        sim_post(META(prober->owner->nth), sim_pick(INFO_MS), poll_info, prober->owner->nth, node, 1);
    }
}

const struct kw_probe *__wrap_kw_failure_detector_find(const struct kw_failure_detector *prober, const char *id);
const struct kw_probe *__wrap_kw_failure_detector_find(const struct kw_failure_detector *prober, const char *id) {
    int node = watched(prober, id);
    return node == NONE ? NULL : &prober->peer_states[node].probe;
}

void __wrap_kw_failure_detector_query(struct kw_failure_detector *prober, const char *id);
void __wrap_kw_failure_detector_query(struct kw_failure_detector *prober, const char *id) {
    int node = watched(prober, id);
    if (node == NONE || !prober->peer_states[node].linked) return;
    send_probe(prober->owner->nth, node)->wanted = true;
    prober->peer_states[node].probe.queried_ms = sim.now_ms;
}

static void trace_command(int meta, int node, int argc, const char **argv) {
    static const struct {
        const char *text, *name;
    } scripts[] = {{kw_lua_failover_takeover, "takeover.lua"},
                   {kw_lua_failover_bump_epoch, "bump_epoch.lua"},
                   {kw_lua_failover_rejoin, "rejoin.lua"},
                   {kw_lua_failover_reclaim, "reclaim.lua"},
                   {kw_lua_failover_reconnect, "reconnect.lua"}};
    struct kw_str line = {0};
    for (int i = 0; i < argc; i++) {
        const char *word = argv[i];
        for (size_t j = 0; j < KW_ARRAY_LEN(scripts); j++) word = word == scripts[j].text ? scripts[j].name : word;
        if (strlen(word) == KW_TOPO_ID_LEN && node_index(word) != NONE && strcmp(argv[0], KW_LEASE_COMMAND) == 0)
            kw_str_printf(&line, " node-%d", node_index(word));
        else
            kw_str_printf(&line, " %.24s", word);
    }
    sim_trace("  %d to node %d:%s", meta, node, line.data);
    kw_str_deinit(&line);
}

static bool has_recent_joiner(int shard) {
    for (const struct node *node = sim.nodes; node < sim.nodes + sim.nodes_count; node++) {
        bool is_recent = sim.now_ms < node->awaited_ms + KW_SYNC_ANNOUNCE_MS + KW_LEASE_TICK_MS;
        if (node->shard == shard && node->sync == KW_SYNC_JOINING && is_recent) return true;
    }
    return false;
}

typedef kw_control_link_reply_fn reply_fn;
int __wrap_kw_failure_detector_command(struct kw_failure_detector *to, const char *id, reply_fn *fn, void *ctx, int c,
                                       const char **v, const size_t *lens);
int __wrap_kw_failure_detector_command(struct kw_failure_detector *to, const char *id, reply_fn *fn, void *ctx, int c,
                                       const char **v, const size_t *lens) {
    (void)lens;
    int node = watched(to, id);
    if (node == NONE || !to->peer_states[node].linked || c < 2 || strcmp(v[0], "CONFIG") == 0) return KW_EUNREACHABLE;
    if (sim.delays_joins && strcmp(v[1], "GRANT") == 0 && has_recent_joiner(sim.nodes[node].shard))
        return KW_EUNREACHABLE;
    if (sim.verbose) trace_command(to->owner->nth, node, c, v);
    bool is_replaced = sim.leader != to->owner->nth && sim.now_ms - to->owner->replaced_ms >= ELECTION_MS;
    if (is_replaced && strcmp(v[1], "NODES") != 0) sim_fail("a former leader sent a command that changes a node");
    if (strcmp(v[1], "GRANT") == 0 && sim.delays_grant && !sim.healed) {
        sim.delays_grant = false;
        to->peer_states[node].to_ms = sim.now_ms + 1500 + sim_pick(3000);
        leader_transfer();
    }
    struct call *call = call_new(to->owner->nth, node, false, c, v);
    call->fn = fn;
    call->ctx = ctx;
    return 0;
}

void __wrap_kw_failure_detector_close(struct kw_failure_detector *prober, void (*closed)(void *ctx), void *ctx);
void __wrap_kw_failure_detector_close(struct kw_failure_detector *prober, void (*closed)(void *ctx), void *ctx) {
    for (int i = 0; i < NODES_MAX; i++) prober->peer_states[i].watched = false;
    for (unsigned i = 0; i < CALLS_MAX; i++) {
        if (calls[i].used && calls[i].meta == prober->owner->nth) complete_call(&calls[i], true);
    }
    closed(ctx);
}

/* ---- Timers */

static uint64_t starts;

static event_fn fire;

enum { TIMERS = 3 };
static uv_timer_t *timers[METAS][TIMERS];

static int meta_of(const uv_timer_t *timer) {
    return ((struct kw_raft_node *)(void *)timer->loop)->nth;
}

static int slot_of(const uv_timer_t *timer) {
    int slot = 0;
    while (slot < TIMERS && timers[meta_of(timer)][slot] && timers[meta_of(timer)][slot] != timer) slot++;
    KW_ASSERT(slot < TIMERS);
    return slot;
}

int __wrap_uv_timer_init(uv_loop_t *loop, uv_timer_t *timer);
int __wrap_uv_timer_init(uv_loop_t *loop, uv_timer_t *timer) {
    timer->loop = loop;
    timer->start_id = 0;
    timers[meta_of(timer)][slot_of(timer)] = timer;
    return 0;
}

int __wrap_uv_timer_start(uv_timer_t *timer, uv_timer_cb cb, uint64_t in_ms, uint64_t repeat_ms);
int __wrap_uv_timer_start(uv_timer_t *timer, uv_timer_cb cb, uint64_t in_ms, uint64_t repeat_ms) {
    timer->timer_cb = cb;
    timer->timeout = sim.now_ms + in_ms;
    timer->repeat = repeat_ms;
    timer->start_id = ++starts;
    sim_post(META(meta_of(timer)), in_ms, fire, meta_of(timer), slot_of(timer), timer->start_id);
    return 0;
}

static void fire(int meta, int slot, uint64_t start) {
    uv_timer_t *timer = timers[meta][slot];
    if (!timer || timer->start_id != start) return;
    timer->start_id = 0;
    if (timer->repeat) __wrap_uv_timer_start(timer, timer->timer_cb, timer->repeat, timer->repeat);
    timer->timer_cb(timer);
}

int __wrap_uv_is_active(const uv_handle_t *handle);
int __wrap_uv_is_active(const uv_handle_t *handle) {
    return ((const uv_timer_t *)handle)->start_id != 0;
}

uint64_t __wrap_uv_timer_get_due_in(const uv_timer_t *timer);
uint64_t __wrap_uv_timer_get_due_in(const uv_timer_t *timer) {
    return timer->timeout > sim.now_ms ? timer->timeout - sim.now_ms : 0;
}

void __wrap_uv_update_time(uv_loop_t *loop);
void __wrap_uv_update_time(uv_loop_t *loop) {
    (void)loop;
}

void __wrap_uv_close(uv_handle_t *handle, uv_close_cb closed);
void __wrap_uv_close(uv_handle_t *handle, uv_close_cb closed) {
    ((uv_timer_t *)handle)->start_id = 0;
    closed(handle);
}

/* ---- Observer: reconciles the slot map with the nodes */

static struct kw_topo_node seen_nodes[NODES_MAX];
static struct kw_topology seen = {.nodes = seen_nodes};

/* Returns the highest epoch at which a reachable node lists the slots under `claimant`, or 0. */
static uint64_t highest_claim(int claimant) {
    int shard = sim.nodes[claimant].shard;
    uint64_t epoch = 0;
    for (int i = 0; i < (int)sim.nodes_count; i++) {
        const struct node *node = &sim.nodes[i];
        if (sim.processes[NODE(i)].state != RUNNING || node->hidden || table_owner(i, shard) != claimant) continue;
        if (table_owner_epoch(i, shard) > epoch) epoch = table_owner_epoch(i, shard);
    }
    return epoch;
}

/* Returns what the nodes report, and stores it in `seen`. */
static struct kw_map *observed(const struct kw_map *map) {
    struct kw_map *fresh = kw_map_clone(map);
    for (unsigned shard = 0; shard < sim.shards; shard++) {
        int owner = map->owner[shard * SHARD_SLOTS];
        uint64_t epoch = map->nodes[owner].config_epoch;
        for (int i = 0; i < (int)sim.nodes_count; i++) {
            const struct node *node = &sim.nodes[i];
            if (sim.processes[NODE(i)].state != RUNNING || node->hidden || table_owner_epoch(i, (int)shard) < epoch)
                continue;
            /* As in topology_merge.c, a claim loses a tie if its owner does not confirm it. */
            int best = node_index(map->nodes[owner].id);
            if (table_owner_epoch(i, (int)shard) == epoch && sim.nodes[best].primary && node_epoch(best) >= epoch)
                continue;
            owner = kw_map_find(map, sim.nodes[table_owner(i, (int)shard)].id);
            epoch = table_owner_epoch(i, (int)shard);
        }
        for (unsigned i = 0; i < map->node_count; i++) {
            int node = node_index(map->nodes[i].id);
            if (sim.nodes[node].shard != (int)shard) continue;
            fresh->nodes[i].primary = (int)i == owner;
            fresh->nodes[i].primary_index = owner;
            fresh->nodes[i].failed = sim.processes[NODE(node)].state != RUNNING;
            if ((int)i == owner) fresh->nodes[i].config_epoch = epoch;
            fresh->nodes[i].term = 0;
            fresh->nodes[i].replaced = false;
            kw_map_node_forget_sync(&fresh->nodes[i]);
            memcpy(seen_nodes[i].id, map->nodes[i].id, sizeof(seen_nodes[i].id));
            seen_nodes[i].slot_count = (int)i == owner ? SHARD_SLOTS : 0;
            seen_nodes[i].void_epoch = (int)i == owner ? 0 : highest_claim(node);
        }
        for (unsigned slot = shard * SHARD_SLOTS; slot < (shard + 1) * SHARD_SLOTS; slot++)
            fresh->owner[slot] = (int16_t)owner;
    }
    seen.node_count = map->node_count;
    memcpy(seen.owner, fresh->owner, sizeof(seen.owner));
    return fresh;
}

static const struct kw_topology *observe_nodes(void *ctx KW_UNUSED, bool refreshes) {
    if (refreshes) kw_map_unref(observed(sim.map));
    return &seen;
}

static void keep_decisions(struct kw_map *fresh, const struct kw_map *map) {
    bool adopts =
        sim.defect == ADOPTS_ROLES && !sim.op_version && memcmp(fresh->owner, map->owner, sizeof(map->owner)) != 0;
    if (!adopts) kw_map_keep_decisions(fresh, map, sim.op_version ? sim.op.from : "", sim.op_version ? sim.op.to : "");
}

void service_observe(int a KW_UNUSED, int b KW_UNUSED, uint64_t c KW_UNUSED) {
    struct kw_raft_node *raft_node = sim.leader == NONE ? NULL : &metas[sim.leader];
    if (!raft_node || !is_running(raft_node->nth) || raft_node->partitioned) return;
    const struct kw_map *map = kw_meta_state_map(raft_node->state);
    struct kw_map *fresh = observed(map);
    keep_decisions(fresh, map);
    if (!kw_map_equal(map, fresh)) {
        struct kw_str bytes = {0};
        kw_map_codec_encode(&bytes, fresh);
        struct kw_meta_record record = {
            .type = KW_META_RECORD_MAP, .expect = map->version, .value = bytes.data, .value_len = bytes.len};
        submit(raft_node, &record, NULL, NULL);
        kw_str_deinit(&bytes);
    }
    kw_map_unref(fresh);
}

static void observe(int a, int b, uint64_t c) {
    sim_post(NONE, (sim.slow_gossip ? 3000 : 200) + sim_pick(1500), observe, a, b, c);
    service_observe(a, b, c);
}

/* ---- Lifecycle */

static void meta_start(int nth) {
    static const struct kw_meta_settings settings = {.secret = (char *)"",
                                                     .election_timeout_ms = ELECTION_MS,
                                                     .down_after_ms = DOWN_AFTER_MS,
                                                     .busy_timeout_ms = BUSY_TIMEOUT_MS,
                                                     .failover_max_loss_s = 2};
    struct kw_raft_node *raft_node = &metas[nth];
    struct kw_str vote = raft_node->vote;
    memset(raft_node, 0, sizeof(*raft_node));
    raft_node->vote = vote;
    raft_node->nth = nth;
    raft_node->state = kw_meta_state_new();
    memset((void *)timers[nth], 0, sizeof(timers[nth]));
    apply(raft_node, NULL);
    struct kw_failover_options options = {.raft_node = raft_node,
                                          .settings = &settings,
                                          .fenced = are_fenced,
                                          .observe = observe_nodes,
                                          .ctx = raft_node};
    raft_node->failover = kw_failover_new((uv_loop_t *)(void *)raft_node, &options);
    kw_failover_update(raft_node->failover);
}

/* Stops the node. Pending operations are completed only to free their memory. */
static void meta_stop(int nth) {
    struct kw_raft_node *raft_node = &metas[nth];
    if (!raft_node->failover) return;
    kw_failover_close(raft_node->failover);
    for (unsigned i = 0; i < WAITERS_MAX; i++) {
        if (raft_node->reads[i].done) raft_node->reads[i].done(raft_node->reads[i].ctx, KW_ECLOSED, NULL);
    }
    for (unsigned i = 0; i < batch_count; i++) {
        if (batches[i].meta == nth && batches[i].run == sim.processes[META(nth)].run && batches[i].state != SETTLED) {
            bool sent = batches[i].state == SENT;
            complete_batch(&batches[i], KW_ECLOSED);
            batches[i].count = 0;
            if (sent) batches[i].state = SENT; /* peers may have received it */
        }
    }
    kw_meta_state_free(raft_node->state);
    raft_node->failover = NULL;
    raft_node->state = NULL;
    raft_node->leads = false;
}

void meta_kill(int nth) {
    if (sim.processes[META(nth)].state == DEAD) return;
    sim_trace("* metadata node %d dies", nth);
    meta_stop(nth);
    sim.processes[META(nth)].state = DEAD;
    sim.processes[META(nth)].run++;
    leader_lost(nth);
}

void meta_restart(int nth) {
    if (sim.processes[META(nth)].state != DEAD) return;
    sim_trace("* metadata node %d is started", nth);
    sim.processes[META(nth)].state = RUNNING;
    meta_start(nth);
}

void meta_freeze(int nth) {
    if (!is_running(nth)) return;
    sim_trace("* metadata node %d freezes", nth);
    sim.processes[META(nth)].state = FROZEN;
    metas[nth].froze_ms = sim.now_ms;
    leader_lost(nth);
}

/* Time spent frozen does not count toward the Redis nodes' timeouts. */
void meta_thaw(int nth) {
    if (sim.processes[META(nth)].state != FROZEN) return;
    sim_trace("* metadata node %d thaws", nth);
    sim_thaw(META(nth));
    for (int node = 0; node < (int)sim.nodes_count; node++) {
        if (peer_state_of(nth, node)->last_reply_ms)
            peer_state_of(nth, node)->last_reply_ms += sim.now_ms - metas[nth].froze_ms;
        schedule_refresh(nth, node);
    }
}

void meta_set_partitioned(int nth, bool partitioned) {
    if (metas[nth].partitioned == partitioned || !metas[nth].failover) return;
    sim_trace("* metadata node %d %s the Redis nodes", nth, partitioned ? "is cut off from" : "reaches");
    for (int node = 0; node < (int)sim.nodes_count; node++) {
        if (partitioned) mark_last_reply(nth, node);
        schedule_refresh(nth, node);
    }
    metas[nth].partitioned = partitioned;
}

bool service_is_idle(void) {
    return sim.leader != NONE && is_running(sim.leader) && metas[sim.leader].applied == log_count;
}

static void submit_first_map(void) {
    struct kw_map *map = kw_map_new_try(sim.nodes_count);
    unsigned at = 0;
    for (unsigned name = 0; name < IDS; name++) {
        char id[KW_TOPO_ID_LEN + 1];
        snprintf(id, sizeof(id), "%040u", name);
        int node = node_index(id);
        if (node == NONE) continue;
        struct kw_map_node *to = &map->nodes[at++];
        memcpy(to->id, id, sizeof(id));
        snprintf(to->host, sizeof(to->host), "10.0.0.1");
        to->port = 7000 + (unsigned)node;
        to->primary = sim.nodes[node].primary;
        to->config_epoch = (uint64_t)sim.nodes[node].shard + 1;
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        int shard = sim.nodes[node_index(map->nodes[i].id)].shard;
        map->nodes[i].primary_index = kw_map_find(map, sim.nodes[sim.primary[shard]].id);
    }
    for (unsigned slot = 0; slot < SHARD_SLOTS * sim.shards; slot++) {
        map->owner[slot] = (int16_t)kw_map_find(map, sim.nodes[sim.primary[slot / SHARD_SLOTS]].id);
    }
    map->highest_epoch = sim.shards;
    struct kw_str bytes = {0}, entry = {0};
    kw_map_codec_encode(&bytes, map);
    struct kw_meta_record record = {.type = KW_META_RECORD_MAP, .value = bytes.data, .value_len = bytes.len};
    kw_entry_begin(&entry, 0);
    kw_meta_record_encode(&entry, &record);
    kw_entry_end(&entry, 1);
    commit(&entry);
    kw_str_deinit(&bytes);
    kw_str_deinit(&entry);
    kw_map_unref(map);
}

void service_start(void) {
    committed = kw_meta_state_new();
    checked_version = 0;
    seen.node_count = 0;
    term = 1;
    sim.leader = NONE;
    for (int i = 0; i < METAS; i++) sim.processes[META(i)] = (struct process){RUNNING, 1};
    submit_first_map();
    for (int i = 0; i < METAS; i++) meta_start(i);
    elect(0, 1, 0);
    sim_post(NONE, 200 + sim_pick(1500), observe, 0, 0, 0);
}

void service_stop(void) {
    for (int i = 0; i < METAS; i++) meta_stop(i);
    for (unsigned i = 0; i < log_count; i++) kw_str_deinit(&entries[i]);
    for (unsigned i = 0; i < batch_count; i++) kw_str_deinit(&batches[i].entry);
    for (unsigned i = 0; i < CALLS_MAX; i++) kw_str_deinit(&calls[i].reply);
    for (int i = 0; i < METAS; i++) kw_str_deinit(&metas[i].vote);
    memset(batches, 0, batch_count * sizeof(*batches));
    memset(calls, 0, sizeof(calls));
    for (int i = 0; i < NODES_MAX; i++) postponed[i].count = 0;
    log_count = batch_count = 0;
    kw_meta_state_free(committed);
    kw_map_unref(sim.map);
    sim.map = NULL;
}
