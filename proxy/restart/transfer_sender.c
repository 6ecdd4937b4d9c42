/*
 * The old process's side of the transfer channels. Each step marks a few sessions as departing, so that they start no
 * new commands, and sends those that have settled. Moving a few at a time keeps each client's pause independent of
 * their number.
 *
 * A record and its socket are kept until the new process acknowledges them. If a transfer channel closes first, the new
 * process has not used the socket, and the client is restored here. Subscribers move in batches, with a cut
 * (pubsub/cut.h).
 */
#include <sys/param.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/log.h"
#include "base/net/channel.h"
#include "base/net/descriptors.h"
#include "base/random.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/cut.h"
#include "proxy/request/watch/watch.h"
#include "proxy/restart/client_state.h"
#include "proxy/restart/transfer.h"
#include "proxy/session/session.h"
#include "proxy/txn/scheduler.h"

enum {
    STEP_MS = 1,
    SLOW_STEP_MS = 5,       /* once only stragglers are left */
    MARKS_PER_STEP = 64,    /* sessions */
    UNACKED_MAX = 128,      /* records; no more sessions are marked beyond this */
    SETTLE_US = 250 * 1000, /* a marked session that takes longer is a straggler */
    UNBLOCK_STEPS = 16,     /* between repetitions of CLIENT UNBLOCK */
};

/* A client that the new process has not acknowledged yet. */
struct parcel {
    STAILQ_ENTRY(parcel) entry;
    struct kw_args record;
    int fd; /* owned */
    bool subscribed;
};

struct transfer {
    struct kw_transfer_sender *sender;
    struct kw_channel *channel; /* owned; NULL once closed */
    STAILQ_HEAD(, parcel) unacked;
    uint64_t waiting_us; /* when the wait for the next acknowledgment began */
};

struct kw_transfer_sender {
    struct kw_worker *worker;
    struct kw_client_transfer *handover; /* borrowed */
    uv_timer_t timer;
    unsigned steps;
    struct kw_running_clock clock; /* for all times in this file, so that a pause does not end the handover */
    uint64_t impatient_us;         /* from then on, a WATCH or a wait for a lock no longer delays its client */
    uint64_t marked_us;            /* when a session was last marked */
    uint64_t deadline_us;          /* the handover's, or later while clients wait for cross-slot transactions */
    size_t unacked;
    bool settled;
    uint64_t ended_us; /* when END was sent; 0: not yet */
    struct {
        struct kw_pubsub_cut *cut; /* owned; NULL if no batch is open */
        uint64_t id, deadline_us;
        struct transfer *transfer; /* NULL until the new process has been told */
    } batch;
    size_t next_transfer, transfer_count;
    struct transfer transfers[];
};

static struct transfer *pick_transfer(struct kw_transfer_sender *sender) {
    return &sender->transfers[sender->next_transfer++ % sender->transfer_count];
}

/* Sends the client and closes its session here. Returns false, and keeps it, if no descriptor is free. */
static bool send_client(struct transfer *transfer, struct kw_session *session) {
    KW_ASSERT(!transfer->sender->ended_us && session->pipeline.inflight == 0);
    int fd = kw_descriptors_copy(kw_stream_fd(&session->stream));
    if (fd < 0) return false;
    struct parcel *parcel = kw_malloc(sizeof(*parcel));
    *parcel = (struct parcel){.fd = fd, .subscribed = session->subscribed};
    kw_client_state_save(session, &parcel->record);
    kw_client_state_save_connection(session, &parcel->record);
    kw_session_close(session);
    if (STAILQ_EMPTY(&transfer->unacked)) transfer->waiting_us = kw_clock_running_us(&transfer->sender->clock);
    STAILQ_INSERT_TAIL(&transfer->unacked, parcel, entry);
    transfer->sender->unacked++;
    kw_channel_record(transfer->channel, fd, parcel->subscribed ? "ATTACH" : "CLIENT", &parcel->record);
    return true;
}

