/*
 * Serves the requests of a Raft node's callers: linearizable reads, and records that are batched into log entries.
 *
 * A read uses ReadIndex if it can, and otherwise waits for an entry submitted after it arrived: this iteration's batch,
 * or else a barrier shared by all waiting reads. While KW_RAFT_NODE_BARRIERS_MAX are in flight, reads accumulate for
 * the next one. A read never uses an earlier entry or barrier, because writes may have been acknowledged since.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/crash_hint.h"
#include "raft/node_internal.h"

enum { NO_SPACE_RETRY_MS = 1000 };

static int reject(struct kw_raft_node *node, int code) {
    node->stats.rejected++;
    return code;
}

/* Translates libraft's error for a rejected submission. Returns 0 to retry in the next iteration. */
static int submit_error(struct kw_raft_node *node, int code) {
    KW_ASSERT(code != 0);
    if (code == RAFT_NOTLEADER) return kw_raft_node_is_leader(node) ? 0 : KW_ENOTLEADER; /* 0 during a transfer */
    uint64_t now = kw_clock_ms();
    if (node->no_space_ms == 0) node->no_space_ms = now;
    if (code == RAFT_NOSPACE && now - node->no_space_ms < NO_SPACE_RETRY_MS) return 0;
    static struct kw_log_limit limit;
    kw_log_limited(&limit, KW_LOG_WARNING,
                   "raft: Rejecting writes: %s. Free some space on the disk that holds the data directory.",
                   raft_strerror(code));
    return KW_ELIMIT;
}

/* ---- lists of callers */

static void waiters_add(struct kw_waiters *waiters, kw_raft_node_done *done, void *ctx) {
    if (waiters->count == waiters->cap) {
        waiters->cap = waiters->cap ? waiters->cap * 2 : 8;
        waiters->list = kw_realloc(waiters->list, waiters->cap * sizeof(*waiters->list));
    }
    waiters->list[waiters->count++] = (struct kw_waiter){done, ctx};
}

/* Moves all waiting reads to `to`, which must be empty. */
static void read_take(struct kw_raft_node *node, struct kw_waiters *to) {
    KW_ASSERT(!to->list);
    *to = node->reads.waiting;
    node->reads.waiting = (struct kw_waiters){0};
}

static void read_complete(struct kw_raft_node *node, struct kw_waiters *reads, int code) {
    KW_ASSERT(node->reads.open >= reads->count);
    struct kw_waiters completed = *reads;
    *reads = (struct kw_waiters){0};
    node->reads.open -= completed.count;
    for (size_t i = 0; i < completed.count; i++) {
        kw_raft_node_call(node, completed.list[i].done, completed.list[i].ctx, code, NULL);
    }
    kw_free(completed.list);
}

/*
 * ---- ReadIndex
 * Linearizable reads with ReadIndex (Ongaro's Raft thesis, section 6.4). A leader that has committed an entry in its
 * term has every acknowledged entry, unless a newer leader exists. The reads of one loop iteration therefore start a
 * round that queries each peer's term (crash_hint.c). Once a quorum, including this node, reports the leader's
 * term, the reads are served from the current state. A newer leader needs a vote from that quorum, and a voter advances
 * its term first, so any write by that leader follows the reads.
 *
 * No disk I/O is needed. If a connection closes, the round is retried or the reads go through the log. If leadership is
 * lost, the reads fail.
 */

enum { ROUND_TIMEOUT_MS = 100 };

static bool is_voter(const struct kw_raft_node *node, uint64_t id) {
    const struct raft_server *server = kw_raft_transport_find_server(&node->raft.configuration, id);
    return server && server->role == RAFT_VOTER;
}

/* Returns true if ReadIndex is usable: the leader has committed an entry in its term and is not transferring. */
static bool round_possible(const struct kw_raft_node *node) {
    return kw_raft_node_is_leader(node) && !kw_raft_node_is_transferring(node) &&
           node->committed_term == node->raft.current_term;
}

static bool round_has_quorum(const struct kw_raft_node *node, const struct kw_round *round) {
    unsigned votes = is_voter(node, node->options.id);
    for (unsigned i = 0; i < round->ack_count; i++) votes += is_voter(node, round->acks[i]);
    return votes > kw_raft_node_voters(node) / 2;
}

