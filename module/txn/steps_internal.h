/*
 * The state of a step, shared by steps.c (requests, locks, batches and recovery), hops.c (programs), script_replay.c
 * (their calls), loop_prefetch.c and predictions.h (loops), key_copies.c, large_values.c, cross_slot_commands.h
 * (commands that span slots) and crash_parking.c (repeated steps).
 *
 * A transaction keeps its state in these keys, where TAG is a hash tag of the slot:
 *
 *   keyway:{TAG}locks      Hash from each locked key to "ID DETAIL". The filter enforces these locks.
 *   keyway:{TAG}txn:ID     Hash with the results of the hops that started in this slot, by hop number. In the home
 *                          slot, it is also the transaction record: program, protocol, heartbeat, waits_for, and the
 *                          text of each script under its SHA1. crash_parking.c adds fields of its own.
 *   keyway:{TAG}ended:ID   Tombstone, which stops a delayed step from taking locks in this slot. It expires.
 *   keyway:{TAG}ended:     Sorted set of the tombstones that have no expiry, by the time when they can be deleted.
 *   keyway:{TAG}token:P    Is locked as the token of the key prefix P, in one fixed slot. The key never exists.
 *   keyway:{TAG}evicted:K  Is locked to mark that the key K was evicted under its lock. The key never exists.
 *   keyway:{TAG}tmp:N      Exists only during one step.
 *   keyway:{TAG}large:ID:N A large value that is copied in parts. It is deleted together with its lock.
 *
 * An ID is "DEADLINE-HOME_SLOT-TOKEN-UNIQUE", followed by "+MS" if the deadline is not the usual time after its start.
 * DETAIL is empty, "?NONCE" for a tentative lock, or "@EXPIRY" for a key whose expiration is suspended. While a large
 * value is copied, a mark is in front of it: "!" if the transaction may have written to the key, and otherwise "~".
 * Clients can then read the key. That is safe, because hops release no key before the last write.
 */
#pragma once

#include "module/lib/assert.h"
#include "module/lib/resp.h"
#include "module/lib/slots.h"
#include "module/parts/parts.h"
#include "module/txn/key_locks.h"
#include "module/txn/point_commands.h"
#include "module/txn/steps.h"

#define TEXT KW_TEXT
#define LIST KW_LIST

#define KW_TOKEN_PREFIX "keyway:{@@@@}token:"
#define KW_LARGE_KIND   "large:"
#define KW_EVICTED_KIND "evicted:"

/* The flags of a request. cluster/txn/step_requests.c decides when each one is set. */
#define KW_STEP_FLAGS(X)                                                                                               \
    X(distributed)      /* other shards hold locks */                                                                  \
    X(can_lock)         /* the transaction may take locks */                                                           \
    X(needs_memory)     /* it must not start above maxmemory */                                                        \
    X(limits_memory)    /* until its script has written, each call is subject to maxmemory */                          \
    X(has_undeclared)   /* it may use keys that it does not declare */                                                 \
    X(writes)           /* the batch is not read-only */                                                               \
    X(read_only)        /* the forwarded script must not write, not even to temporary keys */                          \
    X(has_token)        /* it holds or wants a token */                                                                \
    X(tries_home)       /* the first hop gives up before it writes or leaves its shard */                              \
    X(may_move)         /* it gives up if its first key is on another shard */                                         \
    X(may_restart)      /* it gives up before it locks an undeclared key */                                            \
    X(at_home)          /* the hop starts at the transaction record */                                                 \
    X(has_written)      /* an earlier hop has written */                                                               \
    X(has_more)         /* more commands follow those in the request */                                                \
    X(stops)            /* the script may only catch up on its deferred writes */                                      \
    X(releases)         /* a finished transaction releases its slots */                                                \
    X(deadlocked)       /* the calls that wait for the request's other key fail */                                     \
    X(takes_lock)       /* the hop may lock its first key itself */                                                    \
    X(leaves_tombstone) /* no delayed hop may do that anymore */                                                       \
    X(take_over)        /* the caller is going to finish the transaction */                                            \
    X(repeated)         /* the step may have been sent before; the header then has two more arguments */               \
    X(limits_prefetch)  /* the header has the prefix of the undeclared keys that a loop may prefetch */                \
    X(lists_writes)     /* the header has `written_keys` */                                                            \
    X(copies)           /* locks return copies of small keys, and the header ends with those for the first hop */      \
    X(merged)           /* the scripts are separate requests, so the first hop may skip the last ones */               \
    X(recorded)         /* the in-sync replicas have the record of this attempt */                                     \
    X(home_first)       /* nothing is released unless the transaction record is deleted too */

