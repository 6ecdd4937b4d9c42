/*
 * The guard's rules (guard.h), grouped by what they wrap: elections, incoming messages, outgoing messages
 * and storage. The last section installs the wrappers.
 */
#include "raft/guard.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"

struct kw_raft_guard {
    struct raft_io io;    /* must be first: callbacks get only this address */
    struct raft_io inner; /* the backend's original functions */
    struct kw_raft_guard_options options;
    raft_io_recv_cb receive; /* libraft's callbacks */
    raft_io_tick_cb tick;
    bool closing;
    unsigned snapshot_puts; /* in flight */
    raft_term stored_term;  /* on disk */
    /* The newest snapshot that libraft has; index 0 if none. */
    raft_index snapshot_index;
    raft_term snapshot_term;
    /* The message being processed, which bounds what a synchronous reply may acknowledge. */
    struct {
        bool active;
        raft_term term;
        raft_index end;
    } received;
    /* The snapshot that libraft just loaded and is about to send. */
    struct {
        bool active;
        bool lost; /* it must not be sent */
        raft_term term;
    } loaded;
    struct raft_message held_transfer; /* a TimeoutNow that arrived early; server_id is 0 if there is none */
    unsigned long long counts[KW_GUARD_RULE_COUNT];
};

static struct kw_raft_guard *guard_of(struct raft_io *io) {
    return (struct kw_raft_guard *)(void *)io;
}

static bool is_enabled(const struct kw_raft_guard *guard, enum kw_raft_guard_rule rule) {
    return (guard->options.rules & (unsigned)rule) != 0;
}

static void count_trigger(struct kw_raft_guard *guard, enum kw_raft_guard_rule rule) {
    KW_ASSERT(is_enabled(guard, rule));
    guard->counts[__builtin_ctz((unsigned)rule)]++;
}

unsigned long long kw_raft_guard_count(const struct kw_raft_guard *guard, unsigned rule_bit) {
    return rule_bit < KW_GUARD_RULE_COUNT ? guard->counts[rule_bit] : 0;
}

/*
 * ---- elections: rules 12, 13 and 14
 * The first two concern pre-vote (Ongaro's Raft thesis, section 9.6). A node raises its term only after a majority has
 * confirmed that it has no leader either.
 */

bool kw_raft_guard_in_pre_vote(const struct raft *raft) {
    return raft->state == RAFT_CANDIDATE && raft->candidate_state.in_pre_vote;
}

/*
 * Rule 12, for the sender. libraft rejects a pre-vote with the requested term. A node with the newest log but an old
 * term would never learn the current term, and no other node could get its vote.
 */
static int send_vote_result(struct kw_raft_guard *guard, struct raft_io_send *req, const struct raft_message *message,
                            raft_io_send_cb cb) {
    struct raft_message corrected = *message;
    struct raft_request_vote_result *result = &corrected.request_vote_result;
    raft_term term = guard->options.raft->current_term;
    if (is_enabled(guard, KW_GUARD_PRE_VOTE_TERM) && result->pre_vote && !result->vote_granted && result->term < term) {
        result->term = term;
        count_trigger(guard, KW_GUARD_PRE_VOTE_TERM);
    }
    return guard->inner.send(&guard->io, req, &corrected, cb);
}

/*
 * Rule 12, for the receiver. A result carries the term that was proposed. If the pre-vote is over, libraft can adopt
 * that term, which deposes the leader. It also counts a grant for the previous term.
 */
static bool receive_vote_result(struct kw_raft_guard *guard, const struct raft_request_vote_result *result) {
    const struct raft *raft = guard->options.raft;
    if (!is_enabled(guard, KW_GUARD_PRE_VOTE_TERM) || !result->pre_vote) return true;
    if (kw_raft_guard_in_pre_vote(raft) && result->term > raft->current_term) return true;
    count_trigger(guard, KW_GUARD_PRE_VOTE_TERM);
    return false;
}

