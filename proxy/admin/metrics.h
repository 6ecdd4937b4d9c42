/* The metrics of a proxy. docs/reference/metrics.md lists them. Main thread. */
#ifndef KW_PROXY_ADMIN_METRICS_H
#define KW_PROXY_ADMIN_METRICS_H

#include "base/metrics/exposition.h"
#include "proxy/admin/snapshot.h"

void kw_metrics_write(struct kw_exposition *e, const struct kw_snapshot *snapshot);

#endif
