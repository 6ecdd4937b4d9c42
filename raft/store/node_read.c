/*
 * Linearizable reads through the log, for when ReadIndex (node_read_index.c) is unavailable. A read waits for an entry
 * submitted after it arrived: this iteration's batch, or else a barrier shared by all waiting reads. While
 * KW_RAFT_NODE_BARRIERS_MAX are in flight, reads accumulate for the next one. A read never uses an earlier entry or
 * barrier, because writes may have been acknowledged since.
 */
#include "base/alloc.h"
#include "base/error.h"
#include "raft/store/node_internal.h"

static void reads_add(struct kw_reads *reads, kw_raft_node_done *done, void *ctx) {
    if (reads->count == reads->cap) {
        reads->cap = reads->cap ? reads->cap * 2 : 16;
        reads->list = kw_realloc(reads->list, reads->cap * sizeof(*reads->list));
    }
    reads->list[reads->count++] = (struct kw_read){done, ctx};
}

void kw_raft_node_read_take(struct kw_raft_node *node, struct kw_reads *to) {
    *to = node->reads.waiting;
    node->reads.waiting = (struct kw_reads){0};
}

void kw_raft_node_read_complete(struct kw_raft_node *node, struct kw_reads *reads, int code) {
    struct kw_reads completed = *reads;
    *reads = (struct kw_reads){0};
    node->reads.open -= completed.count;
    for (size_t i = 0; i < completed.count; i++) {
        kw_raft_node_call(node, completed.list[i].done, completed.list[i].ctx, code, NULL);
    }
    kw_free(completed.list);
}

void kw_raft_node_read_requeue(struct kw_raft_node *node, struct kw_reads *reads) {
    for (size_t i = 0; i < reads->count; i++) reads_add(&node->reads.waiting, reads->list[i].done, reads->list[i].ctx);
    kw_free(reads->list);
    *reads = (struct kw_reads){0};
    kw_raft_node_wake(node);
}

void kw_raft_node_read_fail(struct kw_raft_node *node, int code) {
    kw_raft_node_round_fail(node, code);
    kw_raft_node_read_complete(node, &node->reads.waiting, code);
}

static void on_barrier(struct raft_barrier *request, int status) {
    struct kw_barrier *barrier = KW_CONTAINER_OF(request, struct kw_barrier, request);
    struct kw_raft_node *node = barrier->node;
    node->reads.barriers_open--;
    int code = node->closing ? KW_ECLOSED : KW_ENOTLEADER;
    kw_raft_node_read_complete(node, &barrier->reads, status == 0 && !node->failed ? 0 : code);
    kw_free(barrier);
}

void kw_raft_node_read_flush(struct kw_raft_node *node) {
    kw_raft_node_round_complete(node);
    if (node->reads.waiting.count == 0) return;
    if (!kw_raft_node_is_leader(node) || kw_raft_node_is_transferring(node)) return;
    if (kw_raft_node_round_begin(node) || node->reads.barriers_open == KW_RAFT_NODE_BARRIERS_MAX) return;
    struct kw_barrier *barrier = kw_calloc(1, sizeof(*barrier));
    barrier->node = node;
    int code = raft_barrier(&node->raft, &barrier->request, on_barrier);
    if (code) {
        kw_free(barrier);
        int error = kw_raft_node_submit_error(node, code);
        if (error) kw_raft_node_read_fail(node, error);
        return;
    }
    node->no_space_ms = 0;
    node->stats.barriers++;
    node->reads.barriers_open++;
    kw_raft_node_read_take(node, &barrier->reads);
}

int kw_raft_node_read(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx) {
    int code = !kw_raft_node_is_leader(node)                 ? KW_ENOTLEADER
               : node->reads.open >= node->options.queue_max ? KW_ELIMIT
                                                             : 0;
    if (code) {
        node->stats.rejected++;
        return code;
    }
    reads_add(&node->reads.waiting, done, ctx);
    node->reads.open++;
    node->stats.reads++;
    kw_raft_node_wake(node);
    return 0;
}
