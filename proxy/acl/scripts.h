/*
 * Scripts and functions of a user who may not do everything. The call is replaced by one of the same script with the
 * user's rights in front (lua/rewrite/acl_preamble.h), and is from there on a script like any other. A call whose text
 * is not known never reaches a node. A script that needs the guard of lua/rewrite/acl_preamble.h gets it in the same
 * way. Worker's thread.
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

/* For EVAL, EVALSHA, FCALL and their _RO forms. Otherwise as kw_named_command_begin(). */
bool kw_restricted_script_begin(struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_frame_source *frame, size_t argc, struct kw_named_command *out,
                                struct kw_str *error);

/* A reply is about to leave. Errors of such scripts in it become what Redis would say, and ACL LOG learns of them. */
void kw_restricted_script_reply(struct kw_pipeline *pipeline, struct kw_request *req);

/* The worker has ended. */
void kw_restricted_scripts_free(struct kw_worker *worker);

#endif
