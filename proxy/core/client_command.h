/*
 * The client's own command, which a request keeps in replay.command if the proxy has rewritten it: for a numbered
 * database, a key family, a script's variant or wrapper, or FENCED. A replay (families/replay.h), SLOWLOG and a hot
 * restart read it, so no rewrite needs to be reversible. Large arguments are shared with the client's input.
 *
 * A request that was not rewritten keeps nothing, because its frame is the client's command. Two kinds of requests
 * have stored names, but keep nothing either, because no replay dispatches their command:
 *
 * - A command with one key in a numbered database, on the fast path. Its stored name cannot become outdated.
 * - A split command. Its parts have only keys and values, and each part is renamed and resent separately.
 *
 * The format is RESP. A transaction keeps MULTI, the commands that run atomically, and EXEC. An integer between two
 * commands selects the database for those that follow. Worker thread only.
 */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

static inline bool kw_client_command_is_kept(const struct kw_request *req) {
    return req->replay.command.head != NULL;
}

/* Appends a copy of the bytes. Aborts if out of memory, like the allocation of a request. */
void kw_client_command_append(struct kw_outq *kept, struct kw_worker *worker, const char *bytes, size_t len);
/* Appends chunk[off, off+len) by reference. Aborts if out of memory. */
void kw_client_command_share(struct kw_outq *kept, struct kw_worker *worker, struct kw_chunk *chunk, size_t off,
                             size_t len);
/* Selects the database of the commands that are appended next. */
void kw_client_command_select(struct kw_outq *kept, struct kw_worker *worker, unsigned database);

/* Returns the bytes, borrowed from `kept`. If they are in several pieces, joins them in the empty string `joined`. */
struct kw_arg kw_client_command_bytes(const struct kw_outq *kept, struct kw_str *joined);
/* Like kw_request_parser_next_argv(), but also updates `*database` if the command has another one than the last. */
size_t kw_client_command_next(struct kw_arg *rest, unsigned *database, struct kw_arg **argv);

/* Appends the client's command to `out`: the kept one, or else the request's frame. */
void kw_client_command_copy(const struct kw_request *req, struct kw_str *out);
/* Replaces an argument of the single command that the request keeps. Does nothing if it keeps none. */
void kw_client_command_replace_arg(struct kw_worker *worker, struct kw_request *req, size_t at, struct kw_arg value);

/*
 * The proxy has no copy of an upload's value. The request therefore keeps only the start of `received`, which has the
 * client's names, up to the argument `last_key`. If the node returns the command, the second function shares the rest
 * of the request's new frame. The kept command must not be read in between.
 */
void kw_client_command_begin_upload(struct kw_worker *worker, struct kw_request *req, struct kw_arg received,
                                    uint32_t last_key);
void kw_client_command_end_upload(struct kw_worker *worker, struct kw_request *req);
