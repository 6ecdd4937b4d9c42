/*
 * The table of functions through which the steps reach the server. server/step_server.c fills it for a real one, and
 * the simulator (tests/unit/cluster/test_txn_sim.c) supplies its own. Main thread only.
 */
#pragma once

#include <stdatomic.h>

#include "module/lib/arena.h"
#include "module/lib/key.h"
#include "module/parts/parts.h"
#include "module/server/catalog.h"
#include "module/txn/node/attempt_file.h"
#include "module/txn/node/flush_hold.h"
#include "module/txn/node/hang_log.h"

enum {
    KW_CALL_CLIENT = 1 << 0, /* applies the caller's permissions, and the rules for the calls of a script */
    KW_CALL_RESP3 = 1 << 1,
    KW_CALL_READ = 1 << 2,  /* rejects a write */
    KW_CALL_LOCAL = 1 << 3, /* is not replicated */
};

enum { KW_NO_EXPIRY = -1, KW_NO_KEY = -2, KW_MAX_ID_LEN = 80 };

enum kw_key_type {
    KW_TYPE_NONE,
    KW_TYPE_STRING,
    KW_TYPE_LIST,
    KW_TYPE_HASH,
    KW_TYPE_SET,
    KW_TYPE_ZSET,
    KW_TYPE_STREAM,
    KW_TYPE_MODULE,
    KW_TYPE_OTHER, /* of a newer server */
};

struct kw_key_info {
    enum kw_key_type type;
    bool may_have_field_ttls;
    long long length;    /* in elements, or in bytes for a string */
    long long expiry_ms; /* as from get_expiry() */
};

typedef bool kw_score_visit_fn(void *data, struct kw_text member, double score);

/* What a process remembers between steps. The server sets the first four fields. */
struct kw_step_node {
    long long process;          /* a positive number that no other process of the shard has had */
    long long primary_since_ms; /* wall clock; when it last loaded its data or changed its role */
    long long replicated_ms;    /* for how long it has had an in-sync replica in this term, without a break */
    long long cluster_size;     /* the number of nodes that it knows, including itself and failed ones */
    _Atomic int64_t running;    /* for the watchdog thread: a hash of the committed transaction whose step runs, or 0 */
    struct kw_attempt_record earlier; /* the last record that an earlier process of this node has saved */
    struct {
        char id[KW_MAX_ID_LEN + 1], ticket[KW_MAX_ID_LEN + 1]; /* the ticket is empty if there is none */
        int slot;
        long long since_ms;
        long long misses, missed_ms; /* how often a live coordinator has recently come back too late, and when last */
    } turn;                          /* the recorded attempt that has not run yet */
    uint32_t holders[KW_SLOT_COUNT]; /* a Bloom filter of the transactions that have locked keys here; 0: unknown */
    struct kw_flush_holds flush_holds;
    long long coroutine_runs; /* see hop/coroutine.c */
};

/* What other features decide. See module/families/ and module/proxies/wait_queue.h. */
struct kw_step_features {
    bool (*is_blocked)(struct kw_text key, bool has_started);
    bool (*is_hidden)(struct kw_text key);
    struct kw_text (*update_name)(struct kw_arena *arena, struct kw_text key);
    struct kw_text (*client_name)(struct kw_arena *arena, struct kw_text key);
    const struct kw_family_patterns *(*patterns)(void);
    bool (*admit_call)(struct kw_text_list *argv);
    bool (*has_wait_queue)(struct kw_text key);
    bool (*owes_element)(struct kw_text key);
    long long (*count_missing_subscribers)(struct kw_text channel); /* see kw_subscribers_count_missing() */
    long long (*count_beyond_numsub)(struct kw_text channel);       /* NULL if the server has no subscribers */
};

/* Results are allocated from the arena. The functions that change something return false if they could not. */
struct kw_step_server {
    struct kw_step_node *node;
    struct kw_step_features features;

    /* Runs a command, regardless of maxmemory, and returns its reply. */
    struct kw_text (*call)(struct kw_arena *arena, struct kw_text_list argv, unsigned flags);
    /* Returns NULL for an unknown command, and for the module's own. */
    const struct kw_server_command *(*describe)(struct kw_text_list argv);
    /* Stores up to argv.count positions of keys, in any order. Returns their number, or KW_UNKNOWN_KEYS. */
    int (*find_keys)(struct kw_text_list argv, size_t *positions);