/* libraft rejects every request until its own election timeout, unless the request has this flag. */
static void receive_vote(struct kw_raft_guard *guard, struct raft_request_vote *request) {
    if (guard->options.is_leader_down && guard->options.is_leader_down(guard->options.ctx)) {
        request->disrupt_leader = true;
    }
}

/* Rule 13. libraft runs a pre-vote only before a candidate's first election, and then raises the term at each timeout.
 */
static void guard_tick(struct raft_io *io) {
    struct kw_raft_guard *guard = guard_of(io);
    struct raft *raft = guard->options.raft;
    if (is_enabled(guard, KW_GUARD_PRE_VOTE_AGAIN) && raft->state == RAFT_CANDIDATE &&
        !raft->candidate_state.in_pre_vote &&
        io->time(io) >= raft->election_timer_start + raft->candidate_state.randomized_election_timeout) {
        raft->candidate_state.in_pre_vote = true;
        raft->candidate_state.disrupt_leader = false;
        count_trigger(guard, KW_GUARD_PRE_VOTE_AGAIN);
    }
    guard->tick(io);
}

/*
 * Rule 14, for the sender. To transfer leadership, libraft sends TimeoutNow once, at the follower's next
 * acknowledgment, even if more entries are in flight. The follower would ignore it, and the leader would reject writes
 * until the transfer times out. With the flag cleared, libraft tries again at the next acknowledgment.
 */
static int send_transfer(struct kw_raft_guard *guard, struct raft_io_send *req, const struct raft_message *message,
                         raft_io_send_cb cb) {
    struct raft *raft = guard->options.raft;
    raft_index match = 0;
    if (!is_enabled(guard, KW_GUARD_HOLD_TRANSFER) || raft_match_index(raft, message->server_id, &match) != 0 ||
        match >= message->timeout_now.last_log_index) {
        return guard->inner.send(&guard->io, req, message, cb);
    }
    raft->leader_state.transferring = false;
    count_trigger(guard, KW_GUARD_HOLD_TRANSFER);
    cb(req, 0);
    return 0;
}

/* Rule 14, for the receiver, which a rolling upgrade needs: a leader of 0.2 sends the message early. */
static bool receive_transfer(struct kw_raft_guard *guard, const struct raft_message *message) {
    if (!is_enabled(guard, KW_GUARD_HOLD_TRANSFER)) return true;
    if (guard->options.raft->last_stored >= message->timeout_now.last_log_index) return true;
    guard->held_transfer = *message;
    guard->held_transfer.server_address = ""; /* borrowed, and libraft does not read it */
    count_trigger(guard, KW_GUARD_HOLD_TRANSFER);
    return false;
}

static void release_transfer(struct kw_raft_guard *guard) {
    struct raft_message message = guard->held_transfer;
    if (message.server_id == 0 || guard->options.raft->last_stored < message.timeout_now.last_log_index) return;
    guard->held_transfer.server_id = 0;
    guard->receive(&guard->io, &message);
}

void kw_raft_guard_campaign(struct kw_raft_guard *guard) {
    struct raft *raft = guard->options.raft;
    if (!guard->tick || guard->closing) return;
    if (raft->state == RAFT_FOLLOWER) raft->follower_state.randomized_election_timeout = 0;
    if (raft->state == RAFT_CANDIDATE) raft->candidate_state.randomized_election_timeout = 0;
    guard_tick(&guard->io);
}

/*
 * ---- incoming messages: rules 1, 2, 6, 7 and 11
 * A rule forwards, corrects or drops a message. Raft treats a dropped message as network loss, and the guard frees its
 * memory.
 */

/* All entries of a message share one allocation. */
static void free_entries(struct raft_append_entries *message) {
    if (message->n_entries == 0) return;
    raft_free(message->entries[0].batch);
    raft_free(message->entries);
    message->entries = NULL;
    message->n_entries = 0;
}

