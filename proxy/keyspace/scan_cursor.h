/*
 * Encodes the SCAN cursors that clients see. The next call may go to another proxy, so a cursor carries all state: the
 * shard index, the node's cursor, a hash of the process that issued it, and a hash of the slot layout at the start of
 * the round. A node's cursor is a position in its hash table and is valid only in that process. If the layout has
 * changed, keys may have moved to a shard that was already visited.
 *
 * Some clients (JavaScript) store cursors as doubles, so a cursor stays below 2^53 unless the node's cursor is huge.
 * The larger the node's cursor, the fewer bits remain for the two hashes.
 *
 * No I/O. Thread-safe.
 */
#pragma once

#include "base/base.h"

enum {
    KW_SCAN_SHARDS_MAX = 1024,
    KW_SCAN_NODE_BITS = 51, /* maximum width of a node's cursor; 4 billion keys in one slot need 47 bits */
};

struct kw_scan_cursor {
    unsigned shard;     /* below KW_SCAN_SHARDS_MAX */
    uint64_t node;      /* the node's cursor; 0 at the start of a shard */
    uint32_t run;       /* identifies the process that issued `node` */
    uint32_t layout;    /* layout hash at the start of the round; inverted in a migration's second round */
    uint32_t hash_mask; /* mask of the valid bits in `run` and `layout` after decoding */
};

/* Encodes a cursor. Never returns 0, which marks the end of a scan. */
uint64_t kw_scan_cursor_encode(const struct kw_scan_cursor *cursor);
/* Decodes a cursor. Accepts any number, since clients can send arbitrary values. */
struct kw_scan_cursor kw_scan_cursor_decode(uint64_t number);

/* Returns true if a decoded cursor is valid for the process `run`. The start of a shard is valid for any process. */
static inline bool kw_scan_cursor_is_valid(const struct kw_scan_cursor *cursor, uint32_t run) {
    return cursor->node == 0 || ((cursor->run ^ run) & cursor->hash_mask) == 0;
}

/* The slot layout, as seen by a scan. */
struct kw_scan_slots {
    uint32_t layout; /* hash of the slot owners; during a migration, of its ID and the shard order */
    bool migrating;
};

/*
 * Restores the truncated bits of a decoded cursor's layout hash. Otherwise the next cursor, which may have more bits,
 * would look as if slots had migrated, and the scan would never finish.
 */
void kw_scan_cursor_restore_layout(struct kw_scan_cursor *cursor, const struct kw_scan_slots *slots);

/*
 * Call after the last shard. Returns true if the scan is complete. Otherwise, resets the cursor for another round.
 *
 * A migration can move keys to a shard that was already visited, and the next round finds them there. Within one
 * migration, no shard both loses and gains slots, so a key moves only once. The second round that starts during the
 * same migration is therefore the last.
 */
bool kw_scan_cursor_finish_round(struct kw_scan_cursor *cursor, const struct kw_scan_slots *slots);
