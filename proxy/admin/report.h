/* What a proxy contributes to the status page, as maps in RESP3. base/status/page/model.js reads them. Main thread.
 */
#ifndef KW_PROXY_ADMIN_REPORT_H
#define KW_PROXY_ADMIN_REPORT_H

#include "base/str.h"
#include "proxy/admin/snapshot.h"

/* Its traffic, slow commands and hot keys. The page of the metadata service shows these of all proxies. */
void kw_status_put_traffic(struct kw_str *out, const struct kw_snapshot *snapshot);

/* Shards and nodes as it sees them, with the names that KEYWAY SHARDS and KEYWAY NODES have. */
void kw_status_put_cluster(struct kw_str *out, const struct kw_snapshot *snapshot);

#endif
