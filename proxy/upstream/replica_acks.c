/* Sends the barrier and WAIT, or polls replication offsets with exponential backoff. A failed check closes the link. */
#include "proxy/upstream/replica_acks.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "base/str.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

/* WAIT gets the remainder of request-timeout, but at least a tenth of it. */
enum { MIN_TIMEOUT_DIVISOR = 10, STUCK_US = 200 * 1000 };

enum {
    UNREACHABLE_COUNT = 9999, /* a WAIT for this many replicas always blocks, which makes them report their offsets */
    POLL_GROWTH = 2,
    ERROR_SHOWN_MAX = 160,
};

/* The payload is what FUNCTION DUMP returns on Redis 7.0 without functions: the RDB version and a checksum. */
static const char barrier[] =
    "*3\r\n$8\r\nFUNCTION\r\n$7\r\nRESTORE\r\n$10\r\n\x0a\x00\x5d\x9b\x5c\x40\x0f\x7f\xa2\xda\r\n";

void kw_replica_acks_schedule(struct kw_link *link, uint64_t since_us, unsigned replicas) {
    if (!link->confirm.due_us) link->confirm.due_us = since_us;
    if (link->confirm.due < replicas) link->confirm.due = replicas;
    kw_link_mark_dirty(link);
}

static uint64_t timeout_ms(const struct kw_link *link, uint64_t now_us) {
    uint64_t total_us = kw_request_timeout_us(link->worker);
    uint64_t spent_us = now_us > link->confirm.due_us ? now_us - link->confirm.due_us : 0;
    uint64_t left_us = spent_us < total_us ? total_us - spent_us : 0;
    return (left_us > total_us / MIN_TIMEOUT_DIVISOR ? left_us : total_us / MIN_TIMEOUT_DIVISOR) / 1000;
}

void kw_replica_acks_append_barrier(struct kw_str *frame) {
    kw_str_append(frame, barrier, sizeof(barrier) - 1);
}

int kw_replica_acks_send_wait(struct kw_link *link, const struct kw_reply_handler *handler, bool with_barrier,
                              unsigned replicas, uint64_t limit_ms) {
    struct kw_str frame = {0};
    if (with_barrier) kw_replica_acks_append_barrier(&frame);
    kw_resp_command(&frame, "WAIT %u %llu", replicas, (unsigned long long)limit_ms);
    int err = kw_link_send_internal(link, handler, frame.data, frame.len);
    if (!err) link->tail->attempt.skip = with_barrier;
    kw_str_deinit(&frame);
    return err;
}

/* Keeps the replies waiting and compares offsets again, with more time for the replicas. */
static void poll_again(struct kw_link *link) {
    struct kw_replica_acks *confirm = &link->confirm;
    confirm->poll_ms = confirm->poll_ms ? confirm->poll_ms * POLL_GROWTH : 1;
    confirm->sent_us = 0;
    kw_replica_acks_schedule(link, kw_worker_now_us(link->worker), confirm->wanted);
}

/* Reports the result of a check. `doubt` is why the count is unknown, or "". */
static void finish_check(struct kw_link *link, size_t count, const char *doubt) {
    struct kw_replica_acks *confirm = &link->confirm;
    confirm->sent_us = 0;
    confirm->poll_ms = 0;
    /* Writes whose replies arrived after WAIT was sent also ran before it. */
    if (link->kind >= KW_LINK_SHARED_KINDS) confirm->due_us = 0;
    if (count < confirm->wanted) {
        confirm->lacking = (unsigned)count + 1;
    } else if (confirm->wanted >= confirm->lacking) {
        confirm->lacking = 0;
    }
    kw_link_user.confirmed(link, count, doubt);
    if (kw_link_is_closing(link)) return;
    if (doubt[0]) {
        /* The node may have become a replica. Close the link, so that unsent requests are rerouted. */
        kw_link_close(link, "the node did not report the replication status of recent writes");
    } else if (link->out.bytes || confirm->due_us) { /* the next batch may have been sent already */
        kw_link_mark_dirty(link);
    }
}

static void fail_check(struct kw_link *link, const char *text, size_t len) {
    char doubt[ERROR_SHOWN_MAX + 100];
    snprintf(doubt, sizeof(doubt), "its node did not report the replication status (%.*s)",
             (int)kw_resp_line_len(text, len < ERROR_SHOWN_MAX ? len : ERROR_SHOWN_MAX), text);
    finish_check(link, 0, doubt);
}