/*
 * Rule 7. libraft would append entries from index 1 to a compacted log and corrupt it. A leader that sends them does
 * not know this node's progress. Our snapshot is committed, so any valid leader has those entries too. The message
 * therefore becomes a heartbeat at the snapshot's index, and the reply tells the leader where to resume. Dropping it
 * instead would stall a leader that missed the first reply.
 */
static void rebase_on_snapshot(struct kw_raft_guard *guard, struct raft_append_entries *message) {
    if (!is_enabled(guard, KW_GUARD_PREV_ZERO) || message->prev_log_index != 0 || message->n_entries == 0) return;
    if (guard->snapshot_index == 0) return;
    free_entries(message);
    message->prev_log_index = guard->snapshot_index;
    message->prev_log_term = guard->snapshot_term;
    message->leader_commit = 0;
    count_trigger(guard, KW_GUARD_PREV_ZERO);
}

/*
 * Rule 11. libraft records a membership change under the index of the message's first entry, and then never sees it
 * commit. The message is truncated, and the leader resends the rest. The dropped entries are freed with the kept ones,
 * because they share one allocation.
 */
static void truncate_before_change(struct kw_raft_guard *guard, struct raft_append_entries *message) {
    if (!is_enabled(guard, KW_GUARD_CHANGE_FIRST)) return;
    for (unsigned i = 1; i < message->n_entries; i++) {
        if (message->entries[i].type != RAFT_CHANGE) continue;
        message->n_entries = i;
        count_trigger(guard, KW_GUARD_CHANGE_FIRST);
        return;
    }
}

/*
 * Rule 1; also records the bound for rule 3. libraft sets its commit index to the lesser of leader_commit and the
 * message's last index, even if that moves it backward.
 */
static void receive_append(struct kw_raft_guard *guard, struct raft_append_entries *message) {
    rebase_on_snapshot(guard, message);
    truncate_before_change(guard, message);
    raft_index end = message->prev_log_index + message->n_entries;
    guard->received.term = message->term;
    guard->received.end = end;
    if (is_enabled(guard, KW_GUARD_CLAMP_COMMIT) && message->leader_commit > end) {
        message->leader_commit = end;
        count_trigger(guard, KW_GUARD_CLAMP_COMMIT);
    }
}

/* Rule 2; also records the bound for rule 3. Returns false to drop the message, which the leader resends. */
static bool receive_install(struct kw_raft_guard *guard, struct raft_install_snapshot *message) {
    if (is_enabled(guard, KW_GUARD_DROP_INSTALL) && guard->snapshot_puts > 0) {
        raft_configuration_close(&message->conf);
        raft_free(message->data.base);
        count_trigger(guard, KW_GUARD_DROP_INSTALL);
        return false;
    }
    guard->received.term = message->term;
    guard->received.end = message->last_index;
    return true;
}

/* Rule 6. A follower never loses acknowledged entries, so a rejection of one is a stale message. */
static bool receive_result(struct kw_raft_guard *guard, raft_id from,
                           const struct raft_append_entries_result *message) {
    struct raft *raft = guard->options.raft;
    raft_index match = 0;
    if (!is_enabled(guard, KW_GUARD_STALE_REJECTION) || message->rejected == 0) return true;
    if (raft_state(raft) != RAFT_LEADER || message->term != raft_current_term(raft)) return true;
    if (raft_match_index(raft, from, &match) != 0 || message->rejected > match) return true;
    count_trigger(guard, KW_GUARD_STALE_REJECTION);
    return false;
}

/* Returns false to drop the message. */
static bool filter_message(struct kw_raft_guard *guard, struct raft_message *message) {
    switch (message->type) {
    case RAFT_APPEND_ENTRIES: receive_append(guard, &message->append_entries); return true;
    case RAFT_INSTALL_SNAPSHOT: return receive_install(guard, &message->install_snapshot);
    case RAFT_APPEND_ENTRIES_RESULT: return receive_result(guard, message->server_id, &message->append_entries_result);
    case RAFT_REQUEST_VOTE: receive_vote(guard, &message->request_vote); return true;
    case RAFT_REQUEST_VOTE_RESULT: return receive_vote_result(guard, &message->request_vote_result);
    case RAFT_TIMEOUT_NOW: return receive_transfer(guard, message);
    default: return true;
    }
}