static struct kw_waiters round_pop(struct kw_raft_node *node) {
    KW_ASSERT(node->reads.round_count > 0);
    struct kw_waiters reads = node->reads.rounds[0].reads;
    node->reads.round_count--;
    for (unsigned i = 0; i < node->reads.round_count; i++) node->reads.rounds[i] = node->reads.rounds[i + 1];
    node->reads.rounds[node->reads.round_count] = (struct kw_round){0};
    return reads;
}

/* Completes the reads of confirmed rounds. A reply also covers earlier queries, so rounds reach a quorum in order. */
static void round_complete(struct kw_raft_node *node) {
    while (node->reads.round_count > 0 && round_has_quorum(node, &node->reads.rounds[0])) {
        if (node->raft.last_applied < node->reads.rounds[0].index) return;
        bool still_leader = round_possible(node) && node->reads.rounds[0].term == node->raft.current_term;
        struct kw_waiters reads = round_pop(node);
        read_complete(node, &reads, still_leader ? 0 : KW_ENOTLEADER);
    }
}

/* Starts a round for the waiting reads. Returns false if they must go through the log instead. */
static bool round_begin(struct kw_raft_node *node) {
    if (!round_possible(node)) return false;
    if (node->reads.round_count == KW_RAFT_NODE_ROUNDS_MAX) return true; /* reads wait for the next round */
    uint64_t number = ++node->reads.round_number;
    unsigned voters = kw_raft_node_voters(node), self = is_voter(node, node->options.id);
    if (kw_crash_hint_query_terms(node->transport, number) + self <= voters / 2) return false;
    struct kw_round *round = &node->reads.rounds[node->reads.round_count++];
    *round = (struct kw_round){
        .number = number, .term = node->raft.current_term, .index = node->raft.commit_index, .start_ms = kw_clock_ms()};
    read_take(node, &round->reads);
    node->stats.rounds++;
    round_complete(node); /* a single voter is its own quorum */
    return true;
}

static bool round_has_ack(const struct kw_round *round, uint64_t id) {
    for (unsigned i = 0; i < round->ack_count; i++) {
        if (round->acks[i] == id) return true;
    }
    return false;
}

void kw_raft_node_requests_on_term(void *ctx, uint64_t id, uint64_t number, uint64_t term) {
    struct kw_raft_node *node = ctx;
    if (node->closing) return;
    for (unsigned i = 0; i < node->reads.round_count; i++) {
        struct kw_round *round = &node->reads.rounds[i];
        if (round->number > number || round->term != term || round_has_ack(round, id)) continue;
        if (round->ack_count < KW_RAFT_PEERS_MAX) round->acks[round->ack_count++] = id;
    }
    round_complete(node);
    if (node->reads.waiting.count > 0) kw_raft_node_wake(node);
}

void kw_raft_node_requests_retry_rounds(struct kw_raft_node *node) {
    if (node->closing) return;
    while (node->reads.round_count > 0) {
        struct kw_waiters reads = round_pop(node);
        for (size_t i = 0; i < reads.count; i++)
            waiters_add(&node->reads.waiting, reads.list[i].done, reads.list[i].ctx);
        kw_free(reads.list);
        kw_raft_node_wake(node);
    }
}

void kw_raft_node_requests_check_rounds(struct kw_raft_node *node) {
    if (node->reads.round_count == 0 || kw_clock_ms() - node->reads.rounds[0].start_ms < ROUND_TIMEOUT_MS) return;
    kw_raft_node_requests_retry_rounds(node);
}

/* ---- reads */

struct kw_barrier {
    struct raft_barrier request;
    struct kw_raft_node *node;
    struct kw_waiters reads;
};

static void read_fail(struct kw_raft_node *node, int code) {
    KW_ASSERT(code != 0);
    while (node->reads.round_count > 0) {
        struct kw_waiters reads = round_pop(node);
        read_complete(node, &reads, code);
    }
    read_complete(node, &node->reads.waiting, code);
}

static void on_barrier(struct raft_barrier *request, int status) {
    struct kw_barrier *barrier = KW_CONTAINER_OF(request, struct kw_barrier, request);
    struct kw_raft_node *node = barrier->node;
    KW_ASSERT(node->reads.barriers_open > 0);
    node->reads.barriers_open--;
    int code = node->closing ? KW_ECLOSED : KW_ENOTLEADER;
    read_complete(node, &barrier->reads, status == 0 && !node->failed ? 0 : code);
    kw_free(barrier);
}

