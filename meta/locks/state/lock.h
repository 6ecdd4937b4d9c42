/*
 * Locks in the replicated state. docs/develop/locks.md describes the guarantees for users.
 *
 * A *claim* records that one owner holds or waits for one lock. Each lock has two lists of claims, its holders and its
 * queue, and exists only while it has claims. An owner has at most one claim per lock: acquiring a held lock again
 * increments a count, and acquiring an awaited lock again takes over the wait. A *session* is one lease shared by many
 * claims.
 *
 * The fencing token of a grant is the state's version at that moment, so tokens always increase.
 *
 * The state has no clock. The lease tracker (meta/locks/leases.h) receives an event for each claim and expires it
 * with an END record. That record carries the last version that the tracker saw, so a concurrent renewal wins.
 *
 * An *attempt* is one transmission of an ACQUIRE by a client; a retry with the same request ID is another attempt. A
 * grant is *provisional* while only the attempt that created it can know of it. Every other request that reveals the
 * grant confirms it, and WITHDRAW undoes only provisional grants. See docs/internals/metadata.md.
 *
 * No I/O, and deterministic.
 */
#pragma once

#include "base/arg.h"
#include "meta/state/state.h"

enum {
    KW_CLAIM_STANDBY_MAX = 7,     /* standby sessions of one claim */
    KW_LOCK_NAME_MAX = 512,       /* bytes */
    KW_LOCK_OWNER_MAX = 128,      /* bytes */
    KW_LOCK_NAMES_MAX = 16,       /* locks per request */
    KW_LOCK_ENDS_MAX = 64,        /* claims and sessions per END */
    KW_SESSION_CLAIMS_MAX = 4096, /* per session; releasing them all blocks the event loop */
};

/* ---- requests: the value of a LOCK record ---- */

/* Each comment describes the result's `version` on success. */
enum kw_lock_op {
    /*
     * Acquires all locks or none. Returns the token, KW_LOCK_WAITS plus the version of the wait, or 0 if not acquired.
     * KW_ELIMIT: the queue has reached `queue_max` (version: its length), or the service or session is full (version
     * 0). KW_ECONFLICT: the owner already has incompatible claims on some of the locks. KW_EUNKNOWN: no such session.
     */
    KW_LOCK_ACQUIRE = 1,
    KW_LOCK_RENEW = 2,     /* locks renewed: all or none */
    KW_LOCK_RELEASE = 3,   /* locks that were held; also cancels waits */
    KW_LOCK_CANCEL = 4,    /* waits canceled */
    KW_LOCK_FORCE = 5,     /* holders evicted */
    KW_LOCK_END = 6,       /* entries of `ends` whose version still matched */
    KW_SESSION_OPEN = 7,   /* the session ID */
    KW_SESSION_KEEP = 8,   /* 1, or 0 if the session does not exist */
    KW_SESSION_CLOSE = 9,  /* as KEEP; releases its claims, unless they have a standby session */
    KW_LOCK_CHECK = 10,    /* confirms the owner's grant; its token, or 0 */
    KW_LOCK_WITHDRAW = 11, /* as END, but undoes only provisional grants */
};

enum {
    KW_LOCK_ADMIN = 1,  /* a `user` that may use every session */
    KW_LOCK_DENIED = 1, /* the `version` of a KW_EINVALID result if the session belongs to another user */
};

#define KW_LOCK_WAITS (UINT64_C(1) << 62) /* above all versions */

enum kw_lock_kind {
    KW_LOCK_EXCLUSIVE, /* a single holder */
    KW_LOCK_SHARED,    /* any number of shared holders */
    KW_LOCK_COUNTING   /* a semaphore with up to `limit` holders */
};

/* A claim or session to expire if it still has this version. */
struct kw_lock_end {
    uint64_t id, version;
    bool session;
};

/* Fields that an operation does not use are zero. */
struct kw_lock_request {
    uint64_t op;
    uint64_t kind, limit;
    uint64_t ttl_ms;      /* 0: lasts as long as the session, or forever */
    uint64_t wait_ms;     /* 0: does not wait */
    uint64_t session;     /* 0: none */
    uint64_t queue_max;   /* maximum waiters per lock */
    uint64_t release_all; /* RELEASE: 1 releases every reentrant acquisition */
    uint64_t attempt;     /* ACQUIRE: identifies the attempt; 0: the grant cannot be withdrawn */
    uint64_t user;        /* hash of the ACL user's name, or KW_LOCK_ADMIN; 0 without a session */
    struct kw_arg owner;
    struct kw_arg names[KW_LOCK_NAMES_MAX];
    unsigned name_count;
    struct kw_lock_end ends[KW_LOCK_ENDS_MAX];
    unsigned end_count;
};

/* Appends the encoded request. */
void kw_lock_request_write(struct kw_str *out, const struct kw_lock_request *request);
/* Decodes a request. The owner and names point into `bytes`. Returns false if it is malformed or invalid. */
bool kw_lock_request_read(struct kw_lock_request *request, const void *bytes, size_t len);

/*
 * Returns true if the request would change nothing, such as a non-waiting ACQUIRE of a held lock. Its result is then 0,
 * and it can bypass the log if the caller ensures that the state is current. A CHECK is a no-op unless the grant is
 * provisional, and kw_lock_token() returns its result.
 */
