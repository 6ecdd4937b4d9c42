/* Keeps an unbroken chain of changes in one buffer. */
#include "meta/state/user_log.h"

#include <string.h>

#include "raft/pages/bytes.h"

enum { LENGTH_AT = 8, HEADER = 12 };

void kw_user_log_deinit(struct kw_user_log *log) {
    kw_str_deinit(&log->changes);
}

static size_t next_offset(const struct kw_user_log *log, size_t at) {
    return at + HEADER + kw_get32(log->changes.data + at + LENGTH_AT);
}

/* Drops half of the buffer at once, so that few changes pay for the move. */
static void drop_oldest(struct kw_user_log *log) {
    size_t at = 0;
    while (log->changes.len - at > KW_USER_LOG_BYTES_MAX / 2) at = next_offset(log, at);
    memmove(log->changes.data, log->changes.data + at, log->changes.len - at);
    log->changes.len -= at;
}

void kw_user_log_add(struct kw_user_log *log, uint64_t from, uint64_t to, struct kw_arg change) {
    if (from != log->version) kw_str_clear(&log->changes); /* a PUT or a restore has replaced all users */
    if (log->changes.len > KW_USER_LOG_BYTES_MAX) drop_oldest(log);
    kw_str_append_number(&log->changes, 8, from);
    kw_str_append_number(&log->changes, 4, change.len);
    kw_str_append(&log->changes, change.data, change.len);
    log->version = to;
}

bool kw_user_log_read(const struct kw_user_log *log, uint64_t from, uint64_t to, struct kw_str *out) {
    if (from == to) return true;
    if (to != log->version) return false;
    size_t at = 0;
    while (at < log->changes.len && kw_get64(log->changes.data + at) != from) at = next_offset(log, at);
    if (at == log->changes.len) return false;
    for (; at < log->changes.len; at = next_offset(log, at)) {
        struct kw_arg change = {log->changes.data + at + HEADER, next_offset(log, at) - at - HEADER};
        kw_str_append(out, change.data, change.len);
        if (change.len > 0 && change.data[change.len - 1] != '\n') kw_str_append(out, "\n", 1);
    }
    return true;
}
