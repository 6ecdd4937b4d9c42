/*
 * What a node remembers about the parts of queued batches, and the table of functions through which it reaches the
 * server. server/part_server.c fills that for a real one, and the simulator (tests/unit/module/test_batch_sim.c)
 * supplies its own. Of the module API, this directory uses only memory and strings. Main thread only.
 */
#pragma once

#include <sys/queue.h>

#include "module/batch/protocol/part_record.h"
#include "module/server/argument.h"

enum { KW_PART_BUCKETS = 1 << 14 };

enum kw_part_mode {
    KW_PART_READS,
    KW_PART_WRITES,
};

/* The locks of a scope are a ring in the order of their IDs, so the one before the oldest is the youngest. */
struct kw_part_lock {
    struct kw_part_lock *older, *younger;
    struct kw_queued_part *part; /* NULL unless it is in a ring. A part has only one lock in each. */
    uint32_t scope;
    unsigned position : 29; /* of its entry */
    unsigned mode : 1;
    bool is_tag : 1;     /* see kw_part_node_tag_scope() */
    bool is_granted : 1; /* no older lock conflicts with it */
};

struct kw_part_scope {
    uint32_t scope;              /* 0 in an empty cell */
    struct kw_part_lock *oldest; /* or NULL */
};

/* Growing bytes. All zero is an empty buffer. */
struct kw_part_buffer {
    char *data; /* owned */
    size_t len, capacity;
};

/* A connection that is blocked in AWAIT or APPLY. */
struct kw_part_waiter {
    LIST_ENTRY(kw_part_waiter) of_part;
    TAILQ_ENTRY(kw_part_waiter) by_deadline; /* only for AWAIT */
    struct kw_queued_part *part;
    uint64_t deadline_ms; /* 0 for APPLY */
    void *client;
};

/* A record, a marker or a tombstone. */
struct kw_queued_part {
    struct kw_queued_part *next_in_bucket;
    TAILQ_ENTRY(kw_queued_part) of_kind;
    LIST_ENTRY(kw_queued_part) evicted_entry;
    struct kw_part_header header; /* only the name, in a tombstone and while it is unread */
    struct kw_part_state state;
    rm_string *value;    /* owned; its first bytes may be outdated. The server can move the text between commands. */
    uint64_t changed_ms; /* when it has joined its list */
    bool is_stored;      /* its key exists */
    bool is_evicted;     /* its key must be restored */
    bool is_inherited;   /* from an earlier term */

    /* The rest is only for a record. */
    struct kw_part_lock *locks; /* owned; in the order of the entries */
    size_t lock_count;
    size_t blocked;   /* the locks that are not granted */
    uint64_t turn_ms; /* when the last one was */
    bool is_locked;   /* its locks are in the table */
    bool has_scripts, has_loaded_sources;
    bool skips_scripts; /* see part_execution.c */
    LIST_HEAD(, kw_part_waiter) waiters;

    bool is_staged; /* the timer continues it */
    TAILQ_ENTRY(kw_queued_part) staged_entry;
    rm_string *user;               /* owned; who has last applied it in stages */
    uint64_t attempt;              /* and as which attempt */
    struct kw_part_buffer outcome; /* the marker so far */
    size_t next_offset, next_lock; /* of the entry at state.progress; valid while `outcome` is not empty */
};

TAILQ_HEAD(kw_part_list, kw_queued_part);

/* How an entry of a new part uses a key. */
struct kw_part_use {
    const struct kw_part_entry *entry;
    struct kw_text key;
    int slot;
    bool writes;
    struct kw_part_lock tag_lock; /* only its scope and mode; the scope is 0 if the key has no hash tag */
    bool is_in_first_command;     /* of its part, so no blocked client can be served before it */
    uint64_t since_ms;
};

enum kw_part_presence { KW_PART_FOUND, KW_PART_MISSING, KW_PART_HIDDEN /* during an atomic import */ };

struct kw_part_server {
    uint64_t (*now_ms)(void); /* monotonic, and never 0 */
    uint64_t (*wall_us)(void);
    kw_part_describe_fn *describe;

