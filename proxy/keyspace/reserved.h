/*
 * Database 0 has no keys under the names that keys of the numbered databases have at the nodes, nor under those of
 * Keyway's own: a client there that names one is refused. Worker's thread.
 */
#ifndef KW_PROXY_KEYSPACE_RESERVED_H
#define KW_PROXY_KEYSPACE_RESERVED_H

#include <stdbool.h>
#include <string.h>

#include "base/arg.h"
#include "base/base.h"
#include "base/str.h"
#include "cluster/catalog/planner.h"
#include "cluster/keyspace/namespace.h"

#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/session/session.h"
#include "proxy/settings.h"

/* Whether database 0 can have no key of this name, whichever the session has selected. If so, `error` is the reply. */
bool kw_name_reserved(const struct kw_session *session, const struct kw_arg *name, struct kw_str *error);

/* The whole test. Call kw_names_reserved(), which is quick for nearly all commands. */
bool kw_names_reserved_slowly(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                              size_t argc, const struct kw_plan *plan, struct kw_str *error);

/* The same for a command with keys in several slots, for which there is no plan. */
bool kw_names_reserved_anywhere(const struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_arg *argv, size_t argc, struct kw_str *error);

static inline bool kw_name_may_be_internal(const struct kw_arg *name) {
    static const char prefix[] = "keyway:";
    return name->len >= sizeof(prefix) && name->data && memcmp(name->data, prefix, sizeof(prefix) - 1) == 0;
}

/* A fast filter that is false for nearly all scripts and commands with one key. */
static inline bool kw_names_may_be_reserved(const struct kw_command *cmd, const struct kw_arg *argv,
                                            const struct kw_plan *plan) {
    if (kw_space_may_own(plan->slot)) return true;
    if (!plan->keys) return plan->slot >= 0 && kw_name_may_be_internal(&argv[1]);
    if (plan->kind != KW_PLAN_FORWARD || !(cmd->flags & KW_CMD_NOSCRIPT)) return true;
    for (unsigned i = 0; i < plan->key_count; i++) {
        if (kw_name_may_be_internal(&argv[plan->keys[i]])) return true;
    }
    return false;
}

/* Whether the command has such a name. If so, `error` is the reply. */
static inline bool kw_names_reserved(const struct kw_session *session, const struct kw_command *cmd,
                                     const struct kw_arg *argv, size_t argc, const struct kw_plan *plan,
                                     struct kw_str *error) {
    return kw_names_may_be_reserved(cmd, argv, plan) && kw_names_reserved_slowly(session, cmd, argv, argc, plan, error);
}

#endif