static void guard_receive(struct raft_io *io, struct raft_message *message) {
    struct kw_raft_guard *guard = guard_of(io);
    if (!guard->closing && !filter_message(guard, message)) return;
    guard->received.active = message->type == RAFT_APPEND_ENTRIES || message->type == RAFT_INSTALL_SNAPSHOT;
    guard->receive(io, message);
    guard->received.active = false;
}

static int guard_start(struct raft_io *io, unsigned msecs, raft_io_tick_cb tick, raft_io_recv_cb receive) {
    struct kw_raft_guard *guard = guard_of(io);
    guard->receive = receive;
    guard->tick = tick;
    return guard->inner.start(io, msecs, guard_tick, guard_receive);
}

/*
 * ---- outgoing messages: rules 3, 4, 5 and 9
 * Send errors from the backend are returned to libraft unchanged. The guard owns its copies of entries until the
 * backend calls back.
 */

/* An in-flight AppendEntries. The entries and their data follow in the same allocation. */
struct copied_send {
    struct raft_io_send req;
    struct raft_message message;
    struct raft_entry entries[];
};

static void copied_send_done(struct raft_io_send *req, int status KW_UNUSED) {
    kw_free(KW_CONTAINER_OF(req, struct copied_send, req));
}

static size_t entries_bytes(const struct raft_append_entries *append) {
    size_t bytes = 0;
    for (unsigned i = 0; i < append->n_entries; i++) bytes += append->entries[i].buf.len;
    return bytes;
}

static struct copied_send *copy_append(const struct raft_message *message) {
    const struct raft_append_entries *append = &message->append_entries;
    size_t table = append->n_entries * sizeof(struct raft_entry);
    struct copied_send *copy = kw_malloc(sizeof(*copy) + table + entries_bytes(append));
    char *bytes = (char *)copy->entries + table;
    copy->message = *message;
    copy->message.append_entries.entries = copy->entries;
    for (unsigned i = 0; i < append->n_entries; i++) {
        struct raft_entry *entry = &copy->entries[i];
        *entry = append->entries[i];
        if (entry->buf.len > 0) memcpy(bytes, entry->buf.base, entry->buf.len);
        entry->buf.base = bytes;
        entry->batch = NULL;
        bytes += entry->buf.len;
    }
    return copy;
}

/*
 * Rule 5. libraft reference-counts entries by index and term, and loses the counts when the log is truncated or
 * restored. That frees data that is still being sent, so send a copy and release the originals immediately.
 */
static int send_append(struct kw_raft_guard *guard, struct raft_io_send *req, const struct raft_message *message,
                       raft_io_send_cb cb) {
    if (guard->options.suppress_appends && guard->options.suppress_appends(guard->options.ctx)) {
        cb(req, 0);
        return 0;
    }
    if (!is_enabled(guard, KW_GUARD_COPY_ENTRIES) || message->append_entries.n_entries == 0) {
        return guard->inner.send(&guard->io, req, message, cb);
    }
    struct copied_send *copy = copy_append(message);
    int rv = guard->inner.send(&guard->io, &copy->req, &copy->message, copied_send_done);
    if (rv != 0) {
        kw_free(copy);
        return rv;
    }
    count_trigger(guard, KW_GUARD_COPY_ENTRIES);
    cb(req, 0); /* frees `message` */
    return 0;
}

/*
 * Rule 3. Some replies carry an uninitialized index, or acknowledge more than the leader's message proved (a suffix
 * from an older term). Replies that follow a disk write are sent outside of a receive, and are correct.
 */
