/*
 * The metrics and status page of a metadata node (base/status/site.h), and the commands that supply data to the status
 * pages of proxies and other nodes. Loop thread only.
 */
#ifndef KW_META_STATUS_SITE_H
#define KW_META_STATUS_SITE_H

#include "base/metrics/exposition.h"
#include "meta/api/call.h"

/* ---- site.c */
/* Opens `metrics-port`, which is closed with the API. Returns as kw_site_open does. */
int kw_api_open_site(struct kw_api *api, char *why, size_t why_size);

/* ---- metrics.c */
/* `ctx` is the API. */
void kw_api_metrics(void *ctx, struct kw_exposition *e);

/* ---- proxy_reports.c */
/* Requests new reports from the proxies. They arrive asynchronously. */
void kw_api_reports_refresh(struct kw_api *api);
/* Appends the stored reports as a JSON array. */
void kw_api_reports_json(const struct kw_api *api, struct kw_str *json);

#endif