    /* Returns false on a replica or a fenced node. With `writes`, also if the running step cannot replicate. */
    bool (*is_available)(bool writes);
    /* Returns true if the node serves the entire slot. */
    bool (*has_slot)(int slot, bool writes);
    /* Returns true if the server would reject a command that needs memory. The slot is local. */
    bool (*is_out_of_memory)(int slot);
    /* Returns what another feature has against the use of a local key, or 0. */
    /* `may_change` means that another entry or part can write the key first. */
    enum kw_batch_refusal (*check_key)(const struct kw_part_use *use, bool may_change);
    void (*reserve)(int slot, uint64_t since_ms, uint64_t ttl_ms); /* see kw_reservation_set() */
    void (*on_lock)(int slot);
    /* Keeps reads of the scope from being confirmed before the running step is. */
    void (*touch)(uint32_t scope);

    /* Clients that are blocked on keys. The first function returns false if the slot certainly has none. */
    bool (*may_have_waiters)(int slot);
    bool (*serves_waiter)(struct kw_text key); /* the key may have something for one of them */
    bool (*unblock_pushers)(struct kw_text key);

    /* The keys of parts. All writes of one step or timer are replicated atomically. */
    enum kw_part_presence (*load)(struct kw_text key, rm_string **value); /* the caller owns the value */
    void (*store)(struct kw_text key, rm_string *value);
    void (*store_state)(struct kw_text key, const char state[KW_PART_STATE_SIZE]);
    void (*remove)(struct kw_text key);
    /* Deletes a client's key, if it exists, with the notification of an eviction. */
    void (*evict)(struct kw_text key);

    /* Runs a command as the current user. Its reply is valid until the next call. */
    struct kw_text (*run)(const struct kw_part_entry *entry, bool may_write);
    bool (*has_script)(struct kw_text sha);
    rm_string *(*current_user)(void); /* the caller owns it */
    /* In the timer, chooses the current user. Returns false if it no longer exists. */
    bool (*set_user)(rm_string *user);
    /* Calls kw_part_execution_run_stages() from a timer, after the blocked clients have been served. */
    void (*schedule_stages)(void);

    /* Each step either replies or blocks. The client that `block` returns must be woken once. */
    void (*reply)(struct kw_text reply);
    void (*reply_piece)(struct kw_text piece); /* the start of the reply, or more of it; `reply` sends the rest */
    void *(*block)(bool awaits_turn);
    void (*wake)(void *client, struct kw_text reply);
};

/* Initialize it with kw_part_store_init(). */
struct kw_part_node {
    const struct kw_part_server *server;

    /* part_store.c */
    struct kw_queued_part *buckets[KW_PART_BUCKETS];
    struct kw_part_list records, markers, expiring, unread; /* each part is in one, which has the oldest first */
    LIST_HEAD(, kw_queued_part) evicted;
    bool is_primary;
    bool is_rebuilding; /* it is, and has inherited keys that it has not read, so any key may be locked */
    bool is_outdated;   /* a term has started while a part or a script was running */

    /* part_queue.c */
    struct kw_part_scope *scopes; /* owned; a hash table with linear probing */
    size_t scope_count, scope_capacity;
    uint32_t slot_locks[KW_SLOT_COUNT];
    TAILQ_HEAD(, kw_part_waiter) awaiting;

    /* part_execution.c */
    struct kw_part_list staged;
    struct kw_queued_part *running; /* or NULL */
};

static inline bool kw_part_node_writes(const struct kw_queued_part *part) {
    return !(part->header.flags & KW_BATCH_READ_ONLY);
}

/* Returns the entries of a record, or the reply in a marker. The text is valid until the running command ends. */
static inline struct kw_text kw_part_node_body(const struct kw_queued_part *part) {
    return kw_text_from(kw_text_of(part->value), part->header.size);
}

/*
 * Each hash tag has a scope too. A part shares it for any key with that tag, and holds it exclusively for a script that
 * may use them all.
 */
static inline uint32_t kw_part_node_tag_scope(int slot, struct kw_text tag) {
    const uint32_t key_bits = UINT32_MAX << KW_SCOPE_KEY_SHIFT;
    uint32_t scope = kw_seal_wire_key_scope((unsigned)slot, tag.data, tag.len);
    return (scope & key_bits) == key_bits ? scope : scope ^ key_bits; /* not that of a key named like the tag */
}

static inline int kw_part_node_slot_of(uint32_t scope) {
    return (int)(scope & KW_SCOPE_SLOT_MASK);
}

/* Returns the age of an ID by this node's clock, or 0 if it is in the future. */
static inline uint64_t kw_part_node_age_ms(const struct kw_part_node *node, struct kw_batch_id id) {
    uint64_t now_us = node->server->wall_us();
    return now_us > id.timestamp_us ? (now_us - id.timestamp_us) / 1000 : 0;
}
