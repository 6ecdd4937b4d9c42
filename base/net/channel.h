/*
 * Messages between two processes, over a connected Unix stream socket. A message is a command in RESP, as
 * base/resp/command.h builds it, and may carry one file descriptor. A channel belongs to one thread.
 */
#pragma once

#include <uv.h>

#include "base/arg.h"
#include "base/args.h"
#include "base/str.h"

struct kw_channel;

struct kw_channel_message {
    struct kw_arg *argv; /* at least one; borrowed until the next message is received */
    size_t argc;
    int fd; /* -1: none. The receiver takes ownership by setting it to -1; otherwise the channel closes it. */
};

struct kw_channel_ops {
    void (*on_message)(void *ctx, struct kw_channel_message *message);
    /* The peer has closed the socket or sent an invalid message. The owner must close the channel in this call. */
    void (*on_end)(void *ctx);
};

/* Takes ownership of the socket. */
struct kw_channel *kw_channel_new(int fd);
/* Starts delivering messages and sending queued ones. `ops` is borrowed. */
void kw_channel_start(struct kw_channel *channel, uv_loop_t *loop, const struct kw_channel_ops *ops, void *ctx);
/* Discards unsent messages and frees the channel. No callback runs afterward. Accepts NULL. */
void kw_channel_close(struct kw_channel *channel);

/*
 * Sends or queues a copy of a command of less than 4 GiB, with a duplicate of `fd` unless that is -1. After a failure,
 * nothing more is sent, and `on_end` follows the peer's remaining messages.
 */
void kw_channel_send(struct kw_channel *channel, const struct kw_str *command, int fd);
/* Likewise, for the command that kw_resp_command() builds from `format`. */
void kw_channel_command(struct kw_channel *channel, int fd, const char *format, ...) KW_PRINTF(3, 4);

/* Likewise, for a type followed by the fields of a record (base/record.h). */
void kw_channel_record(struct kw_channel *channel, int fd, const char *type, const struct kw_args *record);

/* Blocks until the kernel has all queued messages. Returns false if sending has failed. */
bool kw_channel_flush(struct kw_channel *channel);
/* Blocks until a message arrives, and returns it (borrowed), or NULL at the end. Call before kw_channel_start(). */
struct kw_channel_message *kw_channel_wait(struct kw_channel *channel);