static void read_flush(struct kw_raft_node *node) {
    round_complete(node);
    if (node->reads.waiting.count == 0) return;
    if (!kw_raft_node_is_leader(node) || kw_raft_node_is_transferring(node)) return;
    if (round_begin(node) || node->reads.barriers_open == KW_RAFT_NODE_BARRIERS_MAX) return;
    struct kw_barrier *barrier = kw_calloc(1, sizeof(*barrier));
    barrier->node = node;
    int code = raft_barrier(&node->raft, &barrier->request, on_barrier);
    if (code) {
        kw_free(barrier);
        int error = submit_error(node, code);
        if (error) read_fail(node, error);
        return;
    }
    node->no_space_ms = 0;
    node->stats.barriers++;
    node->reads.barriers_open++;
    read_take(node, &barrier->reads);
}

int kw_raft_node_requests_read(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx) {
    if (!kw_raft_node_is_leader(node)) return reject(node, KW_ENOTLEADER);
    if (node->reads.open >= node->options.queue_max) return reject(node, KW_ELIMIT);
    waiters_add(&node->reads.waiting, done, ctx);
    node->reads.open++;
    node->stats.reads++;
    kw_raft_node_wake(node);
    return 0;
}

/*
 * ---- records
 * Each record is encoded into the last batch of the queue. At the end of a loop iteration, batches are submitted in
 * order while fewer than KW_RAFT_NODE_ENTRIES_MAX are in flight. This is group commit: a slow disk produces larger
 * batches instead of more entries.
 *
 * A full queue fails immediately. On loss of leadership, unsent records fail and sent ones are in doubt. If a quorum is
 * out of disk space, submissions are retried for one second.
 */

struct kw_batch *kw_raft_node_requests_batch_at(const struct kw_raft_node *node, uint64_t index) {
    for (struct kw_batch *at = TAILQ_FIRST(&node->sent); at; at = TAILQ_NEXT(at, link)) {
        if (at->apply.index == index) return at;
    }
    return NULL;
}

/* Returns the batch for a record of about `len` bytes, starting a new one if needed. */
static struct kw_batch *batch_for_record(struct kw_raft_node *node, size_t len) {
    struct kw_batch *batch = TAILQ_LAST(&node->queue, kw_batch_list);
    if (batch && batch->waiters.count < KW_RAFT_NODE_BATCH_MAX && batch->entry.len + len <= KW_RAFT_NODE_BATCH_BYTES)
        return batch;
    batch = kw_calloc(1, sizeof(*batch));
    batch->node = node;
    batch->start_us = kw_clock_us();
    node->options.machine->begin_entry(&batch->entry, kw_clock_wall_us() / 1000);
    TAILQ_INSERT_TAIL(&node->queue, batch, link);
    return batch;
}

static void batch_add(struct kw_batch *batch, const struct kw_meta_record *record, kw_raft_node_done *done, void *ctx) {
    const struct kw_raft_state_machine *machine = batch->node->options.machine;
    KW_ASSERT(batch->waiters.count < KW_RAFT_NODE_BATCH_MAX && batch->apply.index == 0);
    size_t before = batch->entry.len;
    machine->add_record(&batch->entry, record);
    waiters_add(&batch->waiters, done, ctx);
    batch->bytes += batch->entry.len - before;
    batch->node->bytes += batch->entry.len - before;
}

/* Runs the callbacks of an unlinked batch, and frees it. */
static void batch_complete(struct kw_batch *batch, int code) {
    struct kw_raft_node *node = batch->node;
    KW_ASSERT(node->records >= batch->waiters.count && node->bytes >= batch->bytes);
    node->records -= batch->waiters.count;
    node->bytes -= batch->bytes;
    for (unsigned i = 0; i < batch->waiters.count; i++) {
        struct kw_waiter *waiter = &batch->waiters.list[i];
        kw_raft_node_call(node, waiter->done, waiter->ctx, code, code ? NULL : kw_batch_result(batch, i));
    }
    /* Reads change nothing, so they are never in doubt. */
    read_complete(node, &batch->reads, code == KW_EINDOUBT ? KW_ENOTLEADER : code);
    kw_str_deinit(&batch->entry);
    kw_free(batch->waiters.list);
    kw_free(batch->results);
    kw_free(batch);
}

