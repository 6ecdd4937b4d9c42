/* The health of the attached cluster as this metadata node sees it. Runs on the event loop's thread. */
#ifndef KW_RAFT_COMMANDS_HEALTH_H
#define KW_RAFT_COMMANDS_HEALTH_H

#include "raft/api/api_internal.h"

/* Returns the number of slots that are unassigned, or whose primary is down or loading. 0 if no cluster is attached. */
unsigned kw_api_unavailable_slots(const struct kw_api *api);

/* Appends a RESP array with the reasons why automatic failover may not work. */
void kw_api_health_problems(const struct kw_api *api, struct kw_str *out);

/* Appends a RESP string for each feature that is disabled because a node denies a command. Returns how many. */
size_t kw_api_disabled_features(const struct kw_api *api, struct kw_str *out);

kw_api_handler kw_api_check, kw_api_access;

#endif
