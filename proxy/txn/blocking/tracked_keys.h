/*
 * Whether the keys that a worker's clients block on exist. The worker queries them on connections with CLIENT TRACKING,
 * and again after each change, so one query serves all of its clients. Call these functions on the worker's thread.
 *
 * Queries are numbered in the order in which they are sent. A caller that needs an answer from after a certain event
 * remembers `last_query` at that event, and waits for a higher number.
 */
#pragma once

#include <sys/queue.h>

#include "base/arg.h"
#include "base/table.h"

struct kw_link;
struct kw_txn_scheduler;

enum { KW_TRACKED_RECHECK_US = 5 * 1000 * 1000 }; /* in case a tracking connection has died silently */

enum kw_tracked_type { KW_TRACKED_NONE, KW_TRACKED_LIST, KW_TRACKED_ZSET, KW_TRACKED_OTHER };

/* Callers can read all fields, and can write those from `length` on. */
struct kw_tracked_key {
    struct kw_table_node node;
    LIST_ENTRY(kw_tracked_key) entry;
    struct kw_tracked_keys *keys;
    struct kw_arg name; /* allocated with this struct */
    unsigned slot;
    unsigned users, queries;   /* references, and queries in flight */
    uint64_t tracker_id;       /* the connection of the last query */
    uint64_t sent;             /* the number of that query */
    uint64_t answered;         /* the number of the query that `type` comes from; 0 if the last one failed */
    uint64_t due_us;           /* when to send the next query */
    uint64_t failed_us;        /* since when the key has been locked or unreachable; 0 if it is neither */
    uint64_t awaited_us;       /* since when it has been queried without an answer, or 0 */
    uint64_t quiet_tracker_id; /* the connection that has reported no change since an answer, or 0 */
    uint64_t quiet_since;      /* `last_query` when that answer arrived */
    unsigned failures;
    enum kw_tracked_type type;
    uint64_t length;                      /* its elements, as last seen; at least 1 if it exists */
    uint64_t claimed;                     /* the elements that older clients want; reset by kw_tracked_keys_query() */
    TAILQ_HEAD(, kw_wait_source) sources; /* the clients that wait for it, in arrival order */
    unsigned readers;                     /* those that read it as a stream */
    uint64_t woken, woken_tracker_id;     /* `sent` and `tracker_id` when they were last woken */
    uint64_t woken_answered;              /* likewise */
    uint64_t kept_until_us;               /* it stays tracked until then, even without a user */
    uint64_t obstructed_us;               /* since when atomic rounds have been unable to peek at the stream, or 0 */
};

/* A connection with CLIENT TRACKING, on which a node reports changed keys. stream_round.c owns the last three fields.
 */
struct kw_tracked_keys_link {
    LIST_ENTRY(kw_tracked_keys_link) entry;
    uint64_t id;
    struct kw_tracked_keys *keys;
    struct kw_link *link; /* borrowed; this struct is freed when it closes */
    uint64_t peek_us;     /* how long the last peek at streams took */
    unsigned overdue_peeks;
    bool refuses_peeks; /* the module is missing or too old, or the user may not run the command */
};

struct kw_tracked_keys {
    struct kw_txn_scheduler *scheduler; /* each reply and each change sets its `waits_due` */
    struct kw_table index;
    LIST_HEAD(, kw_tracked_key) all;            /* owned */
    LIST_HEAD(, kw_tracked_keys_link) trackers; /* owned */
    uint64_t last_query, last_tracker_id;
    uint64_t used_us;
};

/* Starts to track a key, and returns a reference to it. Decrement `users` to release that. */
struct kw_tracked_key *kw_tracked_keys_get(struct kw_tracked_keys *keys, const struct kw_arg *name);

/* Returns true if the key's answer is newer than query number `since`. Otherwise, makes sure that one will be. */
bool kw_tracked_keys_refresh(struct kw_tracked_key *key, uint64_t since);

/* Discards the key's answer, and queries it again. */
void kw_tracked_keys_forget(struct kw_tracked_key *key);

/* Finds or opens the connection to the slot's owner. Returns NULL if that node is unreachable. */
struct kw_tracked_keys_link *kw_tracked_keys_connect(struct kw_tracked_keys *keys, unsigned slot);

/* Return the connection with this ID, borrowed, or NULL if it has been closed. It uses RESP3. */
struct kw_tracked_keys_link *kw_tracked_keys_find_link(const struct kw_tracked_keys *keys, uint64_t tracker_id);
struct kw_link *kw_tracked_keys_link(const struct kw_tracked_keys *keys, uint64_t tracker_id);

/* Sends the queries that are due. Returns the monotonic time of the next one in microseconds, or UINT64_MAX. */
uint64_t kw_tracked_keys_query(struct kw_tracked_keys *keys);

/* Frees unused keys and connections, and follows slots that have moved. Call it about 10 times per second. */
void kw_tracked_keys_tick(struct kw_tracked_keys *keys);

/* Call after all connections have been closed. */
void kw_tracked_keys_deinit(struct kw_tracked_keys *keys);
