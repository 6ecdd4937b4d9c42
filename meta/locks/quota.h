/*
 * Limits the locks that clients can store in the metadata service, so that a backup always fits. The leader
 * enforces the quota before it submits a record. All functions run on the loop's thread and require a running Raft
 * node.
 */
#pragma once

#include "base/metrics/exposition.h"
#include "meta/api/api.h"
#include "meta/api/list.h"
#include "meta/locks/state/lock.h"

/*
 * Sets `bytes` to what the locks or the session of a request would add, possibly 0. `in_flight` is the sum for the
 * admitted requests that are not applied yet. Returns false after writing an error if the lock quota is used up.
 */
bool kw_lock_quota_admit(const struct kw_api *api, const struct kw_lock_request *request, size_t in_flight,
                         size_t *bytes, struct kw_str *out);

/* Appends a message if the quota is nearly used up. */
void kw_lock_quota_warnings(const struct kw_api *api, struct kw_api_list *list);

void kw_lock_quota_metrics(const struct kw_api *api, struct kw_exposition *exposition);
