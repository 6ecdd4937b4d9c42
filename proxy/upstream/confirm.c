/* Sends the barrier and WAIT, or polls replication offsets with exponential backoff. A failed check closes the link. */
#include "proxy/upstream/confirm.h"

#include <stdio.h>
#include <string.h>

#include "base/resp/command.h"
#include "base/resp/reader.h"
#include "base/str.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

/* WAIT gets the remainder of request-timeout, but at least a tenth of it. */
enum { MIN_TIMEOUT_DIVISOR = 10, STUCK_US = 200 * 1000 };

enum {
    UNREACHABLE_COUNT = 9999, /* a WAIT for this many replicas always blocks, which makes them report their offsets */
    POLL_GROWTH = 2,
    ERROR_SHOWN_MAX = 160,
};

enum result {
    COUNTED, /* the number of replicas that have the writes is known */
    PENDING, /* another reply will follow */
    FAILED,  /* the node did not report its replication status */
};

/* The payload is what FUNCTION DUMP returns on Redis 7.0 without functions: the RDB version and a checksum. */
static const char barrier[] =
    "*3\r\n$8\r\nFUNCTION\r\n$7\r\nRESTORE\r\n$10\r\n\x0a\x00\x5d\x9b\x5c\x40\x0f\x7f\xa2\xda\r\n";

void kw_confirm_schedule(struct kw_link *link, uint64_t since_us, unsigned replicas) {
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

int kw_confirm_barrier(struct kw_link *link) {
    return kw_link_send_internal(link, NULL, barrier, sizeof(barrier) - 1);
}

void kw_confirm_append_barrier(struct kw_str *frame) {
    kw_str_append(frame, barrier, sizeof(barrier) - 1);
}

/* Reads the number after the next `label` and advances `*at`. Returns false if there is none. */
static bool next_number(const char **at, const char *end, const char *label, uint64_t *number) {
    const char *found = memmem(*at, (size_t)(end - *at), label, strlen(label));
    if (!found) return false;
    *at = found + strlen(label);
    *number = kw_digits(*at, end);
    return *number != SIZE_MAX;
}

/* Keeps the replies waiting and compares offsets again, with more time for the replicas. */
static enum result poll_again(struct kw_link *link) {
    struct kw_confirm *confirm = &link->confirm;
    confirm->poll_ms = confirm->poll_ms ? confirm->poll_ms * POLL_GROWTH : 1;
    confirm->sent_us = 0;
    kw_confirm_schedule(link, kw_worker_now_us(link->worker), confirm->wanted);
    return PENDING;
}

/* The first INFO has the offset that the replies depend on, and the second has the replicas' progress. */
static enum result read_offsets(struct kw_link *link, const char *text, const char *end, size_t *count) {
    struct kw_confirm *confirm = &link->confirm;
    uint64_t offset = 0;
    if (text[0] == '-') return FAILED;
    if (!confirm->offset) {
        if (!next_number(&text, end, "master_repl_offset:", &offset)) return FAILED;
        confirm->offset = offset ? offset : 1;
        return PENDING;
    }
    while (next_number(&text, end, "state=online,offset=", &offset)) *count += offset >= confirm->offset;
    uint64_t limit_ms = kw_request_timeout_us(link->worker) / 1000 / POLL_GROWTH / POLL_GROWTH;
    if (*count < confirm->wanted && confirm->unconfirmed && confirm->poll_ms < limit_ms) return poll_again(link);
    confirm->poll_ms = 0;
    return COUNTED;
}

static enum result read_reply(struct kw_link *link, const struct kw_request *wait, const char *text, size_t len,
                              size_t *count) {
    bool first_failed = wait->flags & KW_REQF_QUEUE_ERROR;
    *count = 0;
    if (link->confirm.poll_ms) return first_failed ? FAILED : read_offsets(link, text, text + len, count);
    if (text[0] != ':') return FAILED;
    *count = kw_digits(text + 1, text + len);
    /* Without the barrier, WAIT's count is only an upper bound. */
    return first_failed && *count > 0 && link->confirm.unconfirmed ? poll_again(link) : COUNTED;
}

static void on_reply(struct kw_link *link, struct kw_request *wait, const char *text, size_t len) {
    struct kw_confirm *confirm = &link->confirm;
    char doubt[ERROR_SHOWN_MAX + 100] = "";
    size_t count;
    enum result result = read_reply(link, wait, text, len, &count);
    if (result == PENDING) return;
    confirm->sent_us = 0;
    /* Writes whose replies arrived after WAIT was sent also ran before it. */
    if (link->kind >= KW_LINK_SHARED_KINDS) confirm->due_us = 0;
    if (count < confirm->wanted) {
        confirm->lacking = (unsigned)count + 1;
    } else if (confirm->wanted >= confirm->lacking) {
        confirm->lacking = 0;
    }
    if (result == FAILED) {
        snprintf(doubt, sizeof(doubt), "its node did not report the replication status (%.*s)",
                 (int)kw_resp_line_len(text, len < ERROR_SHOWN_MAX ? len : ERROR_SHOWN_MAX), text);
    }
    kw_link_user.confirmed(link, count, doubt);
    if (link->closing) return;
    if (result == FAILED) {
        /* The node may have become a replica. Close the link, so that unsent requests are rerouted. */
        kw_link_close(link, "the node did not report the replication status of recent writes");
    } else if (link->out.bytes) {
        kw_link_mark_dirty(link);
    }
}

/* The last request has two commands, and only the second reply goes to the handler. */
static int send_check(struct kw_link *link, uint64_t now_us) {
    static const struct kw_reply_handler handler = {.reply = on_reply};
    struct kw_confirm *confirm = &link->confirm;
    struct kw_str text = {0};
    int err = 0;
    if (confirm->poll_ms) {
        confirm->offset = 0;
        err = kw_link_send_command(link, &handler, "INFO replication");
        kw_resp_command(&text, "WAIT %d %u", UNREACHABLE_COUNT, confirm->poll_ms);
        kw_resp_command(&text, "INFO replication");
    } else {
        kw_confirm_append_barrier(&text);
        kw_resp_command(&text, "WAIT %u %llu", confirm->due, (unsigned long long)timeout_ms(link, now_us));
    }
    if (!err) err = kw_link_send_internal(link, &handler, text.data, text.len);
    if (!err) link->tail->skip = 1;
    kw_str_deinit(&text);
    return err;
}

static int start_check(struct kw_link *link, uint64_t now_us) {
    struct kw_confirm *confirm = &link->confirm;
    int err = kw_key_locks_clear_blocking(link);
    if (!err) err = send_check(link, now_us);
    if (err) return err;
    confirm->wanted = confirm->due;
    confirm->due = 0;
    confirm->due_us = 0;
    confirm->sent_us = now_us;
    confirm->sent_end = link->enqueued;
    return 0;
}

bool kw_confirm_flush(struct kw_link *link) {
    struct kw_confirm *confirm = &link->confirm;
    if (confirm->sent_us) return kw_link_sent_offset(link) < confirm->sent_end;
    if (start_check(link, kw_worker_now_us(link->worker)) == 0) return true;
    kw_link_close(link, "out of memory");
    return false;
}

bool kw_confirm_is_stuck(struct kw_link *link, unsigned replicas) {
    const struct kw_confirm *confirm = &link->confirm;
    uint64_t now_us = kw_worker_now_us(link->worker);
    bool lacking = confirm->lacking && replicas >= confirm->lacking;
    if (lacking && !confirm->sent_us) kw_confirm_schedule(link, now_us, replicas);
    return lacking || (confirm->sent_us && now_us - confirm->sent_us > STUCK_US);
}