#define KW_STEP_FLAG_FIELD(name) bool name;

enum { KW_PROBED_SLOTS = 64, KW_SHA1_LENGTH = 40 };
enum { KW_MAX_INDEXED_KEYS = 10000 }; /* in a hop; further keys get a kw_brief_key */
/* The flags of a hop's result. The higher bits are `written_keys`. */
enum { KW_RESULT_WROTE = 1, KW_RESULT_HOLDS_WANTED_KEY = 2, KW_RESULT_DEFERS = 4, KW_RESULT_COPIES = 8 };
enum { KW_RESULT_SKIPS = 16, KW_RESULT_OWES_WRITES = 32, KW_RESULT_USED_COPY = 64 };
enum { KW_RESULT_FLAG_BITS = 7, KW_WRITTEN_KEY_BITS = 56 };

typedef struct kw_hop kw_hop;

struct kw_step {
    const kw_step_server *server;
    kw_arena arena;   /* lasts as long as the step */
    kw_arena scratch; /* lasts for one command or call */
    kw_text secret;

    /* The arguments that all requests have. */
    kw_text id;
    struct {
        KW_STEP_FLAGS(KW_STEP_FLAG_FIELD)
    } flags;
    uint64_t since_ms, reserve_ms;
    int resp, home_slot;
    kw_list keys;
    const int *slots;
    size_t slot_count;
    kw_text ticket;           /* if it is repeated: identifies the coordinator's attempt */
    long long known_failures; /* likewise: stands in for the node's count, if the node has lost its data */
    kw_text prefetch_prefix;  /* empty unless the user's keys are restricted */
    uint64_t written_keys;    /* a Bloom filter of the keys that the hops have written */
    kw_list copies;           /* three items for each key: see key_copies.c */
    kw_text rest;             /* the unread arguments */
    bool is_malformed;

    kw_buffer reply;             /* a status and its fields, as a sequence of replies */
    kw_text error;               /* replaces the reply. Once it is set, the step changes nothing more. */
    int probed[KW_PROBED_SLOTS]; /* a cache: one more than a slot, negated if it is not local */
    bool is_serving;             /* the node has accepted a key in this step */
    kw_hop *hop;                 /* NULL for other steps */
};

typedef struct {
    kw_text owner; /* empty if the key is free */
    kw_text detail;
} kw_lock;

static inline bool kw_lock_skip_mark(kw_text *detail) {
    return kw_text_skip(detail, "~") || kw_text_skip(detail, "!");
}

/* Removes "keyway:{TAG}" from the name of an internal key. Returns false for any other key. */
static inline bool kw_key_skip_tag(kw_text *key) {
    if (!kw_text_skip(key, "keyway:{") || key->length < KW_SLOT_TAG_LEN) return false;
    *key = kw_text_from(*key, KW_SLOT_TAG_LEN);
    return kw_text_skip(key, "}");
}

/* ---- steps.c */

/* These read the next arguments. On failure, they set `is_malformed`. A list is a count and that many arguments. */
kw_text kw_step_take(kw_step *s);
kw_list kw_step_take_list(kw_step *s);
/* Starts the reply over with this status. */
void kw_step_status(kw_step *s, const char *status);

