/*
 * LOCK and SESSION commands that change something (raft/state/lock.h says what the state machine makes of them).
 *
 * The happy path: the words become a request, it is submitted as a record, and its result is the reply. A request that
 * would change nothing, such as the poll for a lock that is taken, does not enter the log: once a majority has
 * confirmed that the state is current, it is answered from there. Not so behind earlier requests of the same
 * connection, which may be about the same lock.
 *
 * A client that waits has a pending reply until the claim leaves the queue (raft/leader/leases.h). If the client goes,
 * its claims end at once, or, where it can repeat the request by its REQ, after some time to do so.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "raft/api/api_internal.h"
#include "raft/state/bytes.h"

/* A request under way. */
struct lock_call {
    struct kw_str value; /* of its record; owner and names are read from here */
    unsigned char id[KW_REQUEST_ID_SIZE];
    bool has_id;
    bool has_req; /* the client can send it again */
    enum kw_lock_op op;
    uint64_t claim; /* ACQUIRE: of the first lock */
    bool waits;     /* leases know of it */
};

static void lock_call_free(void *own) {
    struct lock_call *lock = own;
    kw_str_deinit(&lock->value);
    kw_free(lock);
}

static void read_back(const struct lock_call *lock, struct kw_lock_request *request) {
    bool ok = kw_lock_request_read(request, lock->value.data, lock->value.len);
    KW_ASSERT(ok);
}

/* ---- words ---- */

void kw_api_lock_outcome(struct kw_api *api, struct kw_str *out, int code) {
    uint64_t leader = api->replica ? kw_replica_leader(api->replica, NULL) : 0;
    bool leaderless = leader == 0 || leader == (uint64_t)api->options.settings->id; /* itself: elected a moment ago */
    if (code == KW_ENOTLEADER && leaderless) {
        kw_str_resp_error(out, "NOQUORUM a majority of the metadata nodes is unreachable. No changes were made. Retry "
                               "here or on another metadata node");
    } else if (code == KW_EOLDMEMBER) {
        kw_str_resp_error(
            out, "NOQUORUM locks are unavailable until every metadata node has connected with a version that supports "
                 "them. No changes were made. Check the format levels with KEYWAY STATUS, then retry");
    } else if (code == KW_EINDOUBT || code == KW_ECLOSED) {
        kw_str_resp_error(out, "INDOUBT the leader changed, so the command may or may not have been applied. It is "
                               "safe to retry with the same REQ");
    } else {
        kw_api_outcome(api, out, code);
    }
}

static void say_refused(struct kw_str *out, const struct kw_meta_result *result) {
    switch (result->code) {
    case KW_ECONFLICT:
        kw_str_resp_error(out, "ERR this owner already holds or is waiting for some of these locks through a different "
                               "kind of request. Release or cancel them first");
        break;
    case KW_ELIMIT:
        if (result->version)
            kw_str_resp_error(out, "QUEUEFULL the wait queue for this lock is full (length %llu)",
                              (unsigned long long)result->version);
        else
            kw_str_resp_error(out, "ERR too many locks in the metadata service or in this session");
        break;
    case KW_EUNKNOWN: kw_str_resp_error(out, "NOSESSION the session does not exist or has expired"); break;
    default: kw_str_resp_error(out, "ERR the request was rejected. Use a different owner name"); break;
    }
}

/* ---- clients that have gone ---- */

static void abandon(struct kw_api_pending *pending, uint64_t ms) {
    struct kw_lock_request request;
    read_back(pending->own, &request);
    for (unsigned i = 0; pending->api->leases && i < request.name_count; i++) {
        kw_leases_abandon(pending->api->leases, kw_claim_id(&request.names[i], &request.owner), ms);
    }
}

/* How long claims stay for a client that may come back and ask again. */
static uint64_t return_ms(const struct kw_api_pending *pending) {
    const struct lock_call *lock = pending->own;
    return lock->has_req || (lock->has_id && !pending->client_left) ? KW_LEASES_RETURN_MS : 0;
}

