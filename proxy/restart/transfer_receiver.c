/*
 * The new process's side of a transfer channel. A client is acknowledged before its socket is used, so that the old
 * process knows exactly which clients it can keep if this one dies. A subscriber is restored before its socket arrives,
 * and collects the messages after the cut (pubsub/cut.h) until then.
 */
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/net/channel.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/cut.h"
#include "proxy/restart/client_state.h"
#include "proxy/restart/transfer.h"
#include "proxy/session/session.h"

enum { STEP_MS = 1 };

struct batch {
    LIST_ENTRY(batch) entry;
    struct kw_pubsub_cut *cut; /* owned */
    enum { COLLECTING, PREPARING, PUBLISHED } state;
    uint64_t deadline_us; /* set by UNCUT, after which this process may still have to reach the marker */
};

struct kw_transfer_receiver {
    LIST_ENTRY(kw_transfer_receiver) entry;
    struct kw_worker *worker;
    struct kw_channel *channel;    /* owned; NULL once closed */
    uv_timer_t timer;              /* runs while there are batches */
    struct kw_running_clock clock; /* for their deadlines */
    LIST_HEAD(, batch) batches;    /* owned */
    struct batch *open;            /* between CUT and UNCUT, otherwise NULL */
};

static void batch_free(struct batch *batch) {
    LIST_REMOVE(batch, entry);
    kw_pubsub_cut_free(batch->cut);
    kw_free(batch);
}

static void free_if_done(struct kw_transfer_receiver *receiver) {
    if (receiver->channel || !LIST_EMPTY(&receiver->batches)) return;
    LIST_REMOVE(receiver, entry);
    uv_close((uv_handle_t *)&receiver->timer, kw_server_free_handle_data);
}

/* ---- subscribers */

static void on_step(uv_timer_t *timer) {
    struct kw_transfer_receiver *receiver = timer->data;
    uint64_t now_us = kw_clock_running_us(&receiver->clock);
    for (struct batch *batch = LIST_FIRST(&receiver->batches), *next; batch; batch = next) {
        next = LIST_NEXT(batch, entry);
        if (batch != receiver->open) {
            if (kw_pubsub_cut_is_complete(batch->cut) || now_us >= batch->deadline_us) batch_free(batch);
        } else if (batch->state == PREPARING && kw_pubsub_cut_prepare(batch->cut)) {
            batch->state = PUBLISHED;
            kw_pubsub_cut_publish(batch->cut);
        }
    }
    kw_worker_wake(receiver->worker);
    if (LIST_EMPTY(&receiver->batches)) uv_timer_stop(timer);
    free_if_done(receiver);
}

/* Drops the subscribers whose sockets did not arrive. */
static void end_batch(struct kw_transfer_receiver *receiver) {
    struct batch *batch = receiver->open;
    if (!batch) return;
    receiver->open = NULL;
    batch->deadline_us = kw_clock_running_us(&receiver->clock) + kw_request_timeout_us(receiver->worker);
    for (struct kw_session *session = kw_pubsub_cut_next(batch->cut, NULL), *next; session; session = next) {
        next = kw_pubsub_cut_next(batch->cut, session);
        if (kw_stream_fd(&session->stream) < 0) kw_session_close(session);
    }
}

static void begin_batch(struct kw_transfer_receiver *receiver, struct kw_arg id) {
    uint64_t number = 0;
    (void)kw_arg_uint(id, UINT64_MAX, &number); /* with a wrong ID, the old process times out */
    end_batch(receiver);
    struct batch *batch = receiver->open = kw_calloc(1, sizeof(*batch));
    batch->cut = kw_pubsub_cut_new(receiver->worker, KW_CUT_RECEIVER, number);
    LIST_INSERT_HEAD(&receiver->batches, batch, entry);
    uv_timer_start(&receiver->timer, on_step, STEP_MS, STEP_MS);
}

static void add_subscriber(struct kw_transfer_receiver *receiver, struct kw_record record) {
    struct kw_session *session = kw_client_state_restore(receiver->worker, record);
    if (session && session->subscribed) {
        kw_pubsub_cut_add(receiver->open->cut, session);
    } else if (session) {
        kw_session_close(session);
    }
}