/* Removes the transfer channel's oldest record. A subscriber is never restored, because it has missed messages. */
static void pop_parcel(struct transfer *transfer, bool restore) {
    KW_ASSERT(transfer->sender->unacked > 0);
    struct parcel *parcel = STAILQ_FIRST(&transfer->unacked);
    struct kw_record record = {parcel->record.argv, parcel->record.argv + parcel->record.argc};
    STAILQ_REMOVE_HEAD(&transfer->unacked, entry);
    transfer->sender->unacked--;
    struct kw_session *session =
        restore && !parcel->subscribed ? kw_client_state_restore(transfer->sender->worker, record) : NULL;
    if (session) {
        kw_client_state_attach(session, parcel->fd, record);
    } else {
        kw_descriptors_close_copy(parcel->fd);
    }
    kw_args_deinit(&parcel->record);
    kw_free(parcel);
}

/* ---- subscribers */

static void batch_add(struct kw_transfer_sender *sender, struct kw_session *session) {
    if (!sender->batch.cut) {
        sender->batch.id = kw_random_u64();
        sender->batch.cut = kw_pubsub_cut_new(sender->worker, KW_CUT_SENDER, sender->batch.id);
        sender->batch.deadline_us = kw_clock_running_us(&sender->clock) + kw_request_timeout_us(sender->worker);
    }
    kw_pubsub_cut_add(sender->batch.cut, session);
}

static void batch_announce(struct kw_transfer_sender *sender) {
    KW_ASSERT(sender->batch.cut && !sender->batch.transfer);
    struct transfer *transfer = sender->batch.transfer = pick_transfer(sender);
    kw_channel_command(transfer->channel, -1, "CUT %llu", (unsigned long long)sender->batch.id);
    for (struct kw_session *session = NULL; (session = kw_pubsub_cut_next(sender->batch.cut, session));) {
        struct kw_args record = {0};
        kw_client_state_save(session, &record);
        kw_channel_record(transfer->channel, -1, "SUBSCRIBER", &record);
        kw_args_deinit(&record);
    }
    kw_channel_command(transfer->channel, -1, "PUBLISH");
}

/* Ends the batch. With `disconnect`, closes the sessions that are left, so that they never miss messages silently. */
static void batch_end(struct kw_transfer_sender *sender, bool disconnect) {
    KW_ASSERT(sender->batch.cut);
    struct transfer *transfer = sender->batch.transfer;
    unsigned closed = 0;
    for (struct kw_session *session; disconnect && (session = kw_pubsub_cut_next(sender->batch.cut, NULL)); closed++)
        kw_session_close(session);
    if (closed) {
        kw_log(KW_LOG_WARNING,
               "Disconnected %u subscriber%s that the hot restart could not hand over without losing messages. Check "
               "that all shards are reachable.",
               closed, closed == 1 ? "" : "s");
    }
    if (transfer && transfer->channel) kw_channel_command(transfer->channel, -1, "UNCUT");
    kw_pubsub_cut_free(sender->batch.cut);
    sender->batch.cut = NULL;
    sender->batch.transfer = NULL;
}

static void batch_step(struct kw_transfer_sender *sender) {
    struct kw_pubsub_cut *cut = sender->batch.cut;
    if (sender->batch.transfer && kw_pubsub_cut_is_complete(cut)) {
        for (struct kw_session *session = kw_pubsub_cut_next(cut, NULL), *next; session; session = next) {
            next = kw_pubsub_cut_next(cut, session);
            bool unchanged = !session->pipeline.input_closed && session->pipeline.inflight == 0;
            if (unchanged) send_client(sender->batch.transfer, session);
        }
        batch_end(sender, true);
    } else if (kw_clock_running_us(&sender->clock) >= sender->batch.deadline_us) {
        batch_end(sender,
                  kw_pubsub_cut_has_begun(cut)); /* otherwise nothing was missed, and a later batch tries again */
    } else if (!sender->batch.transfer && kw_pubsub_cut_prepare(cut)) {
        batch_announce(sender);
    }
}