/* Nobody was told of the grant: it is taken back, once if the owner has taken it more often. */
static void undo(struct kw_api_pending *pending) {
    struct kw_lock_request request;
    struct kw_str value = {0};
    read_back(pending->own, &request);
    request.op = KW_LOCK_RELEASE;
    request.kind = request.limit = request.ttl_ms = request.wait_ms = request.session = request.queue_max = 0;
    kw_lock_request_write(&value, &request);
    struct kw_record record = {.type = KW_RECORD_LOCK, .value = value.data, .value_len = value.len};
    if (pending->api->replica) kw_replica_submit(pending->api->replica, &record, NULL, NULL);
    kw_str_deinit(&value);
}

static void on_left(struct kw_api_pending *pending) {
    struct lock_call *lock = pending->own;
    if (!lock->waits) return; /* the replica's answer is still to come */
    lock->waits = false;
    if (pending->api->leases && kw_leases_leave(pending->api->leases, lock->claim, pending)) {
        abandon(pending, return_ms(pending));
    }
    kw_api_pending_done(pending);
}

/* ---- answers ---- */

static void on_wait_over(void *ctx, int code) {
    struct kw_api_pending *pending = ctx;
    struct lock_call *lock = pending->own;
    struct kw_claim claim;
    lock->waits = false;
    if (code == KW_ECONFLICT) {
        kw_str_resp_error(&pending->reply, "ERR this request was superseded by a later request from the same owner");
    } else if (code) {
        kw_api_lock_outcome(pending->api, &pending->reply, code);
    } else if (kw_claim_read(kw_api_state(pending->api), lock->claim, &claim) && claim.token) {
        kw_str_resp_int(&pending->reply, (long long)claim.token);
    } else {
        kw_str_resp_null(&pending->reply, pending->resp);
    }
    kw_api_pending_done(pending);
}

/* Whether no later request of the owner has got the claim. */
static bool is_of(const struct lock_call *lock, const struct kw_claim *claim) {
    return claim->request_id[0] == kw_get64(lock->id) && claim->request_id[1] == kw_get64(lock->id + 8);
}

/* The client has gone meanwhile. */
static void take_back(struct kw_api_pending *pending, bool known) {
    struct lock_call *lock = pending->own;
    struct kw_claim claim;
    if (!pending->api->replica || !kw_claim_read(kw_api_state(pending->api), lock->claim, &claim)) return;
    if (known && !is_of(lock, &claim)) return;
    if (return_ms(pending) == 0)
        undo(pending);
    else if (claim.count == 1)
        abandon(pending, KW_LEASES_RETURN_MS);
}

/* Whether the owner has what this request was given when it was sent for the first time. */
static bool still_holds(const struct kw_api_pending *pending, uint64_t token) {
    const struct lock_call *lock = pending->own;
    struct kw_claim claim;
    return pending->api->replica && kw_claim_read(kw_api_state(pending->api), lock->claim, &claim) &&
           claim.token == token;
}

/* False: the reply comes later. */
static bool answer_acquire(struct kw_api_pending *pending, const struct kw_meta_result *result) {
    struct lock_call *lock = pending->own;
    struct kw_api *api = pending->api;
    if (!pending->session) {
        if (result->version) take_back(pending, result->known);
    } else if (result->version & KW_LOCK_WAITS) {
        if (api->leases) {
            lock->waits = true;
            kw_leases_await(api->leases, lock->claim, on_wait_over, pending);
            return false;
        }
        kw_api_lock_outcome(api, &pending->reply, KW_ECLOSED);
    } else if (result->version == 0 || (result->known && !still_holds(pending, result->version))) {
        kw_str_resp_null(&pending->reply, pending->resp);
    } else {
        kw_str_resp_int(&pending->reply, (long long)result->version);
    }
    return true;
}

static void answer_count(struct kw_api_pending *pending, uint64_t version) {
    enum kw_lock_op op = ((struct lock_call *)pending->own)->op;
    bool yes_or_no = op == KW_LOCK_RENEW || op == KW_LOCK_CANCEL;
    kw_str_resp_int(&pending->reply, yes_or_no ? version > 0 : (long long)version);
}

static void on_submitted(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    if (code) {
        kw_api_lock_outcome(pending->api, &pending->reply, code);
    } else if (result->code) {
        say_refused(&pending->reply, result);
    } else if (((struct lock_call *)pending->own)->op != KW_LOCK_ACQUIRE) {
        answer_count(pending, result->version);
    } else if (!answer_acquire(pending, result)) {
        return;
    }
    kw_api_pending_done(pending);
}

