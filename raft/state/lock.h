/*
 * Locks in the replicated state (docs/develop/locks.md tells people what they get).
 *
 * A *claim* is what one owner has at one lock: it holds the lock, or waits for it. The claims of a lock are two lists,
 * its holders and its queue; a lock without claims does not exist. An owner has one claim at a lock: asking again for
 * what it holds counts up, and asking again for what it waits for takes the wait over. A *session* is one lease for the
 * claims that were made in it.
 *
 * The fencing token of a grant is the state's version at that moment, so it grows for ever, whatever happens to the
 * lock.
 *
 * The state knows no time. Whoever measures it (raft/leader/leases.h) is told of each claim by an event, and ends one
 * by an END record, which names the version of the last sign of life that it knows: a renewal that came meanwhile wins.
 *
 * An *attempt* is one transmission of an ACQUIRE by a client; a retry with the same request ID is another attempt. A
 * grant is *provisional* while only the attempt that created it can know of it. Every other request that reveals the
 * grant confirms it, and WITHDRAW undoes only provisional grants. See docs/decisions/0011-locks.md.
 *
 * Pure and deterministic, as all of raft/state.
 */
#ifndef KW_RAFT_STATE_LOCK_H
#define KW_RAFT_STATE_LOCK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"
#include "raft/state/state.h"

enum {
    KW_LOCK_LEVEL = 3,            /* the format level from which there are locks */
    KW_LOCK_ATTEMPT_LEVEL = 6,    /* the format level that adds attempts, standby sessions and session owners */
    KW_CLAIM_STANDBY_MAX = 7,     /* standby sessions of one claim */
    KW_LOCK_NAME_MAX = 512,       /* bytes */
    KW_LOCK_OWNER_MAX = 128,      /* bytes */
    KW_LOCK_NAMES_MAX = 16,       /* locks of one request */
    KW_LOCK_ENDS_MAX = 64,        /* claims and sessions of one END */
    KW_SESSION_CLAIMS_MAX = 4096, /* of one session: they end together, while the loop waits */
};

/* ---- requests: the value of a LOCK record ---- */

/* What each answers in the result's `version` when its code is 0. */
enum kw_lock_op {
    /* All names or none. The token; KW_LOCK_WAITS and the version of the wait; 0: refused, and nothing was changed.
     * KW_ELIMIT: as many wait already as `queue_max` allows (version: how many), or no room for more claims in the
     * service or the session (version 0). KW_ECONFLICT: the owner has some of these locks already, but not as asked.
     * KW_EUNKNOWN: no such session. */
    KW_LOCK_ACQUIRE = 1,
    KW_LOCK_RENEW = 2,     /* all names or none; how many */
    KW_LOCK_RELEASE = 3,   /* how many were held; a wait ends, too */
    KW_LOCK_CANCEL = 4,    /* how many were waited for */
    KW_LOCK_FORCE = 5,     /* how many owners have lost it */
    KW_LOCK_END = 6,       /* how many of `ends` were still as they say */
    KW_SESSION_OPEN = 7,   /* the session's id */
    KW_SESSION_KEEP = 8,   /* 1, or 0: no such session */
    KW_SESSION_CLOSE = 9,  /* as KEEP; its claims end, unless they have a standby session */
    KW_LOCK_CHECK = 10,    /* confirms the owner's grant; its token, or 0 */
    KW_LOCK_WITHDRAW = 11, /* as END, but undoes only provisional grants */
};

enum {
    KW_LOCK_ADMIN = 1,  /* a `user` that may use every session */
    KW_LOCK_DENIED = 1, /* the `version` of a KW_EINVALID result if the session belongs to another user */
};

#define KW_LOCK_WAITS (UINT64_C(1) << 62) /* above all versions */

enum kw_lock_kind {
    KW_LOCK_EXCLUSIVE, /* one owner */
    KW_LOCK_SHARED,    /* any number of owners that all ask for this */
    KW_LOCK_COUNTING   /* as long as fewer than `limit` owners hold it */
};

/* A claim or session that is over unless something happened to it after that version. */
struct kw_lock_end {
    uint64_t id, version;
    bool session;
};

/* What an operation has no use for stays zero. */
struct kw_lock_request {
    uint64_t op;
    uint64_t kind, limit;
    uint64_t ttl_ms;    /* 0: as long as its session, or for ever */
    uint64_t wait_ms;   /* 0: does not wait */
    uint64_t session;   /* 0: none */
    uint64_t queue_max; /* how many may wait for one lock */
    uint64_t all;       /* RELEASE: 1: however often the owner has taken it */
    uint64_t attempt;   /* ACQUIRE: identifies the attempt; 0: the grant cannot be withdrawn */
    uint64_t user;      /* hash of the ACL user's name, or KW_LOCK_ADMIN; 0 below KW_LOCK_ATTEMPT_LEVEL */
    struct kw_arg owner;
    struct kw_arg names[KW_LOCK_NAMES_MAX];
    unsigned name_count;
    struct kw_lock_end ends[KW_LOCK_ENDS_MAX];
    unsigned end_count;
};

/* Appends the value of the record. */
void kw_lock_request_write(struct kw_str *out, const struct kw_lock_request *request);
/* Owner and names point into `bytes`. False: no request, or one that no state would carry out. */
bool kw_lock_request_read(struct kw_lock_request *request, const void *bytes, size_t len);