/* The functions whose names contain "check" return true if the step can continue. Otherwise, they set its reply. */
bool kw_step_check(kw_step *s, bool condition, const char *status);
bool kw_step_check_request(kw_step *s, bool is_valid); /* also checks that all arguments were read */
bool kw_step_check_keys(kw_step *s);                   /* they are local, and no other transaction has locked them */
bool kw_step_check_deadline(kw_step *s, int slot);     /* no recovery can have ended the transaction there */
bool kw_step_check_local(kw_step *s, int slot);
bool kw_step_check_memory(kw_step *s, int slot);

/* Reserves the request's slots, or drops its reservations. Returns why it cannot take locks, or NULL. */
const char *kw_step_enter(kw_step *s);
/* Returns true if this node has the entire slot. */
bool kw_step_is_local(kw_step *s, int slot);
/* Fails the step unless `succeeded`. */
void kw_step_require(kw_step *s, bool succeeded);
void kw_step_set_fields(kw_step *s, kw_text hash, kw_list pairs);
long long kw_step_get_count(kw_step *s, kw_text hash, kw_text field, long long otherwise);

kw_text kw_lock_hash(kw_step *s, int slot); /* its name, in `scratch` */
kw_lock kw_lock_parse(kw_text value);
/* Returns the slot's keys and the values of their locks, in turns, in `scratch`. */
kw_list kw_locks_list(kw_step *s, int slot);
/* The key's slot must be local. */
kw_lock kw_lock_find(kw_step *s, kw_text key);
void kw_lock_set(kw_step *s, kw_text key, kw_text detail);
/* Like kw_lock_set(), for a client's key that the transaction does not hold yet. */
void kw_lock_take(kw_step *s, kw_text key, kw_text detail);
/* Keeps a key from expiring at `at_ms`. The caller must store that time in its lock. */
void kw_lock_suspend_expiry(kw_step *s, kw_text key, long long at_ms);
/* Stores the record of a batch, whose commands on other shards are `frames`. This is the commit point. */
void kw_step_commit_batch(kw_step *s, kw_text frames);
/* Releases the transaction's locks in the slot, and deletes its record there. */
void kw_step_release_slot(kw_step *s, int slot);
/* Returns true if the keys with the prefix `wide` include those with the prefix `narrow`. Prefixes end at a colon. */
bool kw_prefix_covers(kw_text wide, kw_text narrow);

/* Outside a script, another module's command may try to block. */
#define KW_NEEDS_SCRIPT TEXT("-ERR a module's command cannot run in a step\r\n")

/* A command's keys, in the order of its arguments. */
typedef struct {
    kw_list names;
    const size_t *positions;
    bool are_unknown; /* there are no names, and the command must fail with the error below */
} kw_keys;

#define KW_UNKNOWN_KEYS_ERROR                                                                                          \
    TEXT("-CROSSSLOT The server does not report this command's keys, so they cannot be locked\r\n")

/* Returns no keys for invalid arguments, which the server rejects without looking at any slot. Uses `scratch`. */
kw_keys kw_step_keys_of(kw_step *s, const kw_command_info *command, kw_list argv);
bool kw_keys_share_slot(kw_list keys);
/* Runs a client's command on one slot, and returns its reply in `scratch`. `argv` is empty for an invalid frame. */
kw_text kw_step_run_command(kw_step *s, kw_list argv, bool writes);

/* ---- crash_parking.c. A `slot` must be local. */

/* Call one of these last before a client's commands run. A committed step keeps its count in `slot`, which it holds. */
bool kw_step_check_uncommitted(kw_step *s);
bool kw_step_check_attempt(kw_step *s, int slot);
/* Keeps the highest `known_failures` of a hop in the transaction record, which must exist, and returns it. */
long long kw_step_share_failures(kw_step *s, kw_text hop);
bool kw_step_is_parked(kw_step *s, int slot, kw_text id);
/* Returns true if the transaction is parked at a step in this slot, and may now get its automatic retry. */
bool kw_step_is_retry_due(kw_step *s, int slot, kw_text id);

