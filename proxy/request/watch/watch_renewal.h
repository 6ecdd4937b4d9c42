/*
 * A job queue such as arq watches a new key, and takes nil from EXEC to mean that the job exists. A lost watch
 * (watch.h) would make it drop the job. EXISTS therefore accompanies each WATCH, and the watch of a missing key is
 * renewed: the proxy watches the key again, checks that it is still missing, and resends the transaction.
 *
 * Suppose that another worker has claimed a job in between, finished it and deleted its claim. The key is missing
 * again, and the job would run twice. A renewal therefore also needs proof that the key was never created
 * (upstream/creation_check.h). Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/* Call before sending a request with KW_REQF_WATCH. Queries what a renewal needs to know. Returns 0 or KW_ENOMEM. */
int kw_watch_renewal_prepare(struct kw_link *link, struct kw_request *req);

/*
 * Takes over an EXEC that has certainly not run, and is new or parked. Renews the client's lost watches and has the
 * request replayed (families/replay.h), or completes it with nil. Neither happens before this returns.
 */
void kw_watch_renewal_start(struct kw_request *req);
/*
 * Does that for an EXEC that `link` has rejected or has not delivered. Closes the link unless `is_reusable` is true.
 * Returns false, and only sets the reply to nil, if the watches cannot be renewed.
 */
bool kw_watch_renewal_retry(struct kw_link *link, struct kw_request *req, bool is_reusable);