    /* For internal keys, except the first. `pairs` alternates fields and values, and a value without data deletes its
     * field. */
    struct kw_text (*get_field)(struct kw_arena *arena, struct kw_text hash,
                                struct kw_text field); /* without data if it is missing */
    struct kw_text_list (*get_fields)(struct kw_arena *arena, struct kw_text hash);
    bool (*set_fields)(struct kw_text hash, struct kw_text_list pairs);
    bool (*remove)(struct kw_text key);
    /* Returns false if the slot certainly has no lock hash. */
    bool (*has_locks)(int slot);
    /* See kw_part_index_find_owner() and kw_part_index_find_key(). NULL if the server runs no queued batches. */
    struct kw_text (*find_part_owner)(struct kw_arena *arena, struct kw_text key);
    struct kw_text (*find_part_key)(bool (*test)(struct kw_text key, bool is_written, const void *data),
                                    const void *data);
    /* See kw_stable_slots_contain(). */
    bool (*is_stable)(int slot);

    /* A Unix time in milliseconds, or one of the constants above. Clients do not see a change as a write. */
    long long (*get_expiry)(struct kw_text key);
    bool (*set_expiry)(struct kw_text key, long long at_ms);
    /* These three read a client's key, which can be missing, at a fraction of the cost of a command. */
    struct kw_key_info (*inspect)(struct kw_text key);
    bool (*get_score)(struct kw_text key, struct kw_text member, double *score); /* false if there is no such member */
    /* Calls `visit` for the members of a sorted set from score `min` to `max`, until it returns false. */
    void (*visit_scores)(struct kw_text key, double min, double max, kw_score_visit_fn *visit, void *data);
    /* See struct kw_part. Can be NULL. */
    bool (*read_scores)(struct kw_text key, struct kw_text_list members, double *scores);
    /*
     * Adds the changes to a key since `*cursor` and its next elements to the part, and replaces the cursor. An empty
     * one starts a copy, and each can be used only once. Once a locked key has caught up, its copy is exact. Can be
     * NULL.
     */
    enum kw_part_progress (*read_draft)(struct kw_part *part, struct kw_text key, struct kw_text *cursor,
                                        bool is_locked);
    /* Returns false if no hash field on this node has a TTL. */
    bool (*may_have_field_ttls)(void);
    /* Returns false if keyspace notifications are turned off. */
    bool (*sends_notifications)(void);
    bool (*is_valkey)(void);
    /* Publishes a generic keyspace notification. */
    void (*notify)(const char *event, struct kw_text key);
    /* Returns true if a client waits for the key's next element, and the key has fewer elements than this. */
    bool (*is_awaited)(struct kw_text key, uint64_t below_length);
    /* Unblocks the clients that wait on the key, or would push to it. */
    bool (*unblock)(struct kw_text key, bool as_destination);

    /* Returns the server's error if it is above maxmemory, or an empty text. `slot` is local. */
    struct kw_text (*check_memory)(struct kw_arena *arena, int slot);
    /* See kw_lock_index_is_evictable(), kw_lock_index_may_be_evicted() and kw_lock_index_has_room(). */
    bool (*has_evictable_locks)(void);
    bool (*is_evicting)(void);
    bool (*has_room)(long long bytes);
    /* Makes a key the last choice of LRU and LFU, on this node only. Returns false if it is missing. */
    bool (*pin)(struct kw_text key);
    /* Deletes a client's key, if it exists, with the notification of an eviction. */
    bool (*evict)(struct kw_text key);
    /* See kw_lock_index_obstacle(), kw_reservation_set(), kw_reservation_blocks() and kw_rejection_count(). */
    const char *(*obstacle)(bool reserved);
    void (*reserve)(int slot, uint64_t since_ms, uint64_t ttl_ms);
    bool (*is_reserved)(int slot, uint64_t since_ms);
    void (*count_rejection)(int slot);
    long long (*now_ms)(void); /* wall clock */

    /* The record outlives the process, but is not replicated. See attempt_file.h. */
    struct kw_attempt_record (*load_attempts)(void);
    void (*save_attempts)(struct kw_attempt_record record, bool must_sync);
    /* See kw_hang_log_collect(). */
    size_t (*collect_hangs)(const struct kw_hang_log **logs);

    /* Each function below replies once, with a well-formed reply or with a bulk string. */
    void (*reply)(struct kw_text reply);
    void (*reply_string)(struct kw_text string);
};
