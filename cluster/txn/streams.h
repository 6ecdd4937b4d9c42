/*
 * XREAD and XREADGROUP with BLOCK over several slots. Streams are long and must not travel, so each is read at its own
 * shard, in rounds: one question for each stream, and from the answers the client's reply. The first round reads
 * nothing. It finds what is wrong before any entry is handed out, and what `$` stands for. Pure; not thread-safe.
 */
#ifndef KW_CLUSTER_TXN_STREAMS_H
#define KW_CLUSTER_TXN_STREAMS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_streams;

/*
 * `argv` is copied; its last `2 * count` words are the keys and their ids. Own. NULL: the time behind BLOCK is wrong,
 * and `error` says so.
 */
struct kw_streams *kw_streams_new(const struct kw_arg *argv, size_t argc, size_t count, long long *block_ms,
                                  struct kw_str *error);
void kw_streams_free(struct kw_streams *streams);

/* Returns true for a command that waits for keys: BLPOP and similar commands, or a stream read with BLOCK. */
bool kw_txn_command_blocks(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* Appends the question of this round for the nth stream. */
void kw_streams_ask(const struct kw_streams *streams, size_t nth, struct kw_str *out);

/* Takes its answer, in RESP3; NULL: it is lost. False: the node did not serve it now. */
bool kw_streams_take(struct kw_streams *streams, size_t nth, const char *answer, size_t len);

enum kw_streams_end {
    KW_STREAMS_AGAIN, /* the next round begins at once */
    KW_STREAMS_EMPTY, /* ... when a stream has changed */
    KW_STREAMS_REPLY,
};

/* The round is over. The reply has the form that `resp` asks for, but its nils are those of RESP3. */
enum kw_streams_end kw_streams_end(struct kw_streams *streams, int resp, struct kw_str *reply);

#endif
