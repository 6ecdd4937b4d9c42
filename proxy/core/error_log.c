/*
 * A row counts in steps of five seconds, and keeps one recent example. A flood of errors renews the example only a few
 * times per second, so that it costs little more than counting.
 */
#include "proxy/core/error_log.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/printable.h"
#include "cluster/catalog/command.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/sender.h"

#define UNKNOWN_COMMAND "ERR unknown command '"

enum { STEP_US = 5 * 1000 * 1000, STEPS = 12, RECENT_STEPS = 3, EXAMPLE_US = 100 * 1000 };

struct kind {
    char code[24];
    char command[40]; /* may be empty */
};

struct example {
    uint64_t at_us;
    char message[160], user[64];
    struct kw_sender sender;
};

struct kw_error_log_row {
    struct kind kind;
    uint64_t step;          /* of the latest count; 0 in an unused row */
    uint64_t counts[STEPS]; /* by step, modulo STEPS */
    struct example example;
};

void kw_error_log_deinit(struct kw_error_log *log) {
    kw_free(log->rows);
    log->rows = nullptr;
}

static uint64_t step_of(uint64_t now_us) {
    return (now_us / STEP_US) + STEPS;
}

/* Returns the count of the last `steps` steps, including the current one. */
static uint64_t count_of(const struct kw_error_log_row *row, uint64_t now, unsigned steps) {
    uint64_t count = 0;
    for (uint64_t step = now - steps + 1; step <= row->step && step <= now; step++) count += row->counts[step % STEPS];
    return count;
}

static void advance(struct kw_error_log_row *row, uint64_t now) {
    if (row->step + STEPS < now) row->step = now - STEPS;
    while (row->step < now) row->counts[++row->step % STEPS] = 0;
}

/* Returns the row of a kind. Otherwise, empties the rarest row for it, unless that has at least `weight` errors. */
static struct kw_error_log_row *row_of(struct kw_error_log *log, const struct kind *kind, uint64_t now,
                                       uint64_t weight) {
    if (!log->rows) log->rows = kw_calloc(KW_ERROR_LOG_ROWS, sizeof(*log->rows));
    for (struct kw_error_log_row *row = log->rows; row < log->rows + KW_ERROR_LOG_ROWS; row++) {
        if (row->step != 0 && memcmp(&row->kind, kind, sizeof(*kind)) == 0) return row;
    }
    struct kw_error_log_row *rarest = nullptr;
    for (struct kw_error_log_row *row = log->rows; row < log->rows + KW_ERROR_LOG_ROWS && weight > 0; row++) {
        uint64_t count = count_of(row, now, STEPS);
        if (count >= weight) continue;
        rarest = row;
        weight = count;
    }
    if (rarest) *rarest = (struct kw_error_log_row){.kind = *kind};
    return rarest;
}

/* The error for an unknown command quotes its arguments, which could be a password after a misspelled AUTH. */
static struct kw_arg message_of(struct kw_arg reply, struct kw_arg *unknown_name) {
    KW_ASSERT(reply.len > 0);
    struct kw_arg rest = {reply.data + 1, reply.len - 1}, message = kw_arg_cut(&rest, '\r');
    size_t start = strlen(UNKNOWN_COMMAND);
    if (!kw_starts_with(message.data, message.len, UNKNOWN_COMMAND)) return message;
    rest = (struct kw_arg){message.data + start, message.len - start};
    *unknown_name = kw_arg_cut(&rest, '\'');
    if (start + unknown_name->len < message.len) message.len = start + unknown_name->len + 1;
    return message;
}

void kw_error_log_add(struct kw_error_log *log, const struct kw_pipeline *sender, const struct kw_command *cmd,
                      struct kw_arg reply, uint64_t now_us) {
    struct kind kind = {};
    struct kw_arg name = kw_arg_of(""), message = message_of(reply, &name), rest = message;
    kw_printable_copy(kind.code, sizeof(kind.code), kw_arg_cut(&rest, ' '));
    kw_printable_copy(kind.command, sizeof(kind.command), cmd ? kw_arg_of(cmd->name) : name);
    struct kw_error_log_row *row = row_of(log, &kind, step_of(now_us), UINT64_MAX);
    KW_ASSERT(row);
    bool is_new = row->step == 0;
    advance(row, step_of(now_us));
    row->counts[row->step % STEPS]++;
    if (!is_new && now_us < row->example.at_us + EXAMPLE_US) return;

    row->example.at_us = now_us;
    kw_printable_copy(row->example.message, sizeof(row->example.message), message);
    kw_sender_set(&row->example.sender, sender);
    if (sender)
        kw_printable_copy(row->example.user, sizeof(row->example.user), kw_arg_of(kw_pipeline_client.user(sender)));
}

void kw_error_log_merge(struct kw_error_log *sum, const struct kw_error_log *from, uint64_t now_us) {
    uint64_t now = step_of(now_us);
    for (unsigned i = 0; from->rows && i < KW_ERROR_LOG_ROWS; i++) {
        struct kw_error_log_row added = from->rows[i];
        uint64_t count = count_of(&added, now, STEPS);
        struct kw_error_log_row *row = count > 0 ? row_of(sum, &added.kind, now, count) : nullptr;
        if (!row) continue;
        advance(row, now);
        advance(&added, now);
        for (unsigned step = 0; step < STEPS; step++) row->counts[step] += added.counts[step];
        if (added.example.at_us >= row->example.at_us) row->example = added.example;
    }
}

struct rank {
    uint64_t count;
    const struct kw_error_log_row *row;
};

static int most_frequent_first(const void *a, const void *b) {
    const struct rank *one = a, *other = b;
    if (one->count != other->count) return one->count > other->count ? -1 : 1;
    return memcmp(&one->row->kind, &other->row->kind, sizeof(struct kind));
}

void kw_error_log_print(const struct kw_error_log *log, size_t limit, uint64_t now_us, struct kw_str *out) {
    struct rank ranks[KW_ERROR_LOG_ROWS];
    uint64_t now = step_of(now_us);
    size_t count = 0;
    for (unsigned i = 0; log->rows && i < KW_ERROR_LOG_ROWS; i++) {
        ranks[count] = (struct rank){count_of(&log->rows[i], now, STEPS), &log->rows[i]};
        count += ranks[count].count > 0;
    }
    qsort(ranks, count, sizeof(*ranks), most_frequent_first);
    if (count > limit) count = limit;
    kw_str_resp_array(out, count);
    for (const struct rank *rank = ranks; rank < ranks + count; rank++) {
        const struct example *example = &rank->row->example;
        kw_str_resp_map(out, 3, 7 + KW_SENDER_FIELDS);
        kw_str_resp_named_text(out, "code", rank->row->kind.code);
        kw_str_resp_named_text(out, "command", rank->row->kind.command);
        kw_str_resp_named_int(out, "count", (long long)rank->count);
        kw_str_resp_named_int(out, "recent", (long long)count_of(rank->row, now, RECENT_STEPS));
        kw_str_resp_named_int(out, "age_ms", now_us > example->at_us ? (long long)(now_us - example->at_us) / 1000 : 0);
        kw_str_resp_named_text(out, "message", example->message);
        kw_str_resp_named_text(out, "user", example->user);
        kw_sender_print(&example->sender, out);
    }
}
