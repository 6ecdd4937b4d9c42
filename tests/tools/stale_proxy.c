/*
 * Turns keyway-proxy into stale_proxy, which has a deliberate bug: a hot read joins the request that has already been
 * sent, instead of waiting for the next one. The tests use it to show that their checker detects stale reads.
 */
#include "proxy/request/send/coalesce.h"

bool __real_kw_coalesce_join(struct kw_request *req, const char *bytes, size_t len);
bool __wrap_kw_coalesce_join(struct kw_request *req, const char *bytes, size_t len);

bool __wrap_kw_coalesce_join(struct kw_request *req, const char *bytes, size_t len) {
    if (!__real_kw_coalesce_join(req, bytes, len)) return false;
    struct kw_hot_read *read = req->coalesced.read;
    if (read->shared) read->sent = read->count;
    return true;
}
