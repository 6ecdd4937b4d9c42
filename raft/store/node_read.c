/*
 * Linearizable reads where a majority cannot be asked (node_read_index.c). A read waits for an entry that was submitted
 * after it came: what this turn sends anyway, else a barrier of its own, shared by all reads that wait then. While
 * KW_RAFT_NODE_BARRIERS_MAX are under way the reads gather for the next one. A read never uses an entry or barrier that
 * was sent before it came: writes may have been acknowledged in between.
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

void kw_raft_node_read_give(struct kw_raft_node *node, struct kw_reads *reads, int code) {
    struct kw_reads given = *reads;
    *reads = (struct kw_reads){0};
    node->reads.open -= given.count;
    for (size_t i = 0; i < given.count; i++) {
        kw_raft_node_call(node, given.list[i].done, given.list[i].ctx, code, NULL);
    }
    kw_free(given.list);
}

void kw_raft_node_read_return(struct kw_raft_node *node, struct kw_reads *reads) {
    for (size_t i = 0; i < reads->count; i++) reads_add(&node->reads.waiting, reads->list[i].done, reads->list[i].ctx);
    kw_free(reads->list);
    *reads = (struct kw_reads){0};
    kw_raft_node_wake(node);
}

void kw_raft_node_read_fail(struct kw_raft_node *node, int code) {
    kw_raft_node_round_fail(node, code);
    kw_raft_node_read_give(node, &node->reads.waiting, code);
}

static void on_barrier(struct raft_barrier *request, int status) {
    struct kw_barrier *barrier = KW_CONTAINER_OF(request, struct kw_barrier, request);
    struct kw_raft_node *node = barrier->node;
    node->reads.barriers_open--;
    int code = node->closing ? KW_ECLOSED : KW_ENOTLEADER;
    kw_raft_node_read_give(node, &barrier->reads, status == 0 && !node->failed ? 0 : code);
    kw_free(barrier);
}

void kw_raft_node_read_flush(struct kw_raft_node *node) {
    kw_raft_node_round_settle(node);
    if (node->reads.waiting.count == 0) return;
    if (!kw_raft_node_leads(node) || kw_raft_node_hands_on(node)) return;
    if (kw_raft_node_round_begin(node) || node->reads.barriers_open == KW_RAFT_NODE_BARRIERS_MAX) return;
    struct kw_barrier *barrier = kw_calloc(1, sizeof(*barrier));
    barrier->node = node;
    int code = raft_barrier(&node->raft, &barrier->request, on_barrier);
    if (code) {
        kw_free(barrier);
        int refusal = kw_raft_node_refusal(node, code);
        if (refusal) kw_raft_node_read_fail(node, refusal);
        return;
    }
    node->no_space_ms = 0;
    node->stats.barriers++;
    node->reads.barriers_open++;
    kw_raft_node_read_take(node, &barrier->reads);
}

int kw_raft_node_read(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx) {
    int code = !kw_raft_node_leads(node) ? KW_ENOTLEADER : node->reads.open >= node->options.queue_max ? KW_ELIMIT : 0;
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
