/* Keeps LOCK FORCE from stalling the metadata nodes if its locks have very many holders. Main thread. */
#pragma once

#include "meta/api/api.h"
#include "meta/locks/state/lock.h"

/* `code` is 0 or the error of a submission. `evicted` holders are gone in either case. */
typedef void kw_lock_force_done(void *ctx, int code, uint64_t evicted);

/*
 * Returns false if one record can apply the FORCE request. Otherwise, evicts some of its holders and calls `done`,
 * possibly before it returns. The caller then tries again. `request` is borrowed for the call.
 */
bool kw_lock_force_evict_part(struct kw_api *api, const struct kw_lock_request *request, kw_lock_force_done *done,
                              void *ctx);
