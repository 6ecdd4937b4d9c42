/* Private declarations shared by the slot map files. */
#pragma once

#include "meta/state/map.h"
#include "raft/pages/bytes.h"

enum {
    KW_MAP_CHECKSUM_SIZE = 8, /* size of the checksum that ends a map or diff */
    KW_MAP_NODE_BYTES = 54,   /* of an encoded node with an empty host */
};

/* Allocates a map with `nodes` entries, one reference and no slot owners. Returns NULL if out of memory. */
struct kw_map *kw_map_new_try(unsigned nodes);
/* Returns true if IDs are sorted, addresses are complete, and every slot owner and replication source is a primary. */
bool kw_map_valid(const struct kw_map *map);
bool kw_map_node_equal(const struct kw_map_node *a, const struct kw_map_node *b);

/* Appends the checksum of the bytes from offset `start`. */
void kw_map_codec_seal(struct kw_str *out, size_t start);
