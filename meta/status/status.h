/* The parts of the service's status that other commands and the status page reuse. Runs on the loop's thread. */
#pragma once

#include "base/metrics/exposition.h"
#include "cluster/backup_log.h"
#include "meta/api/api.h"
#include "meta/api/list.h"
#include "meta/maintenance/maintenance.h"
#include "meta/status/hosts.h"

/* ---- status.c */
kw_api_handler kw_status_reply, kw_status_reply_ops;
/* Leaves out the messages about a replaced primary, because the status page has one notice for each failover. */
kw_api_handler kw_status_reply_for_page;
unsigned kw_status_op_count(const struct kw_api *api);
/* Returns the number of slots that are unassigned, or whose primary is down or loading. 0 if no cluster is attached. */
unsigned kw_status_unavailable_slots(const struct kw_api *api);
/* Returns the time since the last recorded backup was taken, or -1 if there is none. */
long long kw_status_backup_age_s(const struct kw_api *api);
struct kw_backup_log_ages kw_status_backup_log_ages(const struct kw_api *api);
void kw_status_write_members(const struct kw_raft_node_stats *stats, struct kw_str *out, int resp);

/* ---- shards.c */
kw_api_handler kw_status_shards_reply, kw_status_shards_reply_nodes;

/* ---- warnings.c */
/* Returns the warnings about the cluster that no host's notice covers. The caller frees the list. */
struct kw_api_list kw_status_warnings_list(const struct kw_api *api, const struct kw_hosts *hosts);
/* Returns a message for each safety step of the module or the leader that has failed. The caller frees the list. */
struct kw_api_list kw_status_warnings_failed_safety_steps(const struct kw_api *api);
/* Writes an array of short warnings about one shard, given the index of its primary. */
void kw_status_warnings_write_shard(const struct kw_api *api, unsigned primary, struct kw_str *out);
/* Appends a message for each kind of maintenance step from `first` to `last` that Redis nodes keep rejecting. */
void kw_status_warnings_node_problems(const struct kw_api *api, enum kw_node_problem first, enum kw_node_problem last,
                                      struct kw_api_list *list);

/* ---- access.c */
/* Appends a message for each feature that is disabled because a node denies a command. */
void kw_status_access_disabled_features(const struct kw_api *api, struct kw_api_list *list);

/* ---- site.c */
/* Opens `metrics-port` (base/status/site.h), which is closed with the API. Returns as kw_site_open does. */
int kw_status_site_open(struct kw_api *api, char *why, size_t why_size);

/* ---- metrics.c */
/* `ctx` is the API. */
void kw_status_metrics_write(void *ctx, struct kw_exposition *e);

/* ---- reports.c */
/* Requests new reports from the proxies. They arrive asynchronously. */
void kw_status_reports_refresh(struct kw_api *api);
/* Returns the current warning of a proxy about a slow command, which is borrowed, or "". */
const char *kw_status_reports_culprit(const struct kw_api *api);
/* Returns true once the proxies have been polled for so long that one without a report is not responding. */
bool kw_status_reports_are_complete(const struct kw_api *api);
/* Appends the stored reports as a JSON array. */
void kw_status_reports_json(const struct kw_api *api, struct kw_str *json);
