/*
 * The position of a SCAN, and its encoding as the cursor that clients see. The next call may go to another proxy, so a
 * cursor carries all state. No I/O. Thread-safe.
 *
 * The first round visits every shard. It misses a key that moves to a shard which it has already visited, so a
 * catch-up round then lists the keys of the slots that have moved since the scan began (core/slot_history.h). Only a
 * second move of a slot can make that round miss the key too, and starts it again.
 *
 * Some clients (JavaScript) store cursors as doubles, so a cursor stays below 2^53 unless the node's cursor is huge.
 * The larger the node's cursor, the fewer bits remain for the era's name and for the check.
 */
#pragma once

#include "proxy/core/slot_history.h"

enum { KW_SCAN_NODE_BITS = 49 }; /* maximum width of a node's cursor; 4 billion keys in one slot need 47 bits */

enum kw_scan_round {
    KW_SCAN_UNDISTURBED, /* the first round, while no call has seen a slot move */
    KW_SCAN_DISTURBED,   /* the first round, after one has */
    KW_SCAN_CATCH_UP,
    KW_SCAN_LAST_CATCH_UP, /* it began during the latest second move, which can therefore not hide a key again */
};

struct kw_scan_cursor {
    enum kw_scan_round round;
    unsigned shard; /* a position in the slot history */
    uint64_t node; /* the node's cursor, which is valid only in the process that issued it; 0 at the start of a shard */
    uint32_t check;     /* identifies that process, and the second moves that a catch-up round has seen */
    uint32_t era;       /* in which the scan began */
    uint32_t hash_mask; /* the valid bits of `check` and `era` after decoding */
};

/* Encodes a cursor. Never returns 0, which marks the end of a scan. */
uint64_t kw_scan_cursor_encode(const struct kw_scan_cursor *cursor);
/* Decodes a cursor. Accepts any number, since clients can send arbitrary values. */
struct kw_scan_cursor kw_scan_cursor_decode(uint64_t number);

/* One call of SCAN. */
struct kw_scan_position {
    struct kw_slot_history *history; /* borrowed */
    struct kw_scan_cursor cursor;
    struct kw_slot_moves moves;
    struct kw_slot_history_shard shard; /* at the cursor, if `has_shard` */
    bool has_shard;
};

/* Starts at a client's cursor, which may be 0. */
void kw_scan_cursor_open(struct kw_scan_position *position, struct kw_slot_history *history, uint64_t number);

/* Returns the slots whose keys the current round lists, or NULL for all. */
const struct kw_slot_set *kw_scan_cursor_slots(const struct kw_scan_position *position);

enum kw_scan_step {
    KW_SCAN_DISCARD,    /* the page does not belong to the position; query the node at the new position */
    KW_SCAN_SAME_SHARD, /* for this and the rest, the client gets the page */
    KW_SCAN_NEXT_SHARD,
    KW_SCAN_END,
};

/*
 * Advances past a page of the position's shard, or of any shard if there is none. `run` identifies the process that has
 * sent the page, and `next` is that node's cursor. Take the slots for the page before this call.
 */
enum kw_scan_step kw_scan_cursor_advance(struct kw_scan_position *position, uint32_t run, uint64_t next);