static int send_result(struct kw_raft_guard *guard, struct raft_io_send *req, const struct raft_message *message,
                       raft_io_send_cb cb) {
    struct raft_message clamped = *message;
    struct raft_append_entries_result *result = &clamped.append_entries_result;
    if (!is_enabled(guard, KW_GUARD_HONEST_RESULT) || !guard->received.active || result->rejected != 0) {
        return guard->inner.send(&guard->io, req, message, cb);
    }
    raft_index proved = guard->received.term < result->term ? 0 : guard->received.end;
    if (result->last_log_index > proved) {
        result->last_log_index = proved;
        count_trigger(guard, KW_GUARD_HONEST_RESULT);
    }
    return guard->inner.send(&guard->io, req, &clamped, cb);
}

/* Rules 4 and 9. libraft sends the message from the callback that delivers the snapshot. */
static int send_install(struct kw_raft_guard *guard, struct raft_io_send *req, const struct raft_message *message,
                        raft_io_send_cb cb) {
    if (guard->loaded.active && guard->loaded.lost) {
        cb(req, RAFT_CANCELED);
        return 0;
    }
    struct raft_message corrected = *message;
    if (is_enabled(guard, KW_GUARD_SNAPSHOT_TERM) && guard->loaded.active &&
        corrected.install_snapshot.last_term != guard->loaded.term) {
        corrected.install_snapshot.last_term = guard->loaded.term;
        count_trigger(guard, KW_GUARD_SNAPSHOT_TERM);
    }
    return guard->inner.send(&guard->io, req, &corrected, cb);
}

static int guard_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message,
                      raft_io_send_cb cb) {
    struct kw_raft_guard *guard = guard_of(io);
    switch (message->type) {
    case RAFT_APPEND_ENTRIES: return send_append(guard, req, message, cb);
    case RAFT_APPEND_ENTRIES_RESULT: return send_result(guard, req, message, cb);
    case RAFT_TIMEOUT_NOW: return send_transfer(guard, req, message, cb);
    case RAFT_INSTALL_SNAPSHOT: return send_install(guard, req, message, cb);
    case RAFT_REQUEST_VOTE_RESULT: return send_vote_result(guard, req, message, cb);
    default: return guard->inner.send(io, req, message, cb);
    }
}

/* An in-flight snapshot_get request. */
struct snapshot_load {
    struct raft_io_snapshot_get req;
    struct kw_raft_guard *guard;
    struct raft_io_snapshot_get *outer;
    raft_io_snapshot_get_cb cb;
};

/* Returns a placeholder for a snapshot that failed to load. It is never sent, and libraft frees it normally. */
static struct raft_snapshot *empty_snapshot(void) {
    struct raft_snapshot *snapshot = raft_calloc(1, sizeof(*snapshot));
    KW_ASSERT(snapshot);
    snapshot->bufs = raft_calloc(1, sizeof(*snapshot->bufs));
    KW_ASSERT(snapshot->bufs);
    snapshot->n_bufs = 1;
    snapshot->index = (raft_index)-1;
    return snapshot;
}

/*
 * Rule 9. After a failed load, libraft frees an uninitialized configuration and buffer. If a load completes during
 * shutdown, libraft still sends the snapshot, which the backend cannot handle.
 */
static void snapshot_loaded(struct raft_io_snapshot_get *req, struct raft_snapshot *snapshot, int status) {
    struct snapshot_load *load = KW_CONTAINER_OF(req, struct snapshot_load, req);
    struct kw_raft_guard *guard = load->guard;
    guard->loaded.lost = is_enabled(guard, KW_GUARD_LOST_SNAPSHOT) && (status != 0 || guard->closing);
    if (guard->loaded.lost) count_trigger(guard, KW_GUARD_LOST_SNAPSHOT);
    if (guard->loaded.lost && status != 0) {
        raft_free(snapshot); /* its fields are uninitialized */
        snapshot = empty_snapshot();
        status = 0;
    }
    guard->loaded.active = true;
    guard->loaded.term = status == 0 ? snapshot->term : 0;
    load->cb(load->outer, snapshot, status);
    guard->loaded.active = false;
    kw_free(load);
}

