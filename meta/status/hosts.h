/*
 * The cluster's processes grouped by host (cluster/topology/host.h), as this metadata node sees them. A host that is
 * down or drained gets one notice, which replaces the messages about each of its stopped processes. This is only for
 * reporting: no failover depends on it. Runs on the loop's thread.
 */
#pragma once

#include "base/metrics/exposition.h"
#include "meta/api/api.h"

struct kw_hosts;

/* Returns a snapshot, which borrows from the state. Free it before returning to the loop. */
struct kw_hosts *kw_hosts_new(const struct kw_api *api);
void kw_hosts_free(struct kw_hosts *hosts);

/* Treats a node as explained, because the caller has a notice of its own for it. */
void kw_hosts_add_explained(struct kw_hosts *hosts, unsigned node);
/* Returns true if the Redis node with this index in the map is down, and its host's notice reports that. */
bool kw_hosts_explain_node(const struct kw_hosts *hosts, unsigned node);
/* Returns true if the primary with this index has replicas, and the same is true of them all. */
bool kw_hosts_explain_replicas(const struct kw_hosts *hosts, unsigned primary);

/* Both flags are false if the host's state is unknown, or if it is down for planned maintenance. */
struct kw_host_health {
    const char *name; /* borrowed from the snapshot */
    bool has_failed, responds;
};

/* Returns false if `index` is past the last host. */
bool kw_hosts_health(const struct kw_hosts *hosts, unsigned index, struct kw_host_health *out);

/* Writes the hosts that have a notice, in the format of KEYWAY HOSTS. */
void kw_hosts_write_notices(const struct kw_hosts *hosts, struct kw_api_call *call);
void kw_hosts_write_metrics(const struct kw_hosts *hosts, struct kw_exposition *e);
/* KEYWAY HOSTS */
kw_api_handler kw_hosts_reply;
