/*
 * What a metadata node shows on `metrics-port` (base/status/site.h), and the commands by which the pages of proxies
 * and of other nodes get their part. Thread of the loop.
 */
#ifndef KW_RAFT_ADMIN_STATUS_H
#define KW_RAFT_ADMIN_STATUS_H

#include "base/json.h"
#include "base/metrics/exposition.h"
#include "raft/api/api_internal.h"

/* ---- site.c; see also kw_api_open_site */
void kw_api_site_close(struct kw_api *api);

/* ---- metrics.c */
void kw_api_metrics(struct kw_api *api, struct kw_exposition *e);

/* ---- overview.c */
kw_api_handler kw_api_overview;

/* ---- reports.c */
/* Asks for newer reports of the proxies. They come later. */
void kw_api_reports_refresh(struct kw_api *api);
/* Returns the stored reports as a new JSON array. */
json_t *kw_api_reports_json(const struct kw_api *api);
void kw_api_reports_tick(struct kw_api *api);
void kw_api_reports_close(struct kw_api *api);
kw_api_handler kw_api_proxy_report, kw_api_proxy_reports;

#endif