static int guard_snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req, raft_io_snapshot_get_cb cb) {
    struct kw_raft_guard *guard = guard_of(io);
    struct snapshot_load *load = kw_malloc(sizeof(*load));
    *load = (struct snapshot_load){.guard = guard, .outer = req, .cb = cb};
    req->cb = cb;
    int rv = guard->inner.snapshot_get(io, &load->req, snapshot_loaded);
    if (rv != 0) kw_free(load);
    return rv;
}

/*
 * ---- storage: rules 8 and 10
 * Rule 8 exits the process when a write that Raft depends on fails, because libraft would ignore the failure. Rule 10
 * protects a stored vote. These wrappers also track the current snapshot and in-flight snapshot writes for the other
 * rules. A wrapped request is freed on completion.
 */

/* Applies rule 8 and returns `code`. In production, it does not return on an error. */
static int disk_result(struct kw_raft_guard *guard, const char *operation, int code) {
    if (code == 0 || !is_enabled(guard, KW_GUARD_DISK_ERRORS)) return code;
    count_trigger(guard, KW_GUARD_DISK_ERRORS);
    if (guard->options.on_disk_error) {
        guard->options.on_disk_error(guard->options.ctx, operation, code);
        return code;
    }
    kw_log(
        KW_LOG_WARNING,
        "Disk error while %s: %s. Exiting to avoid acknowledging unwritten data. Fix the disk, then restart this node.",
        operation, raft_strerror(code));
    abort();
}

static int guard_load(struct raft_io *io, raft_term *term, raft_id *voted_for, struct raft_snapshot **snapshot,
                      raft_index *start_index, struct raft_entry *entries[], size_t *n_entries) {
    struct kw_raft_guard *guard = guard_of(io);
    int rv = guard->inner.load(io, term, voted_for, snapshot, start_index, entries, n_entries);
    if (rv == 0) guard->stored_term = *term;
    if (rv == 0 && *snapshot) {
        guard->snapshot_index = (*snapshot)->index;
        guard->snapshot_term = (*snapshot)->term;
    }
    return rv;
}

static int guard_set_term(struct raft_io *io, raft_term term) {
    struct kw_raft_guard *guard = guard_of(io);
    /*
     * libraft rewrites the term before each vote, which clears the stored vote. A crash before the next write would
     * lose a vote that was already cast.
     */
    if (term == guard->stored_term && is_enabled(guard, KW_GUARD_KEEP_VOTE)) {
        count_trigger(guard, KW_GUARD_KEEP_VOTE);
        return 0;
    }
    int rv = guard->inner.set_term(io, term);
    if (rv == 0) guard->stored_term = term;
    return disk_result(guard, "storing the term", rv);
}

static int guard_set_vote(struct raft_io *io, raft_id id) {
    struct kw_raft_guard *guard = guard_of(io);
    return disk_result(guard, "storing the vote", guard->inner.set_vote(io, id));
}

static int guard_truncate(struct raft_io *io, raft_index index) {
    struct kw_raft_guard *guard = guard_of(io);
    return disk_result(guard, "truncating the log", guard->inner.truncate(io, index));
}

struct guarded_append {
    struct raft_io_append req;
    struct kw_raft_guard *guard;
    struct raft_io_append *outer;
    raft_io_append_cb cb;
};

static void notify_append(struct kw_raft_guard *guard, bool started) {
    if (guard->options.on_append) guard->options.on_append(guard->options.ctx, started);
}

static void append_done(struct raft_io_append *req, int status) {
    struct guarded_append *append = KW_CONTAINER_OF(req, struct guarded_append, req);
    struct kw_raft_guard *guard = append->guard;
    notify_append(guard, false);
    if (status != RAFT_CANCELED) disk_result(guard, "appending to the log", status);
    append->cb(append->outer, status);
    kw_free(append);
    release_transfer(guard);
}

