/*
 * Replaces a script or function for which the plan requires it (lua/rewrite/script_plan.h): with a variant that marks
 * its errors, enforces a restricted user's ACL, has the node guard, protects the globals, or gets unused keys as
 * arguments. The call then runs like any other. A call whose source is unknown gets a name that no node has. Call on
 * the worker's thread.
 */
#pragma once

#include "base/str.h"
#include "proxy/dispatch/key_mapping.h"

struct kw_pipeline;
struct kw_request;

/* Rewrites EVAL, EVALSHA, FCALL or an _RO variant. The contract is that of kw_key_mapping_begin(). */
bool kw_scripting_rewrite_restricted(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error);

/* Converts the preamble's errors in an outgoing reply to those of Redis, and records the denials in ACL LOG. */
void kw_scripting_rewrite_reply(struct kw_pipeline *pipeline, struct kw_request *req);

/* Maps the key names of a script or function call: see dispatch/key_mapping.h. */
bool kw_scripting_rewrite_keys(struct kw_key_mapping *mapping);