/* ---- on the way ---- */

static void submit(struct kw_api_pending *pending) {
    struct lock_call *lock = pending->own;
    struct kw_record record = {.type = KW_RECORD_LOCK, .value = lock->value.data, .value_len = lock->value.len};
    memcpy(record.request_id, lock->id, sizeof(record.request_id));
    int err = kw_replica_submit(pending->api->replica, &record, on_submitted, pending);
    if (err) on_submitted(pending, err, NULL);
}

/* Whether the answer is there without the log. Who repeats a request wants its first answer. */
static bool is_idle(const struct kw_api *api, const struct lock_call *lock, const struct kw_lock_request *request) {
    const struct kw_meta_state *state = kw_api_state(api);
    return kw_lock_is_idle(state, request) && !(lock->has_id && kw_meta_state_knows(state, lock->id));
}

/* The state is current: is there still nothing to do? */
static void on_confirmed(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    struct lock_call *lock = pending->own;
    struct kw_lock_request request;
    (void)result;
    read_back(lock, &request);
    if (code || !pending->api->replica) {
        kw_api_lock_outcome(pending->api, &pending->reply, code == KW_ECLOSED ? KW_ENOTLEADER : code);
    } else if (pending->session && !is_idle(pending->api, lock, &request)) {
        submit(pending);
        return;
    } else if (lock->op == KW_LOCK_ACQUIRE) {
        kw_str_resp_null(&pending->reply, pending->resp);
    } else {
        kw_str_resp_int(&pending->reply, 0);
    }
    kw_api_pending_done(pending);
}

/* A renewal or the like may run twice, and needs none. */
static void set_id(struct lock_call *lock, enum kw_lock_op op, const struct kw_api_lock_words *words,
                   const struct kw_api_session *session) {
    bool counts = op == KW_LOCK_ACQUIRE || op == KW_LOCK_RELEASE || op == KW_SESSION_OPEN;
    kw_api_lock_id(lock->id, words);
    lock->has_req = words->req.len > 0;
    lock->has_id = lock->has_req || (session->tagged && counts);
    if (lock->has_id && !lock->has_req) kw_api_tag_id(lock->id, session);
}

static void run(struct kw_api_call *call, enum kw_lock_op op) {
    struct kw_api_lock_words words;
    if (!kw_api_lock_read(call->out, op, call->args, call->arg_count, &words)) return;
    struct lock_call *lock = kw_calloc(1, sizeof(*lock));
    kw_lock_request_write(&lock->value, &words.request);
    set_id(lock, op, &words, call->session);
    lock->op = op;
    if (op == KW_LOCK_ACQUIRE) lock->claim = kw_claim_id(&words.request.names[0], &words.request.owner);
    bool idle = !call->session->head && is_idle(call->api, lock, &words.request);
    struct kw_api_pending *pending = kw_api_later(call);
    pending->own = lock;
    pending->free_own = lock_call_free;
    pending->left = on_left;
    if (!idle) {
        submit(pending);
        return;
    }
    int err = kw_replica_read(call->api->replica, on_confirmed, pending);
    if (err) on_confirmed(pending, err, NULL);
}

void kw_api_lock_acquire(struct kw_api_call *call) {
    run(call, KW_LOCK_ACQUIRE);
}

void kw_api_lock_renew(struct kw_api_call *call) {
    run(call, KW_LOCK_RENEW);
}

void kw_api_lock_release(struct kw_api_call *call) {
    run(call, KW_LOCK_RELEASE);
}

void kw_api_lock_cancel(struct kw_api_call *call) {
    run(call, KW_LOCK_CANCEL);
}

void kw_api_lock_force(struct kw_api_call *call) {
    run(call, KW_LOCK_FORCE);
}

void kw_api_session_open(struct kw_api_call *call) {
    run(call, KW_SESSION_OPEN);
}

void kw_api_session_keep(struct kw_api_call *call) {
    run(call, KW_SESSION_KEEP);
}

void kw_api_session_close(struct kw_api_call *call) {
    run(call, KW_SESSION_CLOSE);
}