/* ---- steps */

/* A pipeline of transactions or of strict commands can take any time, but 'request-timeout' limits each of them. */
static bool awaits_long_pipeline(const struct kw_session *session) {
    const struct kw_request *req = session->pipeline.queue_head;
    if (!req || kw_watch_is_open(&session->pipeline)) return false; /* with a WATCH, it could add more forever */
    if (session->pipeline.order.tail && session->pipeline.order.tail->order.is_clock_stopped)
        return !kw_request_is_blocking(req);
    return req->order.txn || (req->is_async && kw_txn_scheduler_is_busy(session->worker));
}

/* Marks and sends sessions. Returns true if none that can move is left. */
static bool move_sessions(struct kw_transfer_sender *sender) {
    uint64_t now_us = kw_clock_running_us(&sender->clock);
    struct kw_settle_options options = {.repeat_unblock = ++sender->steps % UNBLOCK_STEPS == 0,
                                        .impatient = now_us >= sender->impatient_us};
    unsigned marks = sender->unacked < UNACKED_MAX ? MARKS_PER_STEP : 0;
    bool batch_is_open = sender->batch.cut != NULL, done = true;
    for (struct kw_session *session = sender->worker->sessions, *next; session; session = next) {
        next = session->next;
        if (!kw_client_state_can_move(session)) {
            if (session->departing) kw_session_set_departing(session, false);
            continue;
        }
        if (!session->departing) {
            sender->marked_us = now_us;
            if (marks-- == 0) return false;
            kw_session_set_departing(session, true);
        }
        if ((session->subscribed && batch_is_open) || !kw_client_state_settle(session, &options)) {
            done = false;
            if (awaits_long_pipeline(session))
                sender->deadline_us = MAX(sender->deadline_us, now_us + sender->handover->stall_us);
        } else if (session->subscribed) {
            batch_add(sender, session);
        } else {
            done &= send_client(pick_transfer(sender), session);
        }
    }
    return done;
}

/* Stops moving clients, and resumes those that are left. The new process closes each transfer channel after its last
 * record. */
static void end_transfers(struct kw_transfer_sender *sender) {
    if (sender->ended_us) return;
    sender->ended_us = kw_clock_running_us(&sender->clock);
    if (sender->batch.cut) batch_end(sender, kw_pubsub_cut_has_begun(sender->batch.cut));
    for (struct kw_session *session = sender->worker->sessions; session; session = session->next) {
        if (session->departing) kw_session_set_departing(session, false);
    }
    for (size_t i = 0; i < sender->transfer_count; i++) {
        if (sender->transfers[i].channel) kw_channel_command(sender->transfers[i].channel, -1, "END");
    }
}

static void close_transfer(struct transfer *transfer, bool restore) {
    kw_channel_close(transfer->channel);
    transfer->channel = NULL;
    while (!STAILQ_EMPTY(&transfer->unacked)) pop_parcel(transfer, restore);
}

static void mark_settled(struct kw_transfer_sender *sender) {
    if (!sender->settled) sender->handover->settled++;
    sender->settled = true;
}

/* Unacknowledged clients are closed, because the new process may still start to serve them. */
void kw_transfer_sender_stop(struct kw_worker *worker) {
    struct kw_transfer_sender *sender = worker->restart.sender;
    if (!sender) return;
    end_transfers(sender);
    for (size_t i = 0; i < sender->transfer_count; i++) close_transfer(&sender->transfers[i], false);
    mark_settled(sender);
    sender->handover->finished++;
    worker->restart.sender = NULL;
    uv_close((uv_handle_t *)&sender->timer, kw_server_free_handle_data);
}

