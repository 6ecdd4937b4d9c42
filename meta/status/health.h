/* The health of the attached cluster as this metadata node sees it. Runs on the event loop's thread. */
#ifndef KW_META_STATUS_HEALTH_H
#define KW_META_STATUS_HEALTH_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_access_check_feature, kw_health_feature;

/* Returns the number of slots that are unassigned, or whose primary is down or loading. 0 if no cluster is attached. */
unsigned kw_api_unavailable_slots(const struct kw_api *api);

/* Returns a replica's place in the in-sync set. It is unknown with 'failover no', because the leader keeps no sets. */
static inline enum kw_sync kw_api_sync(const struct kw_api *api, const struct kw_map_node *node) {
    return api->options.settings->failover ? node->sync : KW_SYNC_UNKNOWN;
}

/* Returns the last replication offset that a node reported, or -1 if it is unknown or the node is down. */
long long kw_api_offset(const struct kw_api *api, const struct kw_map_node *node);
/* Returns the bytes by which a node trails its primary, or -1 if that is unknown. */
long long kw_api_lag(const struct kw_api *api, const struct kw_map_node *node);
/*
 * Returns how many milliseconds of writes a replica outside the in-sync set may lack. Otherwise, or if unknown, -1.
 * The result does not grow while its primary is down.
 */
long long kw_api_stale_ms(const struct kw_api *api, const struct kw_map_node *node);

/* What a crash of a shard's primary would lose right now. */
struct kw_api_exposure {
    unsigned replicas, in_sync;
    const char *blocked;            /* static; if the set has members, why none would be promoted; or NULL */
    long long loss_bytes;           /* the lag of the best member; -1 if none would be promoted or it is unknown */
    const struct kw_map_node *best; /* if the set is empty, the replica with the newest data; may be NULL */
    long long stale_ms;             /* the age of its data, or -1 */
};
struct kw_api_exposure kw_api_exposure(const struct kw_api *api, unsigned primary);
/* Appends a phrase that completes "If the primary crashes: ". */
void kw_api_describe_exposure(const struct kw_api *api, const struct kw_api_exposure *exposure, struct kw_str *out);

/* Appends a message if a proxy's 'durable' setting makes it reject the writes to some shards. */
void kw_api_durability_problems(const struct kw_api *api, struct kw_api_list *list);

/* Appends a message for each feature that is disabled because a node denies a command. */
void kw_api_disabled_features(const struct kw_api *api, struct kw_api_list *list);

/* Appends a message for each maintenance step that Redis nodes keep rejecting. */
void kw_api_node_problems(const struct kw_api *api, struct kw_api_list *list);

/* Returns what keeps shards from accepting writes, restarting or failing over safely. The caller frees the list. */
struct kw_api_list kw_api_shard_problems(const struct kw_api *api);

/* Returns the warnings about the whole cluster. The caller frees the list. */
struct kw_api_list kw_api_warnings(const struct kw_api *api);

/* Writes an array of short warnings about one shard, given the index of its primary. */
void kw_api_shard_warnings(const struct kw_api *api, unsigned primary, struct kw_str *out);

#endif