/* The steps with these names call the function for each slot that has locks. */
void kw_slot_park(kw_step *s, int slot);       /* marks the transaction's locks, so that proxies leave them alone */
void kw_slot_unpark(kw_step *s, int slot);     /* undoes that */
void kw_slot_retry(kw_step *s, int slot);      /* also allows one more attempt */
void kw_slot_retry_once(kw_step *s, int slot); /* the same, if that is due; it can safely be repeated */
void kw_slot_list(kw_step *s, int slot);       /* describes each holder of locks */

/* ---- hops.c */

typedef struct kw_key {
    kw_text name;
    struct kw_key *next_used;
    enum { KW_KEY_UNTRIED, KW_KEY_AVAILABLE, KW_KEY_UNAVAILABLE } state; /* in this hop */
    bool is_declared, is_watched, is_written;
    kw_text detail;                           /* of the transaction's lock; without bytes if it has none */
    long long expiry_ms, temporary_expiry_ms; /* if it would have expired between hops */
    size_t last_use, last_write, last_push;   /* positions in the journal, or 0 */
    long long length;                         /* of the list after `last_push` */
    kw_point_scope write_scope;               /* of all writes after the position `scope_since` */
    size_t scope_since;
} kw_key;

/* A free key that a hop has used after many others, and of which it keeps only what is needed to lock it. */
typedef struct kw_brief_key {
    struct kw_brief_key *next;
    uint32_t length;
    bool is_written;
    char name[];
} kw_brief_key;

/* In the position of an entry, it means that the call has not run yet: see key_copies.c. */
#define KW_PROMISE_BIT (1U << 31)

/* A reply that an earlier hop has recorded. */
typedef struct {
    kw_text id;   /* the call's position, or a prefetched read */
    uint32_t tag; /* the call's fingerprint, or the position at the time of the prefetch */
    kw_text reply;
} kw_entry;

/* The calls of one command of the program. They are numbered from 1, in the order in which they are made. */
typedef struct {
    kw_table past; /* of kw_entry */
    kw_buffer log; /* the new entries */
    size_t position, last_flush;
    size_t last_recorded; /* the highest position in `past` */
    kw_table members;     /* that the calls have written: see predictions.c */
    size_t member_bytes;
    size_t largest_reply;
    size_t lock_bytes;    /* an estimate for the keys that the calls have used in this hop */
    bool is_full;         /* it has stopped recording, so the command cannot be resumed */
    uint32_t fingerprint; /* of the current call */
    kw_key *deferred;     /* the first key with a write that a later hop must run */
    struct kw_loop *loop; /* NULL unless this hop looks for a loop */
    bool has_prefetched;  /* an earlier hop has */
    bool is_scattering;   /* a call that must wait does not stop the later ones */
    bool is_emulating;    /* the calls are not the script's own */
    bool denies_oom;      /* the script's current call does */
} kw_journal;

/* The state of a hop with several scripts: see merged_scripts.c. */
typedef struct {
    long long started_ms;
    long long time_us;     /* the last reply to TIME */
    long long min_time_us; /* for the current script */
    size_t reply_bytes;    /* of the calls of the finished scripts */
    size_t deferred_bytes; /* their part of `deferred` */
    bool owes_writes;      /* a later hop must run some of those writes */
} kw_merged;

struct kw_hop {
    kw_step *step;
    void (*finish)(kw_hop *h);
    kw_text number, max_bytes, database_prefixes;
    int entry_slot;
    const char *obstacle; /* why the first hop cannot take locks, or NULL */

    /* The program. A kind is a letter of enum kw_txn_kind. `sources` alternates digests and texts. */
    kw_text kinds;
    kw_list frames, sources, segments;
    size_t finished;    /* commands */
    kw_buffer replies;  /* theirs */
    size_t script_runs; /* in this hop */
    bool has_results;   /* some script has finished */
    bool is_storing;    /* it has paused to get what the record needs from the script */
    kw_text packed_results;