static int guard_append(struct raft_io *io, struct raft_io_append *req, const struct raft_entry entries[], unsigned n,
                        raft_io_append_cb cb) {
    struct kw_raft_guard *guard = guard_of(io);
    struct guarded_append *append = kw_malloc(sizeof(*append));
    *append = (struct guarded_append){.guard = guard, .outer = req, .cb = cb};
    req->cb = cb;
    notify_append(guard, true);
    int rv = guard->inner.append(io, &append->req, entries, n, append_done);
    if (rv == 0) return 0;
    notify_append(guard, false);
    kw_free(append);
    return disk_result(guard, "appending to the log", rv);
}

struct guarded_put {
    struct raft_io_snapshot_put req;
    struct kw_raft_guard *guard;
    struct raft_io_snapshot_put *outer;
    raft_io_snapshot_put_cb cb;
    raft_index index;
    raft_term term;
};

static void put_done(struct raft_io_snapshot_put *req, int status) {
    struct guarded_put *put = KW_CONTAINER_OF(req, struct guarded_put, req);
    struct kw_raft_guard *guard = put->guard;
    KW_ASSERT(guard->snapshot_puts > 0);
    guard->snapshot_puts--;
    if (guard->options.on_snapshot_write) guard->options.on_snapshot_write(guard->options.ctx, false, 0);
    if (status != RAFT_CANCELED) disk_result(guard, "writing a snapshot", status);
    if (status == 0) {
        guard->snapshot_index = put->index;
        guard->snapshot_term = put->term;
    }
    put->cb(put->outer, status);
    kw_free(put);
}

static int guard_snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                              const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb) {
    struct kw_raft_guard *guard = guard_of(io);
    struct guarded_put *put = kw_malloc(sizeof(*put));
    *put =
        (struct guarded_put){.guard = guard, .outer = req, .cb = cb, .index = snapshot->index, .term = snapshot->term};
    req->cb = cb;
    guard->snapshot_puts++;
    size_t bytes = 0;
    for (unsigned i = 0; i < snapshot->n_bufs; i++) bytes += snapshot->bufs[i].len;
    if (guard->options.on_snapshot_write) guard->options.on_snapshot_write(guard->options.ctx, true, bytes);
    int rv = guard->inner.snapshot_put(io, trailing, &put->req, snapshot, put_done);
    if (rv == 0) return 0;
    guard->snapshot_puts--;
    kw_free(put);
    return rv == RAFT_CANCELED ? rv : disk_result(guard, "writing a snapshot", rv);
}

/* ---- lifecycle */

struct kw_raft_guard *kw_raft_guard_new(const struct kw_raft_guard_options *options) {
    KW_ASSERT(options->raft && (options->rules & ~(unsigned)KW_GUARD_ALL) == 0);
    struct kw_raft_guard *guard = kw_calloc(1, sizeof(*guard));
    guard->options = *options;
    return guard;
}

void kw_raft_guard_free(struct kw_raft_guard *guard) {
    kw_free(guard);
}

struct raft_io *kw_raft_guard_io(struct kw_raft_guard *guard) {
    return &guard->io;
}

/* In-flight backend work can still call into libraft, but must not start new work (rule 9). */
static void guard_close(struct raft_io *io, raft_io_close_cb cb) {
    struct kw_raft_guard *guard = guard_of(io);
    guard->closing = true;
    guard->inner.close(io, cb);
}

void kw_raft_guard_wrap(struct kw_raft_guard *guard) {
    struct raft_io *io = &guard->io;
    KW_ASSERT(io->start && !guard->inner.start);
    guard->inner = *io;
    io->start = guard_start;
    io->close = guard_close;
    io->load = guard_load;
    io->set_term = guard_set_term;
    io->set_vote = guard_set_vote;
    io->append = guard_append;
    io->truncate = guard_truncate;
    io->send = guard_send;
    io->snapshot_put = guard_snapshot_put;
    io->snapshot_get = guard_snapshot_get;
}