static void on_applied(struct raft_apply *apply, int status, void *result) {
    struct kw_batch *batch = KW_CONTAINER_OF(apply, struct kw_batch, apply);
    struct kw_raft_node *node = batch->node;
    KW_ASSERT(node->sent_count > 0);
    TAILQ_REMOVE(&node->sent, batch, link);
    node->sent_count--;
    KW_ASSERT(status != 0 || node->failed || result == batch);
    if (status == 0) {
        node->committed_term = batch->term;
        kw_histogram_observe(&node->stats.commit_times, kw_clock_us() - batch->start_us);
    }
    int code = node->closing ? KW_ECLOSED : KW_EINDOUBT;
    batch_complete(batch, status == 0 && !node->failed ? 0 : code);
}

/* Passes libraft a copy of the entry, allocated from its heap. Returns 0, a libraft error or KW_EINDOUBT. */
static int batch_propose(struct kw_batch *batch) {
    struct raft *raft = &batch->node->raft;
    struct raft_buffer buffer = {.base = raft_malloc(batch->entry.len), .len = batch->entry.len};
    KW_ASSERT(buffer.base && buffer.len % 8 == 0);
    memcpy(buffer.base, batch->entry.data, buffer.len);
    raft_index last = raft_last_index(raft);
    int code = raft_apply(raft, &batch->apply, &buffer, 1, on_applied);
    /* If the entry reached the log before the error, the log owns the buffer and no callback will run. */
    if (code && raft_last_index(raft) != last) return KW_EINDOUBT;
    if (code) raft_free(buffer.base);
    return code;
}

/* Sends the first batch. Returns false if no more can be sent now. */
static bool batch_send(struct kw_raft_node *node) {
    struct kw_batch *batch = TAILQ_FIRST(&node->queue);
    KW_ASSERT(batch->waiters.count > 0 && node->sent_count < KW_RAFT_NODE_ENTRIES_MAX);
    struct kw_str *entry = &batch->entry;
    size_t open_len = entry->len;
    node->options.machine->end_entry(entry, (unsigned)batch->waiters.count);
    batch->results = kw_realloc(batch->results, batch->waiters.count * node->options.machine->result_size);
    TAILQ_REMOVE(&node->queue, batch, link);
    TAILQ_INSERT_TAIL(&node->sent, batch, link);
    node->sent_count++;
    int code = batch_propose(batch);
    if (code == 0) {
        node->stats.entries++;
        node->no_space_ms = 0;
        batch->term = node->raft.current_term;
        if (!round_possible(node)) read_take(node, &batch->reads);
        kw_str_deinit(entry);
        return true;
    }
    TAILQ_REMOVE(&node->sent, batch, link);
    node->sent_count--;
    int error = code == KW_EINDOUBT ? code : submit_error(node, code);
    if (error) {
        batch_complete(batch, error);
        return error == KW_ELIMIT; /* the next batch fails the same way */
    }
    entry->len = open_len; /* drop the padding, so more records can be added */
    batch->apply.index = 0;
    TAILQ_INSERT_HEAD(&node->queue, batch, link);
    return false;
}

void kw_raft_node_requests_flush(struct kw_raft_node *node) {
    while (!TAILQ_EMPTY(&node->queue) && node->sent_count < KW_RAFT_NODE_ENTRIES_MAX) {
        if (!kw_raft_node_is_leader(node) || kw_raft_node_is_transferring(node) || !batch_send(node)) break;
    }
    read_flush(node);
}

void kw_raft_node_requests_fail(struct kw_raft_node *node, int code) {
    KW_ASSERT(code != 0);
    struct kw_batch *next = TAILQ_FIRST(&node->queue);
    TAILQ_INIT(&node->queue); /* callbacks may submit again */
    for (struct kw_batch *batch = next; batch; batch = next) {
        next = TAILQ_NEXT(batch, link);
        batch_complete(batch, code);
    }
    read_fail(node, code);
}

int kw_raft_node_requests_submit(struct kw_raft_node *node, const struct kw_meta_record *record,
                                 kw_raft_node_done *done, void *ctx) {
    size_t len = node->options.machine->record_size(record);
    if (!kw_raft_node_is_leader(node)) return reject(node, KW_ENOTLEADER);
    if (len > KW_RAFT_NODE_RECORD_MAX) return reject(node, KW_EINVALID);
    if (node->records >= node->options.queue_max || node->bytes + len > node->options.queue_bytes_max)
        return reject(node, KW_ELIMIT);
    batch_add(batch_for_record(node, len), record, done, ctx);
    node->records++;
    node->stats.submitted++;
    kw_raft_node_wake(node);
    return 0;
}
