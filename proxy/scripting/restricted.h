/*
 * Replaces a script or function for which the plan requires it (lua/rewrite/plan.h): with a variant that enforces a
 * restricted user's ACL, that has the node guard, or that protects the globals. The call then runs like any other. A
 * call whose source is unknown never reaches a node. Call on the worker's thread.
 */
#ifndef KW_PROXY_SCRIPTING_RESTRICTED_H
#define KW_PROXY_SCRIPTING_RESTRICTED_H

#include <stdbool.h>

#include "proxy/keyspace/command.h"

struct kw_pipeline;
struct kw_request;

/* Rewrites EVAL, EVALSHA, FCALL or an _RO variant. The contract is that of kw_mapped_command_init(). */
bool kw_restricted_script_begin(struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_frame_source *frame, size_t argc, struct kw_mapped_command *out,
                                struct kw_str *error);

/* Converts the preamble's errors in an outgoing reply to those of Redis, and records the denials in ACL LOG. */
void kw_restricted_script_reply(struct kw_pipeline *pipeline, struct kw_request *req);

#endif
