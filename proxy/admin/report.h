/* Renders a snapshot for /metrics and, as RESP3 maps that base/status/page/model.js reads, for the status page. */
#ifndef KW_PROXY_ADMIN_REPORT_H
#define KW_PROXY_ADMIN_REPORT_H

#include "base/metrics/exposition.h"
#include "proxy/admin/snapshot.h"

/* Writes the metrics that docs/reference/metrics.md lists (metrics.c). */
void kw_metrics_write(struct kw_exposition *e, const struct kw_snapshot *snapshot);

/* Appends the proxy's traffic, slow commands and hot keys. The metadata service's page shows them for all proxies. */
void kw_status_put_traffic(struct kw_str *out, const struct kw_snapshot *snapshot);

/* Appends the proxy's view of the shards and nodes, with the field names of KEYWAY SHARDS and KEYWAY NODES. */
void kw_status_put_cluster(struct kw_str *out, const struct kw_snapshot *snapshot);

#endif
