/*
 * One piece of work over several slots: says what to ask of which node next, and takes the answers. It has no link, no
 * clock and no random source of its own. docs/decisions/0015-across.md has the protocol.
 *
 *   REST -> LOCK -> WORK -> UNLOCK -> FORGET -> OVER      the client has its reply after WORK
 *              \-> RELEASE -> REST or OVER                somebody else has a lock, or WORK cannot run
 *                    WORK -> RESOLVE -> UNLOCK | RELEASE  the answer to WORK was lost: its record says what happened
 *
 * Work that only reads locks nothing at first. When its keys are touched meanwhile it begins anew, and locks them then:
 *
 *   REST -> PEEK -> WORK -> CHECK -> OVER                 the client has its reply after CHECK
 *
 * Work that has met locks again and again insists: it locks its keys one slot after the other, lowest first, and keeps
 * what it has while it waits for the next. All others give way as before, so nobody waits in a circle.
 *
 * A plan for what somebody else has left behind begins with RESOLVE. Not thread-safe.
 */
#ifndef KW_LUA_ACROSS_PLAN_H
#define KW_LUA_ACROSS_PLAN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"
#include "lua/across/direct.h"
#include "lua/across/texts.h"

enum { KW_ACROSS_ID = 40, KW_ACROSS_TTL_MS = 1000 };

struct kw_across_now {
    uint64_t us;       /* monotonic */
    long long wall_ms; /* only says how soon others may resolve the locks */
};

/* Who serves a slot: a number, equal for slots of one node. 0: nobody is known. */
struct kw_across_map {
    unsigned (*shard)(void *ctx, unsigned slot);
    void *ctx;
};

/* What is to be done. */
struct kw_across_job {
    const struct kw_arg *keys; /* borrowed during kw_across_new; may have duplicates */
    size_t key_count;
    struct kw_str words; /* moves to the plan: the last arguments of WORK, in RESP; see work.lua */
    size_t word_count;
    const char *mode;        /* static; see work.lua */
    int home;                /* index of the key whose shard should do the work; -1: that with the most keys */
    bool reads;              /* it writes nothing, so it may run twice */
    bool lockless;           /* with `reads`: it may lock nothing, however often it has to run */
    long long max_bytes;     /* of a value that travels; 0: no limit */
    struct kw_direct direct; /* for whoever drives the plan: a cheaper form of WORK, where all keys are at one shard */
};

enum kw_across_phase {
    KW_ACROSS_REST,
    KW_ACROSS_PEEKING,
    KW_ACROSS_CHECKING,
    KW_ACROSS_LOCKING,
    KW_ACROSS_WORKING,
    KW_ACROSS_RESOLVING,
    KW_ACROSS_RELEASING,
    KW_ACROSS_UNLOCKING,
    KW_ACROSS_FORGETTING,
    KW_ACROSS_OVER,
};

struct kw_across_key {
    struct kw_arg name; /* borrowed from the plan */
    uint16_t slot;
    bool foreign; /* not at the home shard */
    bool held;    /* our lock may be there */
    uint32_t lot; /* the call that it goes with */
    char what;    /* how it is unlocked: see unlock.lua */
    long long expiry_ms;
    struct kw_arg value;
};

/* A call to the owner of a slot. */
struct kw_across_call {
    enum kw_across_step step;
    uint16_t slot;
    uint32_t lot; /* to be given back with the answer */
};

enum kw_across_said {
    KW_SAID_OK,
    KW_SAID_READ, /* WORK has written nothing */
    KW_SAID_BUSY,
    KW_SAID_MOVED,
    KW_SAID_LATE,
    KW_SAID_NEED,
    KW_SAID_HEAVY,
    KW_SAID_COMMIT,
    KW_SAID_ABORT,
    KW_SAID_ERROR,   /* `reply` is the node's error; the step may have done a part */
    KW_SAID_NOT_NOW, /* the step did not run, and may do so later or elsewhere */
    KW_SAID_NOTHING, /* the answer is lost, or no replica has what the step has written */
};

struct kw_across_item {
    struct kw_arg key; /* with COMMIT; with NEED, of the keys behind the first */
    char what;
    long long expiry_ms;
    struct kw_arg value;
};

