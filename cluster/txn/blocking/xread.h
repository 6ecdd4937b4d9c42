/*
 * XREAD and XREADGROUP with BLOCK on streams in several slots. Each round sends one query per stream to that stream's
 * shard, and merges the replies. The first round changes nothing: it validates the command and resolves the ID `$`.
 * Does no I/O. Not thread-safe.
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

/* Returns the ID after which the nth stream is read (borrowed). It is `$` only until the first round has ended. */
struct kw_arg kw_xread_id(const struct kw_xread *streams, size_t nth);

/* Returns true if this round's commands deliver entries to a consumer group, which is a write. */
bool kw_xread_round_writes(const struct kw_xread *streams);

/* Returns true if the read also takes idle entries, which become available although no stream changes. */
bool kw_xread_claims(const struct kw_xread *streams);

/* Records that the client has blocked, after which XREAD ignores keys of other types. */
void kw_xread_set_blocked(struct kw_xread *streams);

/* Appends this round's command for the nth stream. */
void kw_xread_query(const struct kw_xread *streams, size_t nth, struct kw_str *out);

/* Records the RESP3 reply, which is NULL if the connection was lost. Returns false if the query must be retried. */
bool kw_xread_on_reply(struct kw_xread *streams, size_t nth, const char *reply_data, size_t len);

enum kw_xread_end {
    KW_XREAD_AGAIN, /* start the next round now */
    KW_XREAD_EMPTY, /* start it when a stream changes */
    KW_XREAD_REPLY,
};

/* Ends the round. The reply has the shape of protocol version `resp`, but always uses RESP3 nulls. */
enum kw_xread_end kw_xread_end(struct kw_xread *streams, int resp, struct kw_str *reply);
