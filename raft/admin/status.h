/*
 * What a metadata node shows on `metrics-port` (base/status/site.h), and the commands by which the pages of proxies
 * and of other nodes get their part. Thread of the loop.
 */
#ifndef KW_RAFT_ADMIN_STATUS_H
#define KW_RAFT_ADMIN_STATUS_H

#include "base/json.h"
#include "base/metrics/exposition.h"
#include "raft/api/call.h"

extern const struct kw_api_feature kw_site_feature, kw_overview_feature, kw_reports_feature;

/* ---- site.c */
/* Opens `metrics-port`, which is closed with the API. Returns as kw_site_open does. */
int kw_api_open_site(struct kw_api *api, char *why, size_t why_size);

/* ---- metrics.c */
void kw_api_metrics(struct kw_api *api, struct kw_exposition *e);

/* ---- overview.c */
kw_api_handler kw_api_overview;

/* ---- reports.c */
/* Asks for newer reports of the proxies. They come later. */
void kw_api_reports_refresh(struct kw_api *api);
/* Returns the stored reports as a new JSON array. */
json_t *kw_api_reports_json(const struct kw_api *api);

#endif
