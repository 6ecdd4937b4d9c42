/*
 * The steps of a cross-slot transaction on a node. docs/decisions/0015-cross-slot.md describes the protocol,
 * cluster/txn/step_requests.c writes the requests, and cluster/txn/step_replies.c reads the replies.
 *
 * A step that runs a client's script is itself called from a script, lua/scripts/txn/hop.lua. It pauses while that
 * runs the client's code, whose calls it then receives. It keeps nothing once it has ended.
 *
 * The steps reach the server only through a table of functions. The simulator (tests/unit/cluster/test_txn_sim.c)
 * supplies its own. Main thread only.
 */
#pragma once

#include <stdatomic.h>

#include "module/lib/arena.h"
#include "module/lib/slots.h"
#include "module/server/catalog.h"
#include "module/txn/attempt_file.h"
#include "module/txn/hang_log.h"

enum {
    KW_CALL_CLIENT = 1 << 0, /* applies the caller's permissions, and the rules for the calls of a script */
    KW_CALL_RESP3 = 1 << 1,
    KW_CALL_READ = 1 << 2,  /* rejects a write */
    KW_CALL_LOCAL = 1 << 3, /* is not replicated */
};

enum { KW_NO_EXPIRY = -1, KW_NO_KEY = -2, KW_MAX_ID_LENGTH = 80 };

/* What a process remembers between steps. The server sets the first four fields. */
typedef struct {
    long long process;          /* a positive number that no other process of the shard has had */
    long long primary_since_ms; /* wall clock; when it last loaded its data or changed its role */
    long long replicated_ms;    /* for how long it has had an in-sync replica in this term, without a break */
    long long cluster_size;     /* the number of nodes that it knows, including itself and failed ones */
    _Atomic int64_t running;    /* for the watchdog thread: a hash of the committed transaction whose step runs, or 0 */
    kw_attempt_record earlier;  /* the last record that an earlier process of this node has saved */
    struct {
        char id[KW_MAX_ID_LENGTH + 1], ticket[KW_MAX_ID_LENGTH + 1]; /* the ticket is empty if there is none */
        int slot;
        long long since_ms;
        long long misses, missed_ms; /* how often a live coordinator has recently come back too late, and when last */
    } turn;                          /* the recorded attempt that has not run yet */
    uint32_t holders[KW_SLOTS];      /* a Bloom filter of the transactions that have locked keys here; 0: unknown */
} kw_step_node;

/* What other features decide. See families.h, family_move.h and blocked_client_order.h in module/. */
typedef struct {
    bool (*is_blocked)(kw_text key, bool has_started);
    bool (*is_hidden)(kw_text key);
    long long (*count_hidden)(void);
    kw_text (*update_name)(kw_arena *arena, kw_text key);
    kw_text (*client_name)(kw_arena *arena, kw_text key);
    const struct kw_patterns *(*patterns)(void);
    bool (*admit_call)(kw_list *argv);
} kw_step_features;

/* Results are allocated from the arena. The functions that change something return false if they could not. */
typedef struct {
    kw_step_node *node;
    kw_step_features features;

    /* Runs a command, regardless of maxmemory, and returns its reply. */
    kw_text (*call)(kw_arena *arena, kw_list argv, unsigned flags);
    /* Returns NULL for an unknown command, and for the module's own. */
    const kw_command_info *(*describe)(kw_list argv);
    /* Stores up to argv.count positions of keys, in any order. Returns their number, or KW_UNKNOWN_KEYS. */
    int (*find_keys)(kw_list argv, size_t *positions);

    /* Internal keys. `pairs` alternates fields and values, and a value without bytes deletes its field. */
    kw_text (*get_field)(kw_arena *arena, kw_text hash, kw_text field); /* without bytes if it is missing */
    kw_list (*get_fields)(kw_arena *arena, kw_text hash);
    bool (*set_fields)(kw_text hash, kw_list pairs);
    bool (*remove)(kw_text key);
    /* Returns false if the slot certainly has no lock hash. */
    bool (*has_locks)(int slot);
    /* See kw_slot_is_stable(). */
    bool (*is_stable)(int slot);

    /* A Unix time in milliseconds, or one of the constants above. Clients do not see a change as a write. */
    long long (*get_expiry)(kw_text key);
    bool (*set_expiry)(kw_text key, long long at_ms);
    /* Publishes a generic keyspace notification. */
    void (*notify)(const char *event, kw_text key);
    /* Unblocks the clients that wait on the key, or would push to it. */
    bool (*unblock)(kw_text key, bool as_destination);

    /* Returns the server's error if it is above maxmemory, or an empty text. `slot` is local. */
    kw_text (*check_memory)(kw_arena *arena, int slot);
    /* See kw_locks_are_evictable(), kw_locks_may_be_evicted() and kw_locks_leave_room(). */
    bool (*has_evictable_locks)(void);
    bool (*is_evicting)(void);
    bool (*has_room)(long long bytes);
    /* Makes a key the last choice of LRU and LFU, on this node only. Returns false if it is missing. */
    bool (*pin)(kw_text key);
    /* Deletes a client's key, if it exists, with the notification of an eviction. */
    bool (*evict)(kw_text key);
    /* See kw_lock_obstacle(), kw_reservation_set(), kw_reservation_blocks() and kw_rejection_count(). */
    const char *(*obstacle)(bool reserved);
    void (*reserve)(int slot, uint64_t since_ms, uint64_t ttl_ms);
    bool (*is_reserved)(int slot, uint64_t since_ms);
    void (*count_rejection)(int slot);
    long long (*now_ms)(void); /* wall clock */

    /* The record outlives the process, but is not replicated. See attempt_file.h. */
    kw_attempt_record (*load_attempts)(void);
    void (*save_attempts)(kw_attempt_record record, bool must_sync);
    /* See kw_hang_log_collect(). */
    size_t (*collect_hangs)(const kw_hang_log **logs);

    /* Each function below replies once, with a well-formed reply or with a bulk string. */
    void (*reply)(kw_text reply);
    void (*reply_string)(kw_text string);
} kw_step_server;

typedef struct kw_step kw_step;

/*
 * Runs a step. `request` is a sequence of bulk strings, and is not trusted. `secret` is empty unless the caller is a
 * script, which gets it in order to resume the step. Returns the step if it has paused, and otherwise NULL.
 */
kw_step *kw_step_start(const kw_step_server *server, kw_text request, kw_text secret);

/* Continues a paused step with the script's arguments after the secret. Returns like kw_step_start(). */
kw_step *kw_step_resume(kw_step *step, kw_list args);

/* Handles a call of the client's script, in the protocol version that the script has chosen. */
void kw_step_call(kw_step *step, kw_list argv, int resp);

/* Returns true if the server must count this call as a write, after which the script cannot be killed. */
bool kw_step_call_writes(const kw_step *step, const kw_command_info *command);

/* Drops a paused step without a reply. */
void kw_step_free(kw_step *step);
