/*
 * Drop-in mode for lock libraries (docs/develop/locks.md): commands whose first key is on the prefix `lock-prefix` are
 * not for a shard. The metadata service carries them out (raft/state/emulation/emulation.h). Worker's thread.
 */
#ifndef KW_PROXY_LOCKS_EMULATION_H
#define KW_PROXY_LOCKS_EMULATION_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "cluster/catalog/command.h"

struct kw_session;

/* Whether some key is on the prefix: then only kw_recipe_serve() may have the command. */
bool kw_recipe_claims(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                      size_t argc);

/* Sends the command to the service, or refuses it. False: earlier replies are to come first. */
bool kw_recipe_serve(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* Logs a reply that refuses something on the prefix, since some libraries swallow every error. */
void kw_recipe_note(struct kw_session *session, const char *reply, size_t len);

#endif
