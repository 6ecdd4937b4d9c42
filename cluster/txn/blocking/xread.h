/*
 * XREAD and XREADGROUP on streams in several slots, without locks. A round has these steps:
 *
 *   peek    Each shard reports its streams that have new entries or are locked (cluster/stream_peek.h).
 *   check   If a shard cannot judge a stream, a query resolves its `$` or looks for its group. That changes nothing.
 *   read    Each stream that may have new entries gets a command of its own, and the replies are merged.
 *
 * Before it reads, a round waits briefly for the locks that it has met, and then peeks at all streams again.
 *
 * An atomic round instead repeats its peeks until two in a row have found the same versions. XREAD reads between those
 * two. A group delivers afterward, on the condition that the versions still hold.
 *
 * docs/internals/transactions.md explains why. Does no I/O. Not thread-safe. Times are monotonic.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_xread;

/*
 * Copies `argv`, which ends with `count` keys and their IDs. The caller owns the result. If the BLOCK timeout is
 * invalid, returns NULL and appends an error reply to `error`.
 */
struct kw_xread *kw_xread_new(const struct kw_arg *argv, size_t argc, size_t count, long long *block_ms,
                              struct kw_str *error);
void kw_xread_free(struct kw_xread *streams);

/* Returns true for a command that waits for keys: BLPOP and similar commands, or a stream read with BLOCK. */
bool kw_xread_command_blocks(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);
/* Returns the number of streams of a stream read. Returns 0 for another command, or if an ID is missing. */
size_t kw_xread_command_streams(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

size_t kw_xread_count(const struct kw_xread *streams);
unsigned kw_xread_slot(const struct kw_xread *streams, size_t nth);
/* Returns the ID after which the nth stream is read (borrowed). It is `$` only until the stream's shard has replied. */
struct kw_arg kw_xread_id(const struct kw_xread *streams, size_t nth);
void kw_xread_set_id(struct kw_xread *streams, size_t nth, struct kw_arg id);

/* Returns true if the read also takes idle entries, which become available although no stream changes. */
bool kw_xread_claims(const struct kw_xread *streams);

/* Records that the client has blocked, after which XREAD ignores keys of other types. */
void kw_xread_set_blocked(struct kw_xread *streams);

/* ---- Rounds */

enum kw_xread_step {
    KW_XREAD_PEEK,  /* peek at the streams that are due */
    KW_XREAD_CHECK, /* send kw_xread_query() for each of them */
    KW_XREAD_READ,  /* likewise */
    KW_XREAD_PAUSE, /* give a transaction a moment to release its locks */
    KW_XREAD_END,   /* call kw_xread_end() */

    /* The last step of an atomic round can also be one of these. */
    KW_XREAD_DELIVER,    /* run kw_xread_delivery() as a transaction; if it returns nil, continue the round */
    KW_XREAD_TRANSACT,   /* peeks cannot serve it, so read all streams in a transaction */
    KW_XREAD_OBSTRUCTED, /* a stream is unavailable, or has been locked for long */
};

void kw_xread_begin(struct kw_xread *streams);
/* With `is_last`, the client gets nil if this round is empty. Then all streams must have been idle at one moment. */
void kw_xread_begin_atomic(struct kw_xread *streams, bool is_last);
/* Begins a round of XREAD whose only step reads every stream or resolves its `$`. A transaction can run that step. */
void kw_xread_begin_snapshot(struct kw_xread *streams);

/* Returns the next step. Every stream that was due in the previous one must have its result. */
enum kw_xread_step kw_xread_next(struct kw_xread *streams, uint64_t now_us);
bool kw_xread_is_due(const struct kw_xread *streams, size_t nth);
bool kw_xread_is_unavailable(const struct kw_xread *streams, size_t nth);
/* Returns how often this round has found the stream locked. */
unsigned kw_xread_rejections(const struct kw_xread *streams, size_t nth);
/* Returns true if the last peeks have judged every stream, and have met no lock. */
bool kw_xread_has_full_view(const struct kw_xread *streams);

/* Appends the command that peeks at these streams, which are on one node. */
void kw_xread_peek(const struct kw_xread *streams, const size_t *indexes, size_t count, struct kw_str *out);
/* Records its reply. Returns false if that is an error or empty. The streams are then read without a peek. */
bool kw_xread_on_peek(struct kw_xread *streams, const size_t *indexes, size_t count, struct kw_arg reply);

/* Appends this step's command for the nth stream. */
void kw_xread_query(const struct kw_xread *streams, size_t nth, struct kw_str *out);
/* Returns true if that command delivers entries to a consumer group, which is a write. */
bool kw_xread_query_writes(const struct kw_xread *streams, size_t nth);
/* Appends the conditional XREADGROUP of all streams that have new entries. */
void kw_xread_delivery(const struct kw_xread *streams, struct kw_str *out);
/* Record the result of a query: its RESP3 reply, or a rejection by a lock. */
void kw_xread_on_reply(struct kw_xread *streams, size_t nth, struct kw_arg reply);
void kw_xread_on_locked(struct kw_xread *streams, size_t nth);
/* Leaves a stream out of this round, because its shard cannot serve it now. */
void kw_xread_on_unavailable(struct kw_xread *streams, size_t nth);

enum kw_xread_end {
    KW_XREAD_EMPTY,      /* start the next round when a stream changes */
    KW_XREAD_INCOMPLETE, /* start it soon, because a stream was left out */
    KW_XREAD_REPLY,
};

/* Ends the round. The reply has the shape of protocol version `resp`, but always uses RESP3 nulls. */
enum kw_xread_end kw_xread_end(const struct kw_xread *streams, int resp, struct kw_str *reply);
