/*
 * The callbacks by which libraft drives the state machine. All run on the loop; a thread of libraft's writes the pieces
 * of a snapshot, which the image keeps unchanged meanwhile.
 *
 * What can fail: an entry or a snapshot that cannot be read. Nothing is applied after that, no snapshot is taken (it
 * would lack what was not applied), and the process is asked to end.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "raft/store/node_internal.h"

static void on_result(void *ctx, unsigned nth, const struct kw_meta_result *result) {
    struct kw_batch *batch = ctx;
    if (batch && nth < batch->count) batch->waiters[nth].result = *result;
}

enum { ADVICE_SIZE = 128, REPLAY_MAX_US = 2000000 };

static const char damaged[] = "the data is corrupt, so wipe the data directory and add this node with a new ID";

static void stop_at(struct kw_replica *replica, uint64_t index, int code, const struct raft_buffer *buffer) {
    char advice[ADVICE_SIZE];
    if (code == KW_EUNKNOWN)
        kw_format_advice(advice, sizeof(advice), kw_entry_since(buffer->base, buffer->len));
    else
        snprintf(advice, sizeof(advice), "%s", damaged);
    kw_replica_fail(replica, 0, "Cannot apply log entry %llu (%s): %s.", (unsigned long long)index, kw_error_text(code),
                    advice);
}

/* A restart applies all entries since the last snapshot at once. If they were expensive, take the next one early. */
static void limit_replay(struct kw_replica *replica, uint64_t apply_us) {
    replica->replay_us += apply_us;
    if (replica->replay_us > REPLAY_MAX_US) raft_set_snapshot_threshold(&replica->raft, 1);
}

/* libraft advances last_applied when this has returned. A failure is not told to libraft, which would go on all the
 * same: from then on nothing is applied. */
static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buffer, void **result) {
    struct kw_replica *replica = fsm->data;
    *result = NULL;
    if (replica->failed) return 0;
    uint64_t index = replica->raft.last_applied + 1;
    struct kw_batch *batch = kw_replica_batch_at(replica, index);
    replica->own = batch != NULL;
    uint64_t start_us = kw_clock_us();
    int code = kw_meta_state_apply(replica->state, index, buffer->base, buffer->len, on_result, batch);
    limit_replay(replica, kw_clock_us() - start_us);
    if (code) {
        stop_at(replica, index, code, buffer);
        return 0;
    }
    *result = batch;
    replica->applied = true;
    return 0;
}

/* The pieces and their list are borrowed from the image until fsm_snapshot_done. */
static int fsm_snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs) {
    struct kw_replica *replica = fsm->data;
    if (replica->failed || replica->image) return RAFT_BUSY;
    replica->image = kw_meta_state_freeze(replica->state);
    raft_set_snapshot_threshold(&replica->raft, replica->options.snapshot_entries);
    replica->replay_us = 0;
    size_t count = 0;
    const struct kw_piece *pieces = kw_meta_image_pieces(replica->image, &count);
    _Static_assert(sizeof(struct kw_piece) == sizeof(struct raft_buffer) &&
                       offsetof(struct kw_piece, base) == offsetof(struct raft_buffer, base) &&
                       offsetof(struct kw_piece, len) == offsetof(struct raft_buffer, len),
                   "a list of the one is a list of the other");
    *bufs = (struct raft_buffer *)(uintptr_t)pieces;
    *n_bufs = (unsigned)count;
    return 0;
}

struct release {
    uv_work_t work;
    struct kw_replica *replica;
    struct kw_meta_image *image;
};

static void release_run(uv_work_t *work) {
    kw_meta_image_free(KW_CONTAINER_OF(work, struct release, work)->image);
}

static void release_done(uv_work_t *work, int status) {
    struct release *release = KW_CONTAINER_OF(work, struct release, work);
    struct kw_replica *replica = release->replica;
    (void)status;
    kw_free(release);
    replica->handles--;
    kw_replica_maybe_closed(replica);
}

/* Pages that only the image had are freed one by one, which takes tens of milliseconds after many changes: elsewhere.
 */
static void release_image(struct kw_replica *replica) {
    struct release *release = kw_calloc(1, sizeof(*release));
    release->replica = replica;
    release->image = replica->image;
    replica->image = NULL;
    replica->handles++;
    int err = uv_queue_work(replica->loop, &release->work, release_run, release_done);
    KW_ASSERT(err == 0);
}

/* Runs after each fsm_snapshot that succeeded, whether it was written or not. */
static int fsm_snapshot_done(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs) {
    struct kw_replica *replica = fsm->data;
    *bufs = NULL;
    *n_bufs = 0;
    release_image(replica);
    if (!replica->closing) replica->snapshots++;
    return 0;
}

/* On success the bytes are ours to free, on failure libraft's. */
static int fsm_restore(struct raft_fsm *fsm, struct raft_buffer *buffer) {
    struct kw_replica *replica = fsm->data;
    char why[KW_DISK_WHY_SIZE / 2] = "";
    int code = kw_meta_state_load(replica->state, buffer->base, buffer->len, why, sizeof(why));
    if (code) {
        bool newer = code == KW_EUNKNOWN; /* then `why` says what to do, too */
        kw_replica_fail(replica, 0, "Cannot read the snapshot (%s): %s%s%s.", kw_error_text(code), why,
                        newer ? "" : "; ", newer ? "" : damaged);
        return RAFT_MALFORMED;
    }
    raft_free(buffer->base);
    replica->applied = true;
    return 0;
}

void kw_replica_fsm_init(struct kw_replica *replica) {
    replica->fsm = (struct raft_fsm){
        .version = 2, /* with snapshot_finalize */
        .data = replica,
        .apply = fsm_apply,
        .snapshot = fsm_snapshot,
        .snapshot_finalize = fsm_snapshot_done,
        .restore = fsm_restore,
    };
}
