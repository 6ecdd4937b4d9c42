/*
 * The state of one step: its request, its reply, and what it has learned about the node's slots. Main thread only.
 *
 * A step ends in one of three ways. It succeeds with the status OK. It is refused with another status before it has
 * run any of the client's commands. Or it fails with `error`, after which its own writes are skipped.
 */
#pragma once

#include "module/lib/assert.h"
#include "module/lib/builder.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/txn/node/stored_keys.h"
#include "module/txn/step/expiry.h"
#include "module/txn/step/server_table.h"

#define TEXT KW_TEXT
#define LIST KW_LIST

/* The flags of a request. cluster/txn/steps/step.c decides when each one is set. */
#define KW_STEP_FLAGS(X)                                                                                               \
    X(distributed)      /* other shards hold locks */                                                                  \
    X(can_lock)         /* the transaction may take locks */                                                           \
    X(needs_memory)     /* it must not start above maxmemory */                                                        \
    X(limits_memory)    /* until its script has written, each call is subject to maxmemory */                          \
    X(has_undeclared)   /* it may use keys that it does not declare */                                                 \
    X(writes)           /* the batch is not read-only */                                                               \
    X(read_only)        /* the forwarded script must not write, not even to temporary keys */                          \
    X(in_database_0)    /* the forwarded script belongs to database 0 */                                               \
    X(has_token)        /* it holds or wants the token */                                                              \
    X(keeps_token)      /* parking does not release that */                                                            \
    X(undoes)           /* the first hop either finishes the program, or is undone */                                  \
    X(confined)         /* no coordinator can take over the forwarded script */                                        \
    X(tries_home)       /* the first hop gives up before it writes or leaves its shard */                              \
    X(may_move)         /* it gives up if its first key is on another shard */                                         \
    X(may_restart)      /* from 0.2.0: it gives up before it locks an undeclared key */                                \
    X(at_home)          /* the hop starts at the transaction record */                                                 \
    X(has_written)      /* an earlier hop has written */                                                               \
    X(has_more)         /* more commands follow those in the request */                                                \
    X(stops)            /* from 0.2.0: the script may only catch up on its deferred writes */                          \
    X(resumable)        /* the hop runs one script as a coroutine: see hop/coroutine.h */                              \
    X(releases)         /* a finished transaction releases its slots */                                                \
    X(deadlocked)       /* from 0.2.0: the calls that wait for the request's other key fail */                         \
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
    X(expects_missing)  /* the header has `missing` */                                                                 \
    X(may_draft)        /* the header has `sources`, after their size limit */                                         \
    X(has_drafts)       /* its large values already take up their room next to their destinations */                   \
    X(is_current)       /* no node has the module of 0.2.0, which could not replay some calls */                       \
    X(no_prefetching)   /* for a long script, and for tests: see cluster/txn/shortcuts.h */                            \
    X(no_deferring)     /* for tests */                                                                                \
    X(home_first)       /* nothing is released unless the transaction record is deleted too */

#define KW_STEP_FLAG_FIELD(name) bool name;

enum { KW_PROBED_SLOTS = 64, KW_SHA1_LEN = 40 };
enum { KW_MAX_INDEXED_KEYS = 10000 }; /* in a hop; further keys get a kw_hop_brief_key */
/* The flags of a hop's result. The higher bits are `written_keys`. */
enum { KW_RESULT_WROTE = 1, KW_RESULT_HOLDS_WANTED_KEY = 2, KW_RESULT_DEFERS = 4, KW_RESULT_COPIES = 8 };
enum { KW_RESULT_SKIPS = 16, KW_RESULT_OWES_WRITES = 32, KW_RESULT_USED_COPY = 64 };
enum { KW_RESULT_FLAG_BITS = 7, KW_WRITTEN_KEY_BITS = 56 };

struct kw_hop;

struct kw_step_probe {
    uint16_t slot;
    bool has_run, is_local;
};

