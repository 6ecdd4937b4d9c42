/* The parts of the service's status that other commands and the status page reuse. Runs on the loop's thread. */
#ifndef KW_META_STATUS_STATUS_H
#define KW_META_STATUS_STATUS_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_info_feature, kw_map_feature, kw_status_feature;

/* ---- status.c */
kw_api_handler kw_api_status, kw_api_ops;
unsigned kw_api_op_count(const struct kw_api *api);
void kw_api_members(const struct kw_raft_node_stats *stats, struct kw_str *out, int resp);

/* ---- shards.c */
kw_api_handler kw_api_shards, kw_api_nodes;
/* A range of consecutive slots with one owner. */
struct kw_api_range {
    int first, last, owner;
};
/* Fills `out`, of capacity KW_SLOT_COUNT, with the map's slot ranges in order. Returns their count. */
size_t kw_api_ranges(const struct kw_map *map, struct kw_api_range *out);

#endif
