/*
 * The state of a step, and what step.c offers the other files of this directory: requests, checks, locks and batches.
 *
 * A transaction keeps its state in these keys, where TAG is a hash tag of the slot:
 *
 *   keyway:{TAG}locks      Hash from each locked key to "ID DETAIL". The filter enforces these locks.
 *   keyway:{TAG}txn:ID     Hash with the results of the hops that started in this slot, by hop number. In the home
 *                          slot, it is also the transaction record: program, protocol, heartbeat, waits_for, and the
 *                          text of each script under its SHA1. parking.c and expiry_fields.c add their own fields.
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
#include "module/lib/builder.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/parts/parts.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/step/expiry.h"
#include "module/txn/step/server_table.h"

#define TEXT KW_TEXT
#define LIST KW_LIST

#define KW_TOKEN_PREFIX "keyway:{@@@@}token:"
#define KW_LARGE_KIND   "large:"
#define KW_EVICTED_KIND "evicted:"

/* The flags of a request. cluster/txn/steps/step.c decides when each one is set. */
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
    X(watches)          /* the client watches keys, so the transaction has seen them before it locks them */           \
    X(checks_waiters)   /* the header has `queues` */                                                                  \
    X(no_prefetching)   /* for tests: see cluster/txn/shortcuts.h */                                                   \
    X(no_deferring)     /* likewise */                                                                                 \
    X(home_first)       /* nothing is released unless the transaction record is deleted too */

#define KW_STEP_FLAG_FIELD(name) bool name;

enum { KW_PROBED_SLOTS = 64, KW_SHA1_LEN = 40 };
enum { KW_MAX_INDEXED_KEYS = 10000 }; /* in a hop; further keys get a kw_hop_brief_key */
/* The flags of a hop's result. The higher bits are `written_keys`. */
enum { KW_RESULT_WROTE = 1, KW_RESULT_HOLDS_WANTED_KEY = 2, KW_RESULT_DEFERS = 4, KW_RESULT_COPIES = 8 };
enum { KW_RESULT_SKIPS = 16, KW_RESULT_OWES_WRITES = 32, KW_RESULT_USED_COPY = 64 };
enum { KW_RESULT_FLAG_BITS = 7, KW_WRITTEN_KEY_BITS = 56 };

struct kw_hop;

struct kw_step {
    const struct kw_step_server *server;
    struct kw_arena arena;   /* lasts as long as the step */
    struct kw_arena scratch; /* lasts for one command or call */
    struct kw_text secret;

    /* The arguments that all requests have. */
    struct kw_text id;
    struct {
        KW_STEP_FLAGS(KW_STEP_FLAG_FIELD)
    } flags;
    uint64_t since_ms, reserve_ms;
    int resp, home_slot;
    struct kw_text_list keys;
    const int *slots;
    size_t slot_count;
    struct kw_text ticket;          /* if it is repeated: identifies the coordinator's attempt */
    long long known_failures;       /* likewise: stands in for the node's count, if the node has lost its data */
    struct kw_text prefetch_prefix; /* empty unless the user's keys are restricted */
    uint64_t written_keys;          /* a Bloom filter of the keys that the hops have written */
    struct kw_text_list queues;     /* pairs of a key and its safe length: see cluster/catalog/queue_use.h */
    struct kw_text_list copies;     /* three items for each key: see key_copy.c */
    struct kw_text rest;            /* the unread arguments */
    bool is_malformed;

    struct kw_builder reply;     /* a status and its fields, as a sequence of replies */
    struct kw_text error;        /* replaces the reply. Once it is set, the step changes nothing more. */
    int probed[KW_PROBED_SLOTS]; /* a cache: one more than a slot, negated if it is not local */
    bool is_serving;             /* the node has accepted a key in this step */
    struct kw_hop *hop;          /* NULL for other steps */
    struct kw_expiry expiry;
};

struct kw_step_lock {
    struct kw_text owner; /* empty if the key is free */
    struct kw_text detail;
};

static inline bool kw_step_lock_skip_mark(struct kw_text *detail) {
    return kw_text_skip(detail, "~") || kw_text_skip(detail, "!");
}

