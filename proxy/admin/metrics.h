/* The proxy's Prometheus metrics. Main thread only. */
#pragma once

#include "base/metrics/exposition.h"
#include "proxy/admin/snapshot.h"

/* Writes the metrics that docs/reference/metrics.md lists. */
void kw_admin_metrics_write(struct kw_exposition *e, const struct kw_admin_snapshot *snapshot);