/* ---- messages */

static void on_end(void *ctx) {
    struct kw_transfer_receiver *receiver = ctx;
    kw_channel_close(receiver->channel);
    receiver->channel = NULL;
    end_batch(receiver);
    free_if_done(receiver);
}

/* Returns the session that SUBSCRIBER created for this record, or NULL if there is none or it was closed. */
static struct kw_session *find_subscriber(const struct batch *batch, struct kw_record record) {
    uint64_t id = kw_record_number(record, "id");
    struct kw_session *session = kw_pubsub_cut_next(batch->cut, NULL);
    while (session && session->pipeline.id != id) session = kw_pubsub_cut_next(batch->cut, session);
    return session;
}

static void receive_client(struct kw_transfer_receiver *receiver, struct kw_channel_message *message,
                           bool is_subscriber) {
    KW_ASSERT(message->fd >= 0 && (receiver->open || !is_subscriber));
    struct kw_record record = {message->argv + 1, message->argv + message->argc};
    kw_channel_command(receiver->channel, -1, "ACK");
    (void)kw_channel_flush(receiver->channel); /* after a failure, the old process is gone or has given the client up */
    struct kw_session *session =
        is_subscriber ? find_subscriber(receiver->open, record) : kw_client_state_restore(receiver->worker, record);
    if (!session) return;
    kw_client_state_attach(session, message->fd, record);
    message->fd = -1;
}

static void on_message(void *ctx, struct kw_channel_message *message) {
    struct kw_transfer_receiver *receiver = ctx;
    struct kw_arg type = message->argv[0];
    if (kw_arg_equals(type, "END") || receiver->worker->draining) {
        on_end(receiver);
    } else if (kw_arg_equals(type, "CLIENT") && message->fd >= 0) {
        receive_client(receiver, message, false);
    } else if (kw_arg_equals(type, "CUT") && message->argc > 1) {
        begin_batch(receiver, message->argv[1]);
    } else if (!receiver->open) {
        return;
    } else if (kw_arg_equals(type, "SUBSCRIBER")) {
        add_subscriber(receiver, (struct kw_record){message->argv + 1, message->argv + message->argc});
    } else if (kw_arg_equals(type, "PUBLISH")) {
        receiver->open->state = PREPARING;
    } else if (kw_arg_equals(type, "ATTACH") && message->fd >= 0) {
        receive_client(receiver, message, true);
    } else if (kw_arg_equals(type, "UNCUT")) {
        end_batch(receiver);
    }
}

/* ---- lifecycle */

static void start(struct kw_worker *worker, void *ctx) {
    static const struct kw_channel_ops ops = {on_message, on_end};
    struct kw_transfer_receiver *receiver = ctx;
    LIST_INSERT_HEAD(&worker->restart.receivers, receiver, entry);
    uv_timer_init(&worker->loop, &receiver->timer);
    receiver->timer.data = receiver;
    kw_channel_start(receiver->channel, &worker->loop, &ops, receiver);
}

void kw_transfer_receiver_start(struct kw_worker *worker, int fd) {
    KW_ASSERT(fd >= 0);
    struct kw_transfer_receiver *receiver = kw_malloc(sizeof(*receiver));
    *receiver = (struct kw_transfer_receiver){.worker = worker, .channel = kw_channel_new(fd)};
    if (kw_mailbox_call(&worker->mailbox, start, receiver)) return;
    kw_channel_close(receiver->channel);
    kw_free(receiver);
}

void kw_transfer_receiver_stop(struct kw_worker *worker) {
    for (struct kw_transfer_receiver *receiver; (receiver = LIST_FIRST(&worker->restart.receivers));) {
        end_batch(receiver);
        for (struct batch *batch = LIST_FIRST(&receiver->batches), *next; batch; batch = next) {
            next = LIST_NEXT(batch, entry);
            batch_free(batch);
        }
        on_end(receiver);
    }
}