struct kw_step {
    const struct kw_step_server *server;
    struct kw_arena arena;   /* lasts as long as the step */
    struct kw_arena scratch; /* lasts for one command or call */
    struct kw_text secret;   /* resumes the step; empty unless a script has started it */

    /* The arguments that all requests have. */
    struct kw_text name, id;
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
    struct kw_text_list missing;    /* those of its keys that must not exist */
    struct kw_text_list sources;    /* those that it copies to another slot, and of which it has no draft */
    long long max_source_bytes;     /* 'cross-slot-max-bytes' */
    struct kw_text_list copies;     /* three items for each key: see key_copy.c */
    struct kw_text rest;            /* the unread arguments */
    bool is_malformed;

    struct kw_builder reply; /* a status and its fields, as a sequence of replies */
    struct kw_text error;    /* replaces the reply. Once it is set, the step changes nothing more. */
    struct kw_step_probe probes[KW_PROBED_SLOTS]; /* a cache for kw_step_is_local() */
    bool is_serving;                              /* the node has accepted a key in this step */
    struct kw_hop *hop;                           /* NULL for other steps */
    struct kw_expiry expiry;
};

/*
 * Parses the header of an untrusted request, and sets `is_malformed` if that fails. The step starts with the status OK.
 */
struct kw_step *kw_step_new(const struct kw_step_server *server, struct kw_text request, struct kw_text secret);
/* Frees the step and its arenas, without a reply. */
void kw_step_free(struct kw_step *s);

static inline bool kw_step_is_in_script(const struct kw_step *s) {
    return s->secret.len > 0;
}

static inline bool kw_step_has_failed(const struct kw_step *s) {
    return s->error.len > 0;
}

/* `obstacle` is a result of kw_step_server.obstacle, and may be NULL. */
static inline bool kw_step_obstacle_is(const char *obstacle, const char *status) {
    return obstacle && strcmp(obstacle, status) == 0;
}

/* ---- The request. On failure, these set `is_malformed`, and return an empty text, an empty list or 0. */

struct kw_text kw_step_take(struct kw_step *s);
/* A list is a count and that many arguments. */
struct kw_text_list kw_step_take_list(struct kw_step *s);
uint64_t kw_step_to_number(struct kw_step *s, struct kw_text text, uint64_t max);

/* ---- The reply. A function with "check" in its name returns true if the step can continue, or else sets the reply. */

/* Starts the reply over with this status. */
void kw_step_status(struct kw_step *s, const char *status);
/* The same, for a check that has failed. Returns false. */
bool kw_step_refuse(struct kw_step *s, const char *status);
bool kw_step_check(struct kw_step *s, bool condition, const char *status);
/* Also checks that all arguments were read, and that the step has not failed. */
bool kw_step_check_request(struct kw_step *s, bool is_valid);
/* For a step after the commit point. It must finish, so no obstacle but a pause stops it. */
bool kw_step_check_not_paused(struct kw_step *s, const char *obstacle);
bool kw_step_check_local(struct kw_step *s, int slot);
/* Applies the flag `needs_memory`, once per step. The slot must be local. */
bool kw_step_check_memory(struct kw_step *s, int slot);

/* ---- The node. If one of these writes does not succeed, the step fails. They do nothing once it has. */

/* Returns true if this node has the entire slot. */
bool kw_step_is_local(struct kw_step *s, int slot);
/* Fails the step unless `succeeded`. */
void kw_step_require(struct kw_step *s, bool succeeded);
void kw_step_set_fields(struct kw_step *s, struct kw_text hash, struct kw_text_list pairs);
void kw_step_remove(struct kw_step *s, struct kw_text key);
/* Runs one of the step's own commands. Its reply lasts as long as the step. */
struct kw_text kw_step_call(struct kw_step *s, struct kw_text_list argv);
/* Returns the number in a field, or `otherwise` if it has none. */
long long kw_step_get_count(struct kw_step *s, struct kw_text hash, struct kw_text field, long long otherwise);

/* Refuses the step with CHANGED if one of the keys in `missing` exists. Check their slots and their locks first. */
bool kw_step_check_missing(struct kw_step *s);
