/*
 * libraft's state machine callbacks. All run on the loop thread. A libraft worker thread writes snapshots from an
 * immutable image.
 *
 * If an entry or snapshot cannot be read, the node stops applying entries and taking snapshots, and reports a fatal
 * error.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "raft/node_internal.h"

static void on_result(void *ctx, unsigned nth, const struct kw_meta_record_result *result) {
    struct kw_batch *batch = ctx;
    if (batch && nth < batch->waiters.count)
        memcpy(kw_batch_result(batch, nth), result, batch->node->options.machine->result_size);
}

enum { ADVICE_SIZE = KW_DISK_WHY_SIZE / 2 };

static const char corrupt_advice[] = "the data is corrupt, so wipe the data directory and add this node with a new ID";

/*
 * libraft advances last_applied after this returns. It ignores errors, so a failure is recorded in the node instead,
 * which stops all further applies.
 */
static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buffer, void **result) {
    struct kw_raft_node *node = fsm->data;
    *result = NULL;
    if (node->failed) return 0;
    uint64_t index = node->raft.last_applied + 1;
    struct kw_batch *batch = kw_raft_node_requests_batch_at(node, index);
    node->applying_local = batch != NULL;
    uint64_t start_us = kw_clock_us();
    char advice[ADVICE_SIZE];
    int code = node->options.machine->apply(node->state, index, buffer->base, buffer->len, on_result, batch, advice,
                                            sizeof(advice));
    bool is_due = kw_log_budget_add(&node->log_budget, buffer->len, kw_clock_us() - start_us);
    if (is_due) raft_set_snapshot_threshold(&node->raft, 1);
    if (code == KW_EUNKNOWN) {
        kw_raft_node_fail(node, 0, "Cannot apply log entry %llu: %s.", (unsigned long long)index, advice);
    } else if (code) {
        kw_raft_node_fail(node, 0, "Cannot apply log entry %llu (%s): %s.", (unsigned long long)index,
                          kw_error_text(code), corrupt_advice);
    }
    if (code) return 0;
    *result = batch;
    node->applied = true;
    return 0;
}

/* The pieces and their list are borrowed from the image until fsm_snapshot_done. */
static int fsm_snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs) {
    struct kw_raft_node *node = fsm->data;
    if (node->failed || node->image) return RAFT_BUSY;
    size_t count;
    node->image = node->options.machine->freeze(node->state);
    const struct kw_image_piece *pieces = node->options.machine->image_pieces(node->image, &count);
    raft_set_snapshot_threshold(&node->raft, node->options.snapshot_entries);
    size_t bytes = 0;
    for (size_t i = 0; i < count; i++) bytes += pieces[i].len;
    kw_log_budget_reset(&node->log_budget, bytes);
    raft_set_snapshot_trailing(&node->raft, kw_log_budget_trailing(&node->log_budget, node->options.snapshot_entries));
    static_assert(sizeof(struct kw_image_piece) == sizeof(struct raft_buffer) &&
                      offsetof(struct kw_image_piece, base) == offsetof(struct raft_buffer, base) &&
                      offsetof(struct kw_image_piece, len) == offsetof(struct raft_buffer, len),
                  "a list of the one is a list of the other");
    *bufs = (struct raft_buffer *)(uintptr_t)pieces;
    *n_bufs = (unsigned)count;
    return 0;
}

struct release {
    uv_work_t work;
    struct kw_raft_node *node;
    struct kw_meta_snapshot *image;
};

static void release_run(uv_work_t *work) {
    const struct release *release = KW_CONTAINER_OF(work, struct release, work);
    release->node->options.machine->free_image(release->image);
}

static void release_done(uv_work_t *work, int status KW_UNUSED) {
    struct release *release = KW_CONTAINER_OF(work, struct release, work);
    struct kw_raft_node *node = release->node;
    kw_free(release);
    KW_ASSERT(node->handles > 0);
    node->handles--;
    kw_raft_node_maybe_closed(node);
}

/* Frees the image on the thread pool, because that can take tens of milliseconds after many writes. */
static void release_image(struct kw_raft_node *node) {
    struct release *release = kw_calloc(1, sizeof(*release));
    release->node = node;
    release->image = node->image;
    node->image = NULL;
    node->handles++;
    int err = uv_queue_work(node->loop, &release->work, release_run, release_done);
    KW_ASSERT(err == 0);
}

/* Runs after every successful fsm_snapshot, even if the snapshot was not written. */
static int fsm_snapshot_done(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs) {
    struct kw_raft_node *node = fsm->data;
    *bufs = NULL;
    *n_bufs = 0;
    release_image(node);
    if (!node->closing) node->stats.snapshots++;
    return 0;
}

/* Frees the buffer on success. On failure, libraft frees it. */
static int fsm_restore(struct raft_fsm *fsm, struct raft_buffer *buffer) {
    struct kw_raft_node *node = fsm->data;
    char why[ADVICE_SIZE] = "";
    int code = node->options.machine->load(node->state, buffer->base, buffer->len, why, sizeof(why));
    if (code == KW_EUNKNOWN) {
        kw_raft_node_fail(node, 0, "Cannot read the snapshot: %s.", why);
    } else if (code) {
        kw_raft_node_fail(node, 0, "Cannot read the snapshot (%s): %s; %s.", kw_error_text(code), why, corrupt_advice);
    }
    if (code) return RAFT_MALFORMED;
    kw_log_budget_reset(&node->log_budget, buffer->len);
    raft_free(buffer->base);
    node->applied = true;
    return 0;
}

void kw_raft_node_fsm_init(struct kw_raft_node *node) {
    node->fsm = (struct raft_fsm){
        .version = 2, /* with snapshot_finalize */
        .data = node,
        .apply = fsm_apply,
        .snapshot = fsm_snapshot,
        .snapshot_finalize = fsm_snapshot_done,
        .restore = fsm_restore,
    };
}
