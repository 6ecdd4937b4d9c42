/*
 * Commands of clients in a numbered database, as the nodes are to get them: with the names that the keys have there
 * (see cluster/keyspace/namespace.h), and sometimes as another command. Replies are mapped by request/names.h. Worker's
 * thread.
 */
#ifndef KW_PROXY_KEYSPACE_COMMAND_H
#define KW_PROXY_KEYSPACE_COMMAND_H

#include <stdbool.h>
#include <stddef.h>

#include "base/resp/request.h"
#include "base/str.h"
#include "proxy/session/intake.h"

struct kw_chunk;
struct kw_command;
struct kw_intake;
struct kw_session;

struct kw_named_command {
    const struct kw_command *cmd;
    size_t argc;
    struct kw_frame_source frame;
    struct kw_request_parse parse; /* own; for a frame with other arguments than the client's */
    struct kw_chunk *chunk;        /* own; the frame's bytes; NULL: they are the client's */
    size_t *big_places;            /* own; where large arguments are in the client's frame */
};

/*
 * Maps the command in worker->argv and `frame`. worker->argv then has the mapped one, too. False: the client gets
 * `error`, and there is nothing to end.
 */
bool kw_named_command_begin(struct kw_session *session, const struct kw_command *cmd,
                            const struct kw_frame_source *frame, size_t argc, struct kw_named_command *out,
                            struct kw_str *error);
/*
 * Maps the beginning of a command whose large value is about to be streamed, in intake->carry. False when that cannot
 * be done before the command is whole: nothing is changed then.
 */
bool kw_named_stream(struct kw_session *session, const struct kw_command *cmd, struct kw_intake *intake);

/* To be called when the command has been taken, or is to come again. */
void kw_named_command_end(struct kw_named_command *named);

#endif
