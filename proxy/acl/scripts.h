/*
 * Enforces ACLs inside the scripts and functions of restricted users. The call is rewritten to the same script with an
 * ACL preamble (lua/rewrite/acl_preamble.h), and then runs like any other. An approved call
 * (lua/rewrite/acl_approval.h) keeps its script. A call whose source is unknown never reaches a node. The node guard
 * from that header is added in the same way, and so is the protection of the globals (lua/rewrite/analysis.h). Call on
 * the worker's thread.
 */
#ifndef KW_PROXY_ACL_SCRIPTS_H
#define KW_PROXY_ACL_SCRIPTS_H

#include <stdbool.h>

#include "proxy/keyspace/command.h"

struct kw_pipeline;
struct kw_request;
struct kw_worker;

/* Returns true if the current command calls a script or function that must be replaced. */
bool kw_script_is_restricted(const struct kw_session *session, const struct kw_command *cmd);

/* Rewrites EVAL, EVALSHA, FCALL or an _RO variant. The contract is that of kw_mapped_command_init(). */
bool kw_restricted_script_begin(struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_frame_source *frame, size_t argc, struct kw_mapped_command *out,
                                struct kw_str *error);

/* Converts the preamble's errors in an outgoing reply to those of Redis, and records the denials in ACL LOG. */
void kw_restricted_script_reply(struct kw_pipeline *pipeline, struct kw_request *req);

/* Frees the worker's cache. Call after the worker has stopped. */
void kw_restricted_scripts_free(struct kw_worker *worker);

#endif
