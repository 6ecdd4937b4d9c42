/*
 * Would a failover succeed now, and what would it lose? This is one metadata node's view of each shard. Runs on the
 * event loop's thread.
 */
#pragma once

#include "meta/api/api.h"
#include "meta/api/list.h"
#include "meta/status/hosts.h"

/* Returns the last replication offset that a node reported, or -1 if it is unknown or the node is down. */
long long kw_readiness_offset(const struct kw_api *api, const struct kw_map_node *node);
/* Returns the bytes by which a node trails its primary, or -1 if that is unknown. */
long long kw_readiness_lag(const struct kw_api *api, const struct kw_map_node *node);
/* Returns true for a member of the in-sync set, unless it lags and its primary is down, so that it cannot catch up. */
bool kw_readiness_is_in_sync(const struct kw_api *api, const struct kw_map_node *node);
/* Returns true for a former primary that is still down, while its successor serves the shard. */
bool kw_readiness_is_replaced(const struct kw_api *api, const struct kw_map_node *node);
/* Returns the field `sync` of KEYWAY NODES, as a static string. */
const char *kw_readiness_sync_name(const struct kw_api *api, const struct kw_map_node *node);
/* Returns kw_failover_data_age_ms() for a replica that is not in sync, and otherwise -1. */
long long kw_readiness_stale_ms(const struct kw_api *api, const struct kw_map_node *node);

/* What a crash of a shard's primary would lose right now. */
struct kw_readiness_exposure {
    unsigned replicas, in_sync;
    unsigned available;   /* members of the set that respond; a dead one stays in it until its primary removes it */
    bool is_down;         /* the primary is down already */
    const char *blocked;  /* static; if the set has members, why none would be promoted; or NULL */
    long long loss_bytes; /* the lag of the best member; -1 if none would be promoted or it is unknown */
    const struct kw_map_node *best; /* if the set is empty, the replica with the newest data; may be NULL */
    long long stale_ms;             /* the age of its data, or -1 */
};
struct kw_readiness_exposure kw_readiness_exposure(const struct kw_api *api, unsigned primary);
/* Returns true if a crash of the primary would now be followed by an automatic failover that loses nothing. */
bool kw_readiness_can_fail_over(const struct kw_api *api, const struct kw_readiness_exposure *exposure);
/* Appends a phrase that completes "If the primary crashes: ". */
void kw_readiness_describe_exposure(const struct kw_api *api, const struct kw_readiness_exposure *exposure,
                                    struct kw_str *out);

/* Appends a message for each shard that could not fail over safely. */
void kw_readiness_unprotected_shards(const struct kw_api *api, const struct kw_hosts *hosts, struct kw_api_list *list);
