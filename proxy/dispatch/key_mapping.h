/*
 * Maps a client's command to the form that the nodes receive: with stored key names
 * (cluster/keyspace/namespace.h), and sometimes as a different command. proxy/request/reply/reply_names.h maps the
 * replies. Call on the worker's thread.
 */
#pragma once

#include "base/arg.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "proxy/session/intake.h"

struct kw_call;
struct kw_namespace;
struct kw_session;

struct kw_mapped_command {
    const struct kw_command *cmd;
    size_t argc;
    struct kw_frame_source frame;
    struct kw_request_parser parse; /* owned; used if the command was rewritten */
    struct kw_chunk *chunk;         /* owned; the frame's bytes, or NULL if unchanged */
    size_t *big_offsets;            /* owned; original offsets of the large arguments */
};

/*
 * Maps the command, and updates worker->argv, call->variant and call->durability. On failure, writes `error` and
 * returns false, and `out` needs no cleanup.
 */
bool kw_key_mapping_begin(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error);
/*
 * Maps the start of a command in intake->partial before its large value is streamed. Returns false and changes nothing
 * if mapping requires the complete command.
 */
bool kw_key_mapping_map_streamed(struct kw_session *session, const struct kw_command *cmd, struct kw_intake *intake);

/*
 * Maps a `single_key` command outside a transaction without allocating, and updates worker->argv. `frame` holds the
 * complete RESP command, and is replaced by bytes that are valid until the next call. Returns the key's slot, or -1
 * without changing anything if the command needs kw_key_mapping_begin().
 */
int kw_key_mapping_map_single(struct kw_session *session, struct kw_arg *frame);

/* Releases the mapped command. Call after it has been dispatched or deferred. */
void kw_key_mapping_end(struct kw_mapped_command *mapped);

/* ---- Mappers */

/*
 * Most commands keep their form: the frame is copied with stored key names, and large arguments are left in place.
 * Others are re-encoded. These functions return false and write mapping->error if the command must be rejected.
 */
struct kw_key_mapping {
    struct kw_call *call; /* NULL if the command is only being replaced */
    struct kw_session *session;
    struct kw_worker *worker;
    const struct kw_namespace *ns;
    const struct kw_command *cmd;
    const struct kw_arg *argv;
    size_t argc;
    const struct kw_frame_source *frame;
    struct kw_mapped_command *out;
    struct kw_str *error;
};

/* Sets the error to `text` and returns false. */
bool kw_key_mapping_fail(struct kw_key_mapping *mapping, const char *text);

/* Appends one argument, or all arguments starting at `from`, unchanged. */
void kw_key_mapping_put_arg(const struct kw_key_mapping *mapping, size_t at, struct kw_str *text);
void kw_key_mapping_put_args(const struct kw_key_mapping *mapping, size_t from, struct kw_str *text);
/* Replaces one argument with bytes of the same length, without parsing again. Returns false if the frame is unusual. */
bool kw_key_mapping_try_overwrite(struct kw_key_mapping *mapping, size_t at, struct kw_arg bytes);
/* Replaces the command with the RESP in `text`, and frees `text`. */
bool kw_key_mapping_replace(struct kw_key_mapping *mapping, const struct kw_command *cmd, struct kw_str *text);

/* Calls the mapper for the command's rule. */
bool kw_key_mapping_map_by_rule(struct kw_key_mapping *mapping);

/* The mapper for most commands: renames the declared keys. */
bool kw_key_mapping_map_declared(struct kw_key_mapping *mapping);
