/* Workarounds for commands that a server would mishandle behind a proxy. Call on the worker's thread. */
#pragma once

#include "cluster/catalog/command.h"
#include "proxy/dispatch/key_mapping.h"

/*
 * With the CAS option of VADD, a node searches in a thread and writes later, when the module's filter can no longer
 * reject the command. If the key has moved by then, the node acknowledges the write without applying it. The option
 * does not change the reply, so the proxy drops it.
 *
 * Returns true if the VADD, whose arguments must be contiguous, has the option. A key, element or attribute named CAS
 * does not count.
 */
bool kw_quirk_vadd_has_cas(const struct kw_call *call);

/* Rewrites the VADD without the option. The contract is that of kw_key_mapping_begin(). */
bool kw_quirk_vadd_drop_cas(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error);

/*
 * Some commands run on any node, even one that does not own their slot (MSETEX in Valkey 9.1). During a migration their
 * writes could be lost. They are therefore wrapped in a script that declares their keys, so that the node redirects
 * them as usual.
 */
bool kw_quirk_script_wrap_wanted(const struct kw_command *cmd);

/* Appends the script call in RESP. Every argument must be contiguous. Thread-safe. */
void kw_quirk_script_wrap_encode(struct kw_str *out, const struct kw_command *cmd, const struct kw_arg *argv,
                                 size_t argc);

/* Returns true after rejecting a SET, whose arguments are in worker->argv, because a node would reply to it twice. */
bool kw_quirk_rejects_digest(struct kw_session *session, const struct kw_command *cmd, size_t argc);
