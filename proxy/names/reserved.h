/*
 * Database 0 has no keys under the names that keys of the numbered databases have at the nodes, nor under those of
 * Keyway's own: a client there that names one is refused. Worker's thread.
 */
#ifndef KW_PROXY_NAMES_RESERVED_H
#define KW_PROXY_NAMES_RESERVED_H

#include <stdbool.h>
#include <string.h>

#include "base/arg.h"
#include "base/base.h"
#include "base/str.h"
#include "cluster/catalog/planner.h"
#include "cluster/names/space.h"

#include "proxy/session/session.h"
#include "proxy/settings.h"
#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"

/* Whether database 0 can have no key of this name, whichever the session has selected. If so, `error` is the reply. */
bool kw_name_reserved(const struct kw_session *session, const struct kw_arg *name, struct kw_str *error);

/* The whole test. Call kw_names_reserved(), which is quick for nearly all commands. */
bool kw_names_reserved_slowly(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                              size_t argc, const struct kw_plan *plan, struct kw_str *error);

/* The same for a command with keys in several slots, for which there is no plan. */
bool kw_names_reserved_anywhere(const struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_arg *argv, size_t argc, struct kw_str *error);

/*
 * A fast filter that is false for nearly all commands with one key. With cross-slot execution it is always true,
 * because the caller has more to check then.
 */
static inline bool kw_names_may_be_reserved(const struct kw_session *session, const struct kw_arg *argv,
                                            const struct kw_plan *plan) {
    static const char prefix[] = "keyway:";
    if (kw_server_limits(session->worker->server)->cross_slot || kw_space_may_own(plan->slot) || plan->keys)
        return true;
    return plan->slot >= 0 && argv[1].len >= sizeof(prefix) && argv[1].data &&
           memcmp(argv[1].data, prefix, sizeof(prefix) - 1) == 0;
}

/* Whether the command has such a name. If so, `error` is the reply. */
static inline bool kw_names_reserved(const struct kw_session *session, const struct kw_command *cmd,
                                     const struct kw_arg *argv, size_t argc, const struct kw_plan *plan,
                                     struct kw_str *error) {
    return kw_names_may_be_reserved(session, argv, plan) &&
           kw_names_reserved_slowly(session, cmd, argv, argc, plan, error);
}

#endif