    kw_table keys; /* of kw_key */
    kw_key *used, **last_used;
    kw_brief_key *brief; /* a list, which may repeat a key */
    kw_key *entry, *deadlocked;
    kw_buffer wanted; /* the names of the keys that it could not use; the next hop starts at the first one */
    bool holds_wanted;

    kw_table copies;    /* see key_copies.c */
    size_t copy_calls;  /* the script's calls that have run on them */
    kw_buffer deferred; /* the frames of those that wrote */
    kw_text first_copy; /* the first key whose copy a call has used; without bytes if there is none */

    kw_merged merged;

    struct {
        bool is_needed;         /* the current command copies a value in parts, so it holds its keys for long */
        kw_text source, copy;   /* without bytes unless the coordinator must copy one now */
        long long dumped_bytes; /* of the values that this hop has copied whole */
    } large;

    kw_journal journal;
    int resp;          /* of the current script's calls */
    bool is_read_only; /* the current script is */
    bool is_forwarded, is_watched, has_full_id;
    bool can_lock;     /* locks can protect the keys that it has written */
    bool has_written;  /* the transaction has changed something, in this hop or before */
    bool is_suspended; /* the current command cannot make more calls */
    bool is_refused;   /* the step has its reply, and cannot continue */
    kw_text failure;   /* the error that ends the current command */
};

/* These return true if the step has paused and replied. */
bool kw_hop_start(kw_step *s, kw_text name);
bool kw_hop_resume(kw_hop *h, kw_list args);

kw_key *kw_hop_key(kw_hop *h, kw_text name);
/* Returns true if this hop can use the key. It is then locked when the hop leaves locks behind. */
bool kw_hop_acquire(kw_hop *h, kw_key *key);
/* Like kw_hop_acquire(), but needs little or no memory once the hop knows many keys. */
bool kw_hop_use(kw_hop *h, kw_text name, bool writes);
/* Returns true if no command of the program follows the current one. */
bool kw_hop_is_at_last_command(const kw_hop *h);
/* Returns false, and suspends the command, if the hop must not write. */
bool kw_hop_prepare_write(kw_hop *h, kw_list keys);
/* A forwarded hop's request has only the unique part of the ID. Call this before anything stores the ID. */
void kw_hop_complete_id(kw_hop *h);
/* Returns some of the keys that the current and the following commands declare, in `scratch`. */
kw_list kw_hop_upcoming_keys(kw_hop *h);
/* Ends the step with this status. */
void kw_hop_refuse(kw_hop *h, const char *status);

/* ---- script_replay.c */

/* The reply to a call that must wait for another hop. lua/scripts/txn/redis_api.lua recognizes its code. */
#define KW_SUSPENDED TEXT("-KWSTOP The script continues on another shard\r\n")

typedef struct {
    kw_text name;
    kw_list keys; /* it runs on the node that has them all */
    bool writes;
    kw_list argv; /* empty unless the call consists of this one command */
} kw_call;

/* Starts the journal of the next command. Returns false if the request's segments are malformed. */
bool kw_journal_open(kw_hop *h);
/*
 * Makes the next call. Returns true if the caller must run it now, and pass the reply to kw_call_finish(), which
 * returns it. Otherwise, sets `*reply` to the recorded reply or to an error.
 */
bool kw_call_start(kw_hop *h, const kw_call *call, kw_text *reply);
kw_text kw_call_finish(kw_hop *h, kw_text reply);
/* Records that the current call has used the key, with a reply that was known in advance. */
void kw_call_note_use(kw_hop *h, const kw_call *call, kw_key *key, kw_text reply);
/* Makes a call that has `argv`, with these flags of kw_step_server.call, and returns its reply. */
kw_text kw_call_run(kw_hop *h, const kw_call *call, unsigned flags);
/* The calls between these two may run in any order, so they take one hop per shard. The second returns false to wait.
 */
