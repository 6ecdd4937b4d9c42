/* Enforces and reports the storage quota of locks and sessions. */
#include "meta/locks/quota.h"

#include "meta/api/list.h"
#include "meta/api/reply.h"

enum {
    RECORD_OVERHEAD = 512, /* bytes; more than a claim with its lock, or a session, needs besides the names */
    WARNING_PERCENT = 80,
};

static uint64_t table_bytes(const struct kw_api *api, enum kw_meta_table table) {
    return kw_pages_table_bytes(kw_api_table(api, table));
}

static uint64_t lock_bytes(const struct kw_api *api) {
    return table_bytes(api, KW_META_LOCKS) + table_bytes(api, KW_META_CLAIMS) + table_bytes(api, KW_META_SESSIONS);
}

/* An upper bound on the bytes that a request adds. An owner who already holds or awaits a lock adds nothing. */
static size_t lock_growth(const struct kw_api *api, const struct kw_lock_request *request) {
    struct kw_claim claim;
    size_t bytes = request->op == KW_SESSION_OPEN ? RECORD_OVERHEAD : 0;
    for (unsigned i = 0; request->op == KW_LOCK_ACQUIRE && i < request->name_count; i++) {
        if (kw_lock_store_find_claim(kw_api_state(api), &request->names[i], &request->owner, &claim)) continue;
        bytes += RECORD_OVERHEAD + 2 * request->names[i].len + request->owner.len;
    }
    return bytes;
}

bool kw_lock_quota_admit(const struct kw_api *api, const struct kw_lock_request *request, size_t in_flight,
                         size_t *bytes, struct kw_str *out) {
    size_t growth = kw_raft_node_role(api->raft_node) == KW_ROLE_LEADER ? lock_growth(api, request) : 0;
    if (growth > 0 && lock_bytes(api) + in_flight + growth > KW_LOCK_QUOTA) {
        return KW_API_REJECT(out,
                             "OOM the quota of %d bytes for locks and sessions is used up. No changes were made. "
                             "Release locks or close sessions",
                             KW_LOCK_QUOTA);
    }
    *bytes = growth;
    return true;
}

/* ---- reporting ---- */

void kw_lock_quota_warnings(const struct kw_api *api, struct kw_api_list *list) {
    uint64_t percent = lock_bytes(api) * 100 / KW_LOCK_QUOTA;
    if (percent < WARNING_PERCENT) return;
    kw_api_list_printf(list,
                       "Locks and sessions use %llu%% of their quota (%d bytes). At 100%%, new locks are rejected. "
                       "Release or delete unused locks.",
                       (unsigned long long)percent, KW_LOCK_QUOTA);
}

void kw_lock_quota_metrics(const struct kw_api *api, struct kw_exposition *exposition) {
    /* clang-format off */
    const struct kw_metric rows[] = {
        {"keyway_meta_lock_bytes", KW_GAUGE, lock_bytes(api), "Storage used by locks and sessions."},
        {"keyway_meta_lock_quota_bytes", KW_GAUGE, KW_LOCK_QUOTA, "The quota for locks and sessions."},
    };
    /* clang-format on */
    kw_exposition_table(exposition, rows, KW_ARRAY_LEN(rows));
}
