/*
 * Batches records into log entries. Each record is encoded into the last batch of the queue. At the end of a loop
 * iteration, batches are submitted in order while fewer than KW_RAFT_NODE_ENTRIES_MAX are in flight. This is group
 * commit: a slow disk produces larger batches instead of more entries.
 *
 * A full queue fails immediately. On loss of leadership, unsent records fail and sent ones are in doubt. If a quorum is
 * out of disk space, submissions are retried for one second.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/store/node_internal.h"

enum { NO_SPACE_RETRY_MS = 1000, RECORD_OVERHEAD = 64 };

bool kw_raft_node_is_leader(const struct kw_raft_node *node) {
    return !node->closing && !node->failed && node->raft.state == RAFT_LEADER;
}

bool kw_raft_node_is_transferring(const struct kw_raft_node *node) {
    return node->raft.state == RAFT_LEADER && node->raft.leader_state.transferee != 0;
}

struct kw_batch *kw_raft_node_batch_at(const struct kw_raft_node *node, uint64_t index) {
    for (struct kw_batch *at = TAILQ_FIRST(&node->sent); at; at = TAILQ_NEXT(at, link)) {
        if (at->apply.index == index) return at;
    }
    return NULL;
}

static struct kw_batch *batch_new(struct kw_raft_node *node) {
    struct kw_batch *batch = kw_calloc(1, sizeof(*batch));
    batch->node = node;
    batch->start_us = kw_clock_us();
    kw_entry_begin(&batch->entry, kw_clock_wall_us() / 1000);
    TAILQ_INSERT_TAIL(&node->queue, batch, link);
    return batch;
}

/* Returns the batch for a record of about `len` bytes, starting a new one if needed. */
static struct kw_batch *batch_for_record(struct kw_raft_node *node, size_t len) {
    struct kw_batch *batch = TAILQ_LAST(&node->queue, kw_batch_list);
    if (!batch) return batch_new(node);
    bool full = batch->count == KW_RAFT_NODE_BATCH_MAX;
    if (full || (batch->count > 0 && batch->entry.len + len > KW_RECORD_ENTRY_MAX)) return batch_new(node);
    return batch;
}

static void batch_add(struct kw_batch *batch, const struct kw_record *record, kw_raft_node_done *done, void *ctx) {
    if (batch->count == batch->cap) {
        batch->cap = batch->cap ? batch->cap * 2 : 8;
        batch->waiters = kw_realloc(batch->waiters, batch->cap * sizeof(*batch->waiters));
    }
    size_t before = batch->entry.len;
    kw_record_encode(&batch->entry, record);
    batch->waiters[batch->count++] = (struct kw_batch_waiter){.done = done, .ctx = ctx};
    batch->bytes += batch->entry.len - before;
    batch->node->bytes += batch->entry.len - before;
}

/* Runs the callbacks of an unlinked batch, and frees it. */
static void batch_complete(struct kw_batch *batch, int code) {
    struct kw_raft_node *node = batch->node;
    node->records -= batch->count;
    node->bytes -= batch->bytes;
    for (unsigned i = 0; i < batch->count; i++) {
        struct kw_batch_waiter *waiter = &batch->waiters[i];
        kw_raft_node_call(node, waiter->done, waiter->ctx, code, code ? NULL : &waiter->result);
    }
    /* Reads change nothing, so they are never in doubt. */
    kw_raft_node_read_complete(node, &batch->reads, code == KW_EINDOUBT ? KW_ENOTLEADER : code);
    kw_str_deinit(&batch->entry);
    kw_free(batch->waiters);
    kw_free(batch);
}

static void on_applied(struct raft_apply *apply, int status, void *result) {
    struct kw_batch *batch = KW_CONTAINER_OF(apply, struct kw_batch, apply);
    struct kw_raft_node *node = batch->node;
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

int kw_raft_node_submit_error(struct kw_raft_node *node, int code) {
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
    struct kw_str *entry = &batch->entry;
    size_t open_len = entry->len;
    kw_entry_end(entry, batch->count);
    TAILQ_REMOVE(&node->queue, batch, link);
    TAILQ_INSERT_TAIL(&node->sent, batch, link);
    node->sent_count++;
    int code = batch_propose(batch);
    if (code == 0) {
        node->stats.entries++;
        node->no_space_ms = 0;
        batch->term = node->raft.current_term;
        if (!kw_raft_node_round_possible(node)) kw_raft_node_read_take(node, &batch->reads);
        kw_str_deinit(entry);
        return true;
    }
    TAILQ_REMOVE(&node->sent, batch, link);
    node->sent_count--;
    int error = code == KW_EINDOUBT ? code : kw_raft_node_submit_error(node, code);
    if (error) {
        batch_complete(batch, error);
        return error == KW_ELIMIT; /* the next batch fails the same way */
    }
    entry->len = open_len; /* drop the padding, so more records can be added */
    batch->apply.index = 0;
    TAILQ_INSERT_HEAD(&node->queue, batch, link);
    return false;
}

void kw_raft_node_submit_flush(struct kw_raft_node *node) {
    while (!TAILQ_EMPTY(&node->queue) && node->sent_count < KW_RAFT_NODE_ENTRIES_MAX) {
        if (!kw_raft_node_is_leader(node) || kw_raft_node_is_transferring(node) || !batch_send(node)) return;
    }
}

void kw_raft_node_submit_fail(struct kw_raft_node *node, int code) {
    struct kw_batch *next = TAILQ_FIRST(&node->queue);
    TAILQ_INIT(&node->queue); /* callbacks may submit again */
    for (struct kw_batch *batch = next; batch; batch = next) {
        next = TAILQ_NEXT(batch, link);
        batch_complete(batch, code);
    }
}

int kw_raft_node_submit(struct kw_raft_node *node, const struct kw_record *record, kw_raft_node_done *done, void *ctx) {
    size_t len = record->key_len + record->value_len + RECORD_OVERHEAD;
    int code = 0;
    if (!kw_raft_node_is_leader(node))
        code = KW_ENOTLEADER;
    else if (len > KW_RAFT_NODE_RECORD_MAX)
        code = KW_EINVALID;
    else if (node->records >= node->options.queue_max || node->bytes + len > node->options.queue_bytes_max)
        code = KW_ELIMIT;
    if (code) {
        node->stats.rejected++;
        return code;
    }
    batch_add(batch_for_record(node, len), record, done, ctx);
    node->records++;
    node->stats.submitted++;
    kw_raft_node_wake(node);
    return 0;
}