void kw_scatter_begin(kw_hop *h);
bool kw_scatter_end(kw_hop *h);

const kw_entry *kw_journal_at(const kw_journal *journal, size_t position);
void kw_journal_add(kw_journal *journal, kw_text id, uint32_t tag, kw_text reply);
/* Returns true if the suspended command may have run a call, but not yet all of the writes before it. */
bool kw_journal_owes_writes(const kw_journal *journal);
void kw_journal_want(kw_hop *h, const kw_key *key);
void kw_journal_suspend(kw_hop *h, const kw_key *key); /* also stops the current command */
/* Ends the current command with this error. */
void kw_journal_fail(kw_hop *h, kw_text error);

/* ---- loop_prefetch.c */

/* Returns NULL if the current command, which has taken this many hops, is not worth watching for a loop. */
struct kw_loop *kw_loop_new(kw_hop *h, size_t hops);
/* Returns true, and sets `*reply`, if the reply to the current call is known in advance. */
bool kw_loop_intercept(kw_hop *h, const kw_call *call, kw_text *reply);
/* Prefetches for the loop that has just been suspended at this key, if any. */
void kw_loop_prefetch(kw_hop *h, kw_text key);

/* ---- key_copies.c */

/* Locks a key for a step with the flag `copies`, and adds a copy to the reply if the key is small or a stream. */
void kw_copy_lock_key(kw_step *s, kw_text key);
/* Returns the arguments of the current call. An XADD that has run on a copy gets the ID that it has returned there. */
kw_list kw_copy_keep_stream_id(kw_hop *h, kw_list argv);
/* Indexes the request's copies. Returns false if they are malformed. */
bool kw_copies_open(kw_hop *h);
/* Returns true, and sets `*reply`, if it has run the current call on a copy. */
bool kw_copy_intercept(kw_hop *h, const kw_call *call, kw_text *reply);

/* ---- merged_scripts.c */

/* Call this before each command, while the previous one still has its journal. Returns false to skip the rest. */
bool kw_merged_admit_next(kw_hop *h);
/* Returns the server's reply to TIME, or a later time in `scratch` if an earlier script has already seen that one. */
kw_text kw_merged_advance_time(kw_hop *h, kw_text reply);
/* Journals the deferred writes of the finished scripts, for a first hop that commits with a suspended one. */
void kw_merged_pass_on_writes(kw_hop *h);
/* Runs those writes in a later hop. Returns false, and suspends the script, if some of them need another hop. */
bool kw_merged_run_owed_writes(kw_hop *h);

/* ---- large_values.c */

/* Returns a new part in `scratch`, whose commands run with these flags of kw_step_server.call. */
kw_part kw_step_part(kw_step *s, unsigned flags);
/* Returns the name of a hidden value in the slot. `token` is unique within the transaction. */
kw_text kw_large_name(kw_step *s, int slot, kw_text token);
/* Returns OK if the copy is complete, an error, or KW_SUSPENDED. `neighbor` is a key in its slot that the hop has used.
 */
kw_text kw_large_await(kw_hop *h, kw_text source, long long bytes, kw_text copy, kw_text neighbor);
void kw_large_read_part(kw_step *s);
void kw_large_write_part(kw_step *s);

static inline bool kw_key_is_large_copy(kw_text key) {
    return kw_key_skip_tag(&key) && kw_text_skip(&key, KW_LARGE_KIND);
}

/* ---- cross_slot_commands.c */

/* Returns true if a node would reject or misinterpret the command although its keys share a slot. */
bool kw_needs_emulation(kw_list argv, const kw_command_info *command);
/* Runs a command as journaled calls, and returns its reply. `is_top_level` is false for the call of a script. */
kw_text kw_emulate(kw_hop *h, kw_list argv, kw_keys keys, bool writes, bool is_top_level);
