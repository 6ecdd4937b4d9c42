/*
 * Cursors of SCAN, as clients get them. The next call may come to another proxy, so a cursor carries all that is needed
 * to go on: the number of the shard, the node's own cursor, bits that name the process which gave that one, and bits
 * that name how the slots were shared out when the round began. A node's cursor is a place in its hash table, whose
 * order is another one in every process. Where slots have moved since, keys may have gone to a shard that was visited
 * before.
 *
 * Some clients keep cursors as floating-point numbers (JavaScript). So a cursor is below 2^53 unless the node's own
 * is huge: the larger that one, the fewer bits name the process and the sharing.
 *
 * Pure functions, any thread.
 */
#ifndef KW_PROXY_KEYSPACE_SCAN_CURSOR_H
#define KW_PROXY_KEYSPACE_SCAN_CURSOR_H

#include <stdbool.h>
#include <stdint.h>

enum {
    KW_SCAN_SHARDS_MAX = 1024,
    KW_SCAN_NODE_BITS = 51, /* a node's cursor has no more; 4,000 million keys in one slot make it 47 bits long */
};

struct kw_scan_cursor {
    unsigned shard;   /* below KW_SCAN_SHARDS_MAX */
    uint64_t node;    /* the node's own cursor; 0: the shard is to be begun */
    uint32_t run;     /* names the process that gave `node` */
    uint32_t sharing; /* kw_scan_slots.name when shard 0 was begun; its complement in the second round during a move */
    uint32_t known;   /* of a parsed cursor: which bits of `run` and `sharing` it has */
};

/* The number for the client. It is never 0, which is for the end of a scan. */
uint64_t kw_scan_cursor_write(const struct kw_scan_cursor *cursor);
/* Any number can be read: clients may send what no proxy has given them. */
struct kw_scan_cursor kw_scan_cursor_read(uint64_t number);

/* Whether a parsed cursor is good at the process `run`. The beginning of a shard is good at any. */
static inline bool kw_scan_cursor_fits(const struct kw_scan_cursor *cursor, uint32_t run) {
    return cursor->node == 0 || ((cursor->run ^ run) & cursor->known) == 0;
}

/* What a scan has to know of the slots. */
struct kw_scan_slots {
    uint32_t name; /* how they are shared out; while slots move: the move, and in which order the shards stand */
    bool moving;
};

/*
 * To be called for a parsed cursor. One with few bits gets the others back: without them the next cursor, which may
 * have room for more, would look as if slots had moved, and the scan would never end.
 */
void kw_scan_cursor_complete(struct kw_scan_cursor *cursor, const struct kw_scan_slots *slots);

/*
 * To be asked when all shards were visited: whether that was the end. If not, the cursor is that of another round.
 *
 * Slots that move may take keys to a shard that was visited before, so that a round misses them. Another one finds
 * them there. During one move no shard both gives slots away and gets some, so that they stay there: the second round
 * that begins during the same move is the last, however long that takes.
 */
bool kw_scan_cursor_ends(struct kw_scan_cursor *cursor, const struct kw_scan_slots *slots);

#endif