bool kw_lock_is_noop(const struct kw_meta_state *state, const struct kw_lock_request *request);

/* Returns the token with which the request's owner holds the first named lock, or 0. */
uint64_t kw_lock_token(const struct kw_meta_state *state, const struct kw_lock_request *request);

/* ---- queries ---- */

struct kw_claim {
    uint64_t id;      /* never 0 */
    uint64_t version; /* of the last request or renewal */
    uint64_t token;   /* 0 while waiting */
    uint64_t kind, limit;
    uint64_t ttl_ms, wait_ms;
    uint64_t count;         /* reentrant acquisitions */
    uint64_t prev, next;    /* links in the holder list (newest first) or the queue */
    uint64_t sibling;       /* ring of the claims of one wait or provisional grant; 0 if alone */
    uint64_t lead;          /* in a multi-lock wait, the claim on the first lock; otherwise 0 */
    uint64_t session;       /* 0: none */
    uint64_t older, newer;  /* links in the session's claim list */
    uint64_t request_id[2]; /* of the last request that changed `count` or the wait */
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
    uint64_t version; /* of the last renewal */
    uint64_t ttl_ms;
    uint64_t claims, newest;
    uint64_t standby; /* claims that list it as a standby; they count toward KW_SESSION_CLAIMS_MAX */
    uint64_t user;    /* of the request that opened it */
};

/* Returns true if `user` (see struct kw_lock_request) may renew, close, list or acquire locks in the session. */
bool kw_lock_session_allows(const struct kw_lock_session *session, uint64_t user);

/*
 * Returns the ID of an owner's claim on a lock, whether or not it exists. On a hash collision, which is practically
 * impossible by chance, the second claim is rejected with KW_EINVALID.
 */
uint64_t kw_lock_store_claim_id(const struct kw_arg *name, const struct kw_arg *owner);
/* These return false if the claim does not exist. */
bool kw_lock_store_read_claim(const struct kw_meta_state *state, uint64_t id, struct kw_claim *claim);
bool kw_lock_store_find_claim(const struct kw_meta_state *state, const struct kw_arg *name, const struct kw_arg *owner,
                              struct kw_claim *claim);
/* Returns false and zeroes `lock` if it has no claims. */
bool kw_lock_store_read(const struct kw_meta_state *state, const struct kw_arg *name, struct kw_lock *lock);
bool kw_lock_store_read_session(const struct kw_meta_state *state, uint64_t id, struct kw_lock_session *session);

/* Iterate over all claims, locks or sessions, like kw_pages_table_next. */
bool kw_lock_store_next_claim(const struct kw_meta_state *state, uint64_t *cursor, struct kw_claim *claim);
/* `name` is borrowed until the next change. */
bool kw_lock_store_next(const struct kw_meta_state *state, uint64_t *cursor, struct kw_arg *name, struct kw_lock *lock);
bool kw_lock_store_next_session(const struct kw_meta_state *state, uint64_t *cursor, uint64_t *id,
                                struct kw_lock_session *session);

/* Returns true if only LOCK records may write to the table. */
bool kw_lock_owns_table(unsigned table);

/* ---- for the state machine ---- */

/* Applies a LOCK record. `result` must start out zeroed. A malformed request gets KW_EINVALID. */
void kw_lock_apply(struct kw_meta_state *state, const struct kw_meta_record *record,
                   struct kw_meta_record_result *result);
/* Handles a record whose request ID is cached. `result` holds the cached result, and is updated to what the owner has
 * now. Returns false if the request was rejected or withdrawn, and must be applied again. */
bool kw_lock_apply_retry(struct kw_meta_state *state, const struct kw_meta_record *record,
                         struct kw_meta_record_result *result);
/* Adds `delta` to the token and the version of every claim. The state's clock must have advanced by as much. */
void kw_lock_store_reissue_tokens(struct kw_meta_state *state, uint64_t delta);
/* Notifies the listener that another state was loaded. */
void kw_lock_notify_replaced(const struct kw_meta_state *state);
/* Validates the lock state of a loaded snapshot. */
bool kw_lock_store_is_valid(const struct kw_meta_state *state);

/* ---- events ---- */

enum kw_lock_event_kind {
    KW_CLAIM_HOLDS,     /* granted or renewed */
    KW_CLAIM_WAITS,     /* queued, or its wait was taken over */
    KW_CLAIM_REMOVED,   /* removed */
    KW_SESSION_RENEWED, /* opened or renewed */
    KW_LOCKS_REPLACED,  /* a snapshot or backup replaced all lock state */
};

struct kw_lock_event {
    enum kw_lock_event_kind kind;
    uint64_t id, version; /* of the claim or session */
    uint64_t ms;          /* TTL or wait timeout; 0: unlimited */
    /*
     * if the claim joined or left the queue, the first claim of its request, which identifies the wait to the client;
     * otherwise 0
     */
    uint64_t waiter;
    const struct kw_claim *claim; /* borrowed for the call; NULL for other events */
    uint64_t op;                  /* the enum kw_lock_op that caused it */
};

/* Called in the middle of an apply or load. The listener must record the event and read the state later. */
typedef void kw_lock_event_fn(void *ctx, const struct kw_lock_event *event);
/* Sets the only listener (NULL for none). It is not replicated, and survives loading a snapshot. */
void kw_lock_listen(struct kw_meta_state *state, kw_lock_event_fn *fn, void *ctx);
