/*
 * Rejects reserved key names in database 0: the stored names of keys in numbered databases, and Keyway's internal keys.
 * Also recognizes the reserved channel. Call on the worker's thread.
 */
#pragma once

#include <string.h>

#include "base/arg.h"
#include "base/str.h"
#include "cluster/catalog/planner.h"
#include "cluster/keyspace/namespace.h"
#include "lua/scripts/event_markers.h"

#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/session/session.h"
#include "proxy/settings/settings.h"

#define KW_RESERVED_CHANNEL_ERROR                                                                                      \
    "ERR The channels '" KW_EVENTS_CHANNEL "' and '" KW_BUS_CHANNEL "' are reserved for Keyway"

/* A message on those channels could pass for a marker, and hide the keyspace notifications from all subscribers. */
static inline bool kw_reserved_keys_is_events_channel(const struct kw_arg *channel) {
    return channel->data && kw_event_markers_is_channel(*channel);
}

/* Returns true and writes `error` if the name is reserved in database 0, regardless of the selected database. */
bool kw_reserved_keys_reject_name(const struct kw_session *session, const struct kw_arg *name, struct kw_str *error);

/* Slow path of kw_reserved_keys_reject(). Call that function instead. */
bool kw_reserved_keys_reject_slow(const struct kw_session *session, const struct kw_command *cmd,
                                  const struct kw_arg *argv, size_t argc, const struct kw_plan *plan,
                                  struct kw_str *error);

/* Like kw_reserved_keys_reject(), for a cross-slot command that has no plan. */
bool kw_reserved_keys_reject_unplanned(const struct kw_session *session, const struct kw_command *cmd,
                                       const struct kw_arg *argv, size_t argc, struct kw_str *error);

static KW_INLINE bool kw_reserved_keys_may_be_internal(const struct kw_arg *name) {
    static const char prefix[] = "keyway:";
    return name->len >= sizeof(prefix) && name->data && memcmp(name->data, prefix, sizeof(prefix) - 1) == 0;
}

/* A fast filter for the only key of a command. */
static KW_INLINE bool kw_reserved_keys_may_match_name(const struct kw_arg *name, int slot) {
    return kw_namespace_may_use_slot(slot) || kw_reserved_keys_may_be_internal(name);
}

/* A fast filter that is false for nearly all scripts and commands with one key. */
static KW_INLINE bool kw_reserved_keys_may_match(const struct kw_command *cmd, const struct kw_arg *argv,
                                                 const struct kw_plan *plan) {
    if (kw_namespace_may_use_slot(plan->slot)) return true;
    if (!plan->keys) return plan->slot >= 0 && kw_reserved_keys_may_be_internal(&argv[1]);
    if (plan->kind != KW_PLAN_FORWARD || !(cmd->flags & KW_CMD_NOSCRIPT)) return true;
    for (unsigned i = 0; i < plan->key_count; i++) {
        if (kw_reserved_keys_may_be_internal(&argv[plan->keys[i]])) return true;
    }
    return false;
}

/* Returns true and writes `error` if the command uses a reserved key name. */
static KW_INLINE bool kw_reserved_keys_reject(const struct kw_session *session, const struct kw_command *cmd,
                                              const struct kw_arg *argv, size_t argc, const struct kw_plan *plan,
                                              struct kw_str *error) {
    return kw_reserved_keys_may_match(cmd, argv, plan) &&
           kw_reserved_keys_reject_slow(session, cmd, argv, argc, plan, error);
}