/* These read the next arguments. On failure, they set `is_malformed`. A list is a count and that many arguments. */
struct kw_text kw_step_take(struct kw_step *s);
struct kw_text_list kw_step_take_list(struct kw_step *s);
/* Starts the reply over with this status. */
void kw_step_status(struct kw_step *s, const char *status);

/* The functions whose names contain "check" return true if the step can continue. Otherwise, they set its reply. */
bool kw_step_check(struct kw_step *s, bool condition, const char *status);
bool kw_step_check_request(struct kw_step *s, bool is_valid); /* also checks that all arguments were read */
bool kw_step_check_keys(struct kw_step *s);               /* they are local, and no other transaction has locked them */
bool kw_step_check_deadline(struct kw_step *s, int slot); /* no recovery can have ended the transaction there */
bool kw_step_check_local(struct kw_step *s, int slot);
bool kw_step_check_memory(struct kw_step *s, int slot);

/* Reserves the request's slots, or drops its reservations. Returns why it cannot take locks, or NULL. */
const char *kw_step_enter(struct kw_step *s);
/* Returns true if this node has the entire slot. */
bool kw_step_is_local(struct kw_step *s, int slot);
/* Fails the step unless `succeeded`. */
void kw_step_require(struct kw_step *s, bool succeeded);
void kw_step_set_fields(struct kw_step *s, struct kw_text hash, struct kw_text_list pairs);
long long kw_step_get_count(struct kw_step *s, struct kw_text hash, struct kw_text field, long long otherwise);

struct kw_text kw_step_lock_hash(struct kw_step *s, int slot); /* its name, in `scratch` */
struct kw_step_lock kw_step_lock_parse(struct kw_text value);
/* Returns the slot's keys and the values of their locks, in turns, in `scratch`. */
struct kw_text_list kw_step_list_locks(struct kw_step *s, int slot);
/* The key's slot must be local. */
struct kw_step_lock kw_step_lock_find(struct kw_step *s, struct kw_text key);
void kw_step_lock_set(struct kw_step *s, struct kw_text key, struct kw_text detail);
/* Like kw_step_lock_set(), for a client's key that the transaction does not hold yet. */
void kw_step_lock_take(struct kw_step *s, struct kw_text key, struct kw_text detail);
/* Stores the record of a batch, whose commands on other shards are `frames`. This is the commit point. */
void kw_step_commit_batch(struct kw_step *s, struct kw_text frames);
/* Releases the transaction's locks in the slot, and deletes its record there. */
void kw_step_release_slot(struct kw_step *s, int slot);
/* Returns true if the keys with the prefix `wide` include those with the prefix `narrow`. Prefixes end at a colon. */
bool kw_step_prefix_covers(struct kw_text wide, struct kw_text narrow);

/* Outside a script, another module's command may try to block. */
#define KW_NEEDS_SCRIPT TEXT("-ERR a module's command cannot run in a step\r\n")

/* A command's keys, in the order of its arguments. */
struct kw_step_keys {
    struct kw_text_list names;
    const size_t *positions;
    bool are_unknown; /* there are no names, and the command must fail with the error below */
};

#define KW_UNKNOWN_KEYS_ERROR                                                                                          \
    TEXT("-CROSSSLOT The server does not report this command's keys, so they cannot be locked\r\n")

/* Returns no keys for invalid arguments, which the server rejects without looking at any slot. Uses `scratch`. */
struct kw_step_keys kw_step_keys_of(struct kw_step *s, const struct kw_server_command *command,
                                    struct kw_text_list argv);
/* Runs a client's call on its own keys, with these flags of kw_step_server.call. Returns the reply in `scratch`. */
struct kw_text kw_step_call_for_client(struct kw_step *s, struct kw_text_list argv, unsigned flags);
/* Runs a client's command on one slot, and returns its reply in `scratch`. `argv` is empty for an invalid frame. */
struct kw_text kw_step_run_command(struct kw_step *s, struct kw_text_list argv, bool writes);