/* All that it has is borrowed from `text`. */
struct kw_across_answer {
    enum kw_across_said said;
    struct kw_arg key;  /* BUSY, NEED, HEAVY */
    struct kw_arg lock; /* BUSY */
    long long clock_ms; /* LATE */
    long long bytes;    /* HEAVY */
    struct kw_across_item *items;
    size_t item_count;
    struct kw_arg reply; /* in RESP: for the client */
    char *text;          /* moves to the plan; NULL: the bytes live longer than the plan */
};

/* A lock that is older than its deadline. */
struct kw_across_old {
    char id[KW_ACROSS_ID + 1];
    uint16_t home_slot;
    long long deadline_ms;
    struct kw_arg key; /* borrowed from the plan that has met it, until its next answer */
};

/* A lock as it is at the nodes: "ID HOME-SLOT DEADLINE 1". False: it is none. */
bool kw_across_read_lock(const struct kw_arg *lock, struct kw_across_old *old);

struct kw_across_text_kept;
struct kw_across_lot;

struct kw_across {
    char id[KW_ACROSS_ID + 1]; /* of this attempt */
    char name[KW_ACROSS_ID - 8];
    unsigned attempts;
    enum kw_across_phase phase;
    struct kw_across_map map;
    uint16_t home_slot;
    long long deadline_ms, skew_ms;
    struct kw_across_key *keys; /* own */
    size_t key_count, key_cap;
    struct kw_str words; /* own */
    size_t word_count;
    const char *mode;
    int home;
    bool reads, foreign_work;   /* foreign_work: it is somebody else's: nobody waits for a reply */
    struct kw_across_lot *lots; /* own; the calls of this phase */
    uint32_t lot_count, lot_cap, sent, answered;
    bool peeks;    /* this attempt locks nothing */
    unsigned vain; /* attempts of this kind after which keys were touched, or locked */
    bool lockless;
    unsigned repelled; /* how many others' locks it has met */
    bool insists;      /* this attempt waits for locks */
    long long max_bytes;
    long long home_bytes; /* of the value for whose sake `home` was chosen; 0: none is large */
    bool again;           /* RELEASE is followed by a new attempt */
    bool wiser;           /* ... at once, since it has learnt of further keys, or of a better home */
    bool committed;       /* there is a record to forget */
    bool met;
    struct kw_across_old old;
    uint64_t again_us, give_up_us, leave_us;
    uint64_t random;
    struct kw_str reply;                       /* own; empty: not known yet */
    struct kw_str read;                        /* own; the reply, if CHECK agrees */
    struct kw_across_text_kept *texts, *names; /* own; `texts` live as long as an attempt */
};

/* `name` is unlike that of any other plan of any proxy. At `give_up_us` the client gets an error at the latest. */
struct kw_across *kw_across_new(struct kw_across_job *job, const char *name, const struct kw_across_map *map,
                                uint64_t give_up_us);
/* For a lock that somebody has left behind, or (key without data) for a commit record. */
struct kw_across *kw_across_new_for(const struct kw_across_old *old, const struct kw_across_map *map,
                                    uint64_t leave_us);
void kw_across_free(struct kw_across *plan);

/* The next call, to be made at once. False: there is none now. */
bool kw_across_next(struct kw_across *plan, const struct kw_across_now *now, struct kw_across_call *call);
/* The answer to a call. Each call gets one, however late. */
void kw_across_take(struct kw_across *plan, uint32_t lot, struct kw_across_answer *answer,
                    const struct kw_across_now *now);
/* To be called now and then: ends the waiting of the client. */
void kw_across_tick(struct kw_across *plan, const struct kw_across_now *now);

/*
 * Whether the present step counts only when a replica has what it wrote: the next one, at another shard, relies on it.
 * Work at one shard is as safe as any other script.
 */
bool kw_across_wants_replica(const struct kw_across *plan);

/* How large a value may be that this attempt takes to the home shard. */
long long kw_across_bytes_most(const struct kw_across *plan);

/* Whether the plan still needs the links on which PEEK was sent. */
static inline bool kw_across_keeps_links(const struct kw_across *plan) {
    return plan->peeks &&
           (plan->phase == KW_ACROSS_PEEKING || plan->phase == KW_ACROSS_WORKING || plan->phase == KW_ACROSS_CHECKING);
}

/* When kw_across_next() may have a call without an answer before; UINT64_MAX: never. */
uint64_t kw_across_wake_us(const struct kw_across *plan);
static inline bool kw_across_is_over(const struct kw_across *plan) {
    return plan->phase == KW_ACROSS_OVER;
}

#endif
