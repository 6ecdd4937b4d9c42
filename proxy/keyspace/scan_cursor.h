/*
 * The position of a SCAN, and its encoding as the cursor that clients see. The next call may go to another proxy, so a
 * cursor carries all state. No I/O. Thread-safe.
 *
 * The first round visits every shard. It misses a key that moves to a shard which it has already visited, so a
 * catch-up round then lists the keys of the slots that have moved since the scan began (core/slot_history.h). Only a
 * second move of a slot can make that round miss the key too, and starts it again.
 *
 * After a failover, the keys of an unfinished batch can be on neither shard until the leader has repaired it. A round
 * that relies on a later one therefore leaves a shard only once that has finished the batch that it was sending.
 *
 * Some clients (JavaScript) store cursors as doubles, so a cursor stays below 2^53 unless the node's cursor is huge.
 * The larger the node's cursor, the fewer bits remain for the era's name and for the check.
 */
#pragma once

#include "proxy/core/slot_history.h"

/* The highest cursor of a node. Four billion keys in one slot need 47 bits. */
constexpr uint64_t KW_SCAN_NODE_MAX = (UINT64_C(1) << 49) - 2;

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
    bool awaits_batch;  /* the node has sent its last page, and `node` is 0 */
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
    bool lacks_module; /* no batch can exist then; the caller sets it after opening the cursor */
};

/* Starts at a client's cursor, which may be 0. */
void kw_scan_cursor_open(struct kw_scan_position *position, struct kw_slot_history *history, uint64_t number);

/* Returns the slots whose keys the current round lists, or NULL for all. */
const struct kw_slot_set *kw_scan_cursor_slots(const struct kw_scan_position *position);

enum kw_scan_step {
    KW_SCAN_DISCARD,    /* the page does not belong to the position; query the node at the new position */
    KW_SCAN_SAME_SHARD, /* for this and the rest, the client gets the page */
    KW_SCAN_NEXT_SHARD, /* or this one's batch is awaited first */
    KW_SCAN_END,
};

/*
 * Advances past a page of the position's shard, or of any shard if there is none. `run` identifies the process that has
 * sent the page, and `next` is that node's cursor. Take the slots for the page before this call. If the cursor
 * awaits a batch, call this once the node has had none, with a `next` of 0.
 */
enum kw_scan_step kw_scan_cursor_advance(struct kw_scan_position *position, uint32_t run, uint64_t next);