/* Takes the INFO before WAIT, which has the offset that the replies depend on. */
static void on_offset(struct kw_link *link, struct kw_request *req, const char *head, size_t len) {
    struct kw_node_info info;
    char *text = kw_request_copy_reply(req);
    if (!kw_node_info_parse(&info, text, req->reply.bytes)) fail_check(link, head, len);
    link->confirm.offset = info.stream_offset > 0 ? (uint64_t)info.stream_offset : 1;
    kw_free(text);
}

static void on_count(struct kw_link *link, struct kw_request *wait, const char *text, size_t len) {
    link->confirm.count = (unsigned)kw_arg_digits(text + 1, text + len);
    link->confirm.barrier_failed = wait->attempt.has_queue_error;
    if (text[0] != ':') fail_check(link, text, len);
}

/* Takes the INFO after WAIT. */
static void on_status(struct kw_link *link, struct kw_request *req, const char *head, size_t len) {
    struct kw_replica_acks *confirm = &link->confirm;
    struct kw_node_info info;
    char *text = kw_request_copy_reply(req);
    bool valid = kw_node_info_parse(&info, text, req->reply.bytes);
    size_t count = confirm->count;
    bool inconclusive = confirm->barrier_failed && count > 0;
    if (confirm->poll_ms) {
        uint64_t limit_ms = kw_request_timeout_us(link->worker) / 1000 / POLL_GROWTH / POLL_GROWTH;
        count = kw_node_info_replicas_at((struct kw_arg){text, req->reply.bytes}, confirm->offset);
        inconclusive = count < confirm->wanted && confirm->poll_ms < limit_ms;
    }
    kw_free(text);
    if (!valid) {
        fail_check(link, head, len);
    } else if (!kw_node_history_verify(link, &info)) {
        finish_check(link, 0, "its node was demoted before its replicas confirmed it");
    } else if (inconclusive && confirm->unconfirmed) {
        poll_again(link);
    } else {
        finish_check(link, count, "");
    }
}

static int send_check(struct kw_link *link, uint64_t now_us) {
    static const struct kw_reply_handler offset = {.reply = on_offset, .keeps_reply = true};
    static const struct kw_reply_handler count = {.reply = on_count};
    static const struct kw_reply_handler status = {.reply = on_status, .keeps_reply = true};
    const struct kw_replica_acks *confirm = &link->confirm;
    int err;
    if (confirm->poll_ms) {
        err = kw_internal_request_send(link, &offset, "INFO replication");
        if (!err) err = kw_replica_acks_send_wait(link, &count, false, UNREACHABLE_COUNT, confirm->poll_ms);
    } else {
        err = kw_replica_acks_send_wait(link, &count, true, confirm->due, timeout_ms(link, now_us));
    }
    return err ? err : kw_internal_request_send(link, &status, "INFO replication");
}

bool kw_replica_acks_flush(struct kw_link *link) {
    KW_ASSERT(link->state == KW_LINK_READY);
    struct kw_replica_acks *confirm = &link->confirm;
    KW_ASSERT(confirm->due_us || confirm->sent_us);
    if (confirm->sent_us) return kw_link_sent_offset(link) < confirm->sent_end;
    uint64_t now_us = kw_worker_now_us(link->worker);
    if (kw_key_locks_clear_blocking(link) || send_check(link, now_us)) {
        kw_link_close(link, "out of memory");
        return false;
    }
    confirm->wanted = confirm->due;
    confirm->due = 0;
    confirm->due_us = 0;
    confirm->sent_us = now_us;
    confirm->sent_end = link->enqueued;
    return true;
}

bool kw_replica_acks_is_stuck(struct kw_link *link, unsigned replicas) {
    const struct kw_replica_acks *confirm = &link->confirm;
    uint64_t now_us = kw_worker_now_us(link->worker);
    bool lacking = confirm->lacking && replicas >= confirm->lacking;
    if (lacking && !confirm->sent_us) kw_replica_acks_schedule(link, now_us, replicas);
    return lacking || (confirm->sent_us && now_us - confirm->sent_us > STUCK_US);
}
