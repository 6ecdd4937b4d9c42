/* The key families, for the features that read or change them. Runs on the loop's thread. */
#pragma once

#include "cluster/keyspace/families.h"
#include "meta/api/api.h"
#include "meta/families/mover.h"

enum { KW_FAMILIES_PAUSE_MS = 2000 }; /* for an operator without FORCE; well below the default request-timeout */

/* Returns the active families, which are borrowed until the next entry is applied. */
const struct kw_families *kw_family_commands_active(const struct kw_api *api);

/* Requests a change. Its `done` runs exactly once, and inline if this node is not the leader or a move is stalled. */
void kw_family_commands_change(struct kw_api *api, const struct kw_family_request *request);
/* Replies to the command that requested a change. After an error, adds `effect`, and `remedy` if forcing would help. */
void kw_family_commands_reply(struct kw_api_pending *pending, const struct kw_family_outcome *outcome,
                              const char *effect, const char *remedy);

/* Returns why a move is stalled, or NULL. Valid for this loop iteration. */
const char *kw_family_commands_alarm(const struct kw_api *api);