/*
 * Whether the request would change nothing now: the lock is taken and it does not wait, or there is nothing to renew or
 * to release. Its answer is 0 then, and need not go through the log; the caller makes sure that the state is current.
 * A CHECK is idle unless the grant is provisional, and kw_lock_token() returns its answer.
 */
bool kw_lock_is_idle(const struct kw_meta_state *state, const struct kw_lock_request *request);

/* Returns the token with which the request's owner holds the first named lock, or 0. */
uint64_t kw_lock_token(const struct kw_meta_state *state, const struct kw_lock_request *request);

/* ---- what is there ---- */

struct kw_claim {
    uint64_t id;      /* never 0 */
    uint64_t version; /* of its last sign of life */
    uint64_t token;   /* 0: it waits */
    uint64_t kind, limit;
    uint64_t ttl_ms, wait_ms;
    uint64_t count;         /* how often the owner has taken it */
    uint64_t prev, next;    /* among the holders (the newest first), or in the queue */
    uint64_t sibling;       /* ring of the claims of one wait or provisional grant; 0: there is only this one */
    uint64_t lead;          /* of a wait for several locks: the claim at the lock that was named first; else 0 */
    uint64_t session;       /* 0: none */
    uint64_t older, newer;  /* claims of that session */
    uint64_t request_id[2]; /* of the request that changed `count` or the wait last */
    uint64_t attempt;       /* the only attempt that knows of the wait or of the last acquisition; 0: confirmed */
    uint64_t standby[KW_CLAIM_STANDBY_MAX]; /* sessions that take over when `session` ends; 0: unused */
    size_t name_len, owner_len;
    char name[KW_LOCK_NAME_MAX], owner[KW_LOCK_OWNER_MAX];
};

struct kw_lock {
    uint64_t kind; /* of its holders */
    uint64_t holders, first_holder;
    uint64_t waiters, first_waiter, last_waiter;
};

struct kw_lock_session {
    uint64_t version; /* of its last sign of life */
    uint64_t ttl_ms;
    uint64_t claims, newest;
    uint64_t standby; /* claims that list it as a standby; they count toward KW_SESSION_CLAIMS_MAX */
    uint64_t user;    /* of the request that opened it; 0: it predates session owners, and anyone may use it */
};

/* Returns true if `user` (see struct kw_lock_request) may renew, close, list or acquire locks in the session. */
bool kw_lock_session_allows(const struct kw_lock_session *session, uint64_t user);

/* The id of the claim that an owner has, or would have. Two owners whose ids are the same cannot both have one: the
 * second is refused with KW_EINVALID. That does not happen by chance. */
uint64_t kw_claim_id(const struct kw_arg *name, const struct kw_arg *owner);
/* False: there is none. */
bool kw_claim_read(const struct kw_meta_state *state, uint64_t id, struct kw_claim *claim);
bool kw_claim_find(const struct kw_meta_state *state, const struct kw_arg *name, const struct kw_arg *owner,
                   struct kw_claim *claim);
/* False, and all zero: nobody has a claim. */
bool kw_lock_read(const struct kw_meta_state *state, const struct kw_arg *name, struct kw_lock *lock);
bool kw_lock_session_read(const struct kw_meta_state *state, uint64_t id, struct kw_lock_session *session);

/* Walk through all claims, locks or sessions, as kw_ptable_next does. */
bool kw_claim_next(const struct kw_meta_state *state, uint64_t *cursor, struct kw_claim *claim);
/* `name` is borrowed until the next change. */
bool kw_lock_next(const struct kw_meta_state *state, uint64_t *cursor, struct kw_arg *name, struct kw_lock *lock);
bool kw_lock_session_next(const struct kw_meta_state *state, uint64_t *cursor, uint64_t *id,
                          struct kw_lock_session *session);

/* Whether only LOCK records may write that table. */
bool kw_lock_has_table(unsigned table);

/* ---- events ---- */

enum kw_lock_event_kind {
    KW_CLAIM_HOLDS,    /* it was granted or renewed */
    KW_CLAIM_WAITS,    /* it joined the queue, or its wait was taken over */
    KW_CLAIM_ENDED,    /* it is gone */
    KW_SESSION_LIVES,  /* it was opened or renewed */
    KW_LOCKS_REPLACED, /* all may be different: a snapshot or a backup was loaded */
};

struct kw_lock_event {
    enum kw_lock_event_kind kind;
    uint64_t id, version;         /* of the claim or session */
    uint64_t ms;                  /* its ttl, or how long it waits; 0: for ever */
    uint64_t waiter;              /* It joined the queue, or left it: the claim that was named first in its request, by
                                     which its client knows it. 0: neither */
    const struct kw_claim *claim; /* borrowed for the call; NULL: not about a claim */
    uint64_t op;                  /* enum kw_lock_op: what brought it about */
};

/* From within apply and load, in the middle of a change: note it, and look at the state later. */
typedef void kw_lock_event_fn(void *ctx, const struct kw_lock_event *event);
/* One listener; NULL: none. It is not part of the replicated state and stays when another state is loaded. */
void kw_lock_listen(struct kw_meta_state *state, kw_lock_event_fn *fn, void *ctx);

#endif