static void step_sending(struct kw_transfer_sender *sender, uint64_t now_us) {
    struct kw_worker *worker = sender->worker;
    if (sender->handover->canceled || worker->draining) {
        end_transfers(sender);
        return;
    }
    bool done = now_us >= sender->deadline_us || (move_sessions(sender) && LIST_EMPTY(&worker->restart.receivers));
    if (sender->batch.cut) batch_step(sender);
    if (sender->batch.cut || sender->unacked) return;
    if (done || now_us >= sender->marked_us + SETTLE_US) mark_settled(sender);
    if (done) end_transfers(sender);
}

static void on_step(uv_timer_t *timer) {
    struct kw_transfer_sender *sender = timer->data;
    struct kw_worker *worker = sender->worker;
    uint64_t now_us = kw_clock_running_us(&sender->clock), stall_us = sender->handover->stall_us;
    bool any_open = false;
    KW_ASSERT(worker->restart.sender == sender);
    if (!sender->ended_us) step_sending(sender, now_us);
    /* Close the sockets of the sent clients now. Otherwise a pending write could continue in the next poll. */
    kw_session_flush_all(worker);
    kw_worker_wake(worker);
    for (size_t i = 0; i < sender->transfer_count; i++) {
        const struct transfer *transfer = &sender->transfers[i];
        any_open |= transfer->channel != NULL;

        /* A new process that is only slow must not be killed, because its clients would lose their connections. */
        bool is_stalled = !STAILQ_EMPTY(&transfer->unacked) && now_us >= transfer->waiting_us + stall_us;
        if (is_stalled) sender->handover->broken = true;
    }
    if (sender->settled) uv_timer_set_repeat(timer, SLOW_STEP_MS);
    uint64_t last_us = sender->ended_us ? sender->ended_us : sender->deadline_us;
    if (!any_open || now_us >= last_us + 2 * stall_us) kw_transfer_sender_stop(worker);
}

static void on_message(void *ctx, struct kw_channel_message *message) {
    struct transfer *transfer = ctx;
    if (!kw_arg_equals(message->argv[0], "ACK") || STAILQ_EMPTY(&transfer->unacked)) return;
    pop_parcel(transfer, false);
    transfer->waiting_us = kw_clock_running_us(&transfer->sender->clock);
    transfer->sender->handover->moved++;
}

static void on_end(void *ctx) {
    struct transfer *transfer = ctx;
    if (!transfer->sender->ended_us) transfer->sender->handover->broken = true;
    close_transfer(transfer, true);
    end_transfers(transfer->sender);
}

static void start(struct kw_worker *worker, void *ctx) {
    static const struct kw_channel_ops ops = {on_message, on_end};
    KW_ASSERT(!worker->restart.sender);
    struct kw_transfer_sender *sender = worker->restart.sender = ctx;
    for (size_t i = 0; i < sender->transfer_count; i++) {
        struct transfer *transfer = &sender->transfers[i];
        kw_channel_start(transfer->channel, &worker->loop, &ops, transfer);
    }
    sender->marked_us = kw_clock_running_us(&sender->clock);
    sender->impatient_us = sender->marked_us + sender->handover->timeout_us / 2;
    sender->deadline_us = sender->marked_us + sender->handover->timeout_us;
    uv_timer_init(&worker->loop, &sender->timer);
    sender->timer.data = sender;
    uv_timer_start(&sender->timer, on_step, STEP_MS, STEP_MS);
}

void kw_transfer_sender_start(struct kw_worker *worker, struct kw_client_transfer *handover, const int *fds,
                              size_t count) {
    KW_ASSERT(count > 0);
    struct kw_transfer_sender *sender = kw_calloc(1, sizeof(*sender) + count * sizeof(sender->transfers[0]));
    *sender = (struct kw_transfer_sender){.worker = worker, .handover = handover, .transfer_count = count};
    for (size_t i = 0; i < count; i++) {
        sender->transfers[i] = (struct transfer){.sender = sender, .channel = kw_channel_new(fds[i])};
        STAILQ_INIT(&sender->transfers[i].unacked);
    }
    bool posted = kw_mailbox_call(&worker->mailbox, start, sender);
    KW_ASSERT(posted); /* no restart begins during a shutdown */
}
