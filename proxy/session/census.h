/* Counts what a worker has at this moment: clients by their state, requests and links. For INFO and for metrics. */
#ifndef KW_PROXY_SESSION_CENSUS_H
#define KW_PROXY_SESSION_CENSUS_H

#include "proxy/core/stats.h"

struct kw_worker;

/* Adds that to `sum`, with the worker's counters. Worker's thread. */
void kw_census_add(struct kw_stats *sum, const struct kw_worker *worker);

#endif
