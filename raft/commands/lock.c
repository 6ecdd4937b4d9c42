/*
 * LOCK and SESSION commands that change something (raft/state/lock.h says what the state machine makes of them).
 *
 * The happy path: the words become a request, it is submitted as a record, and its result is the reply. A request that
 * would change nothing, such as the poll for a lock that is taken, does not enter the log: once a majority has
 * confirmed that the state is current, it is answered from there. Not so behind earlier requests of the same
 * connection, which may be about the same lock.
 *
 * A client that waits has a pending reply until the claim leaves the queue (raft/leader/leases.h). If the client goes,
 * its claims end at once, or, where it can repeat the request by its REQ, after some time to do so. A grant is
 * withdrawn only while it is provisional, which the state machine decides. LOCK CHECK is here because it confirms
 * grants.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "raft/commands/features.h"
#include "raft/commands/locks.h"
#include "raft/commands/quota.h"
#include "raft/state/bytes.h"
#include "raft/state/hash.h"

struct lock_state {
    uint64_t attempts;     /* ACQUIRE commands on connections that are not tagged */
    size_t bytes_reserved; /* of 'lock-quota', by requests that are not applied yet */
};

static struct lock_state *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_lock_feature);
}

/* A request under way. */
struct lock_call {
    size_t reserved;     /* bytes of 'lock-quota', while its record is in flight */
    struct kw_str value; /* of its record; owner and names are read from here */
    unsigned char id[KW_REQUEST_ID_SIZE];
    bool has_id;
    bool has_req; /* the client can send it again */
    enum kw_lock_op op;
    bool tagged;      /* it came from a proxy */
    uint64_t attempt; /* ACQUIRE: as in the request */
    uint64_t claim;   /* ACQUIRE: of the first lock */
    bool waits;       /* leases know of it */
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
            kw_str_resp_error(out, "ERR too many locks in the metadata service or in this session, or too many "
                                   "sessions for this lock and owner");
        break;
    case KW_EUNKNOWN: kw_str_resp_error(out, "NOSESSION the session does not exist or has expired"); break;
    default:
        if (result->version == KW_LOCK_DENIED)
            kw_str_resp_error(
                out,
                "NOPERM the session belongs to another user. No changes were made. Open your own with SESSION OPEN");
        else
            kw_str_resp_error(out, "ERR the request was rejected. Use a different owner name");
        break;
    }
}

/* ---- clients that have gone ---- */

/* How long claims stay for a client that may come back and ask again. */
static uint64_t return_ms(const struct kw_api_pending *pending) {
    const struct lock_call *lock = pending->own;
    return lock->has_req || (lock->has_id && !pending->client_left) ? KW_LEASES_RETURN_MS : 0;
}

/* Gives up the wait or grant of a request whose client is gone. */
static void abandon(struct kw_api_pending *pending) {
    const struct lock_call *lock = pending->own;
    struct kw_api *api = pending->api;
    struct kw_claim claim;
    if (!api->raft_node || !api->leases || !kw_claim_read(kw_api_state(api), lock->claim, &claim)) return;
    /* A proxy that only lost its connection resends the attempt, and may already have passed the grant on. */
    bool attempt_over = !lock->tagged || pending->client_left;
    if (claim.token && (!attempt_over || claim.attempt != lock->attempt)) return;
    kw_leases_abandon(api->leases, lock->claim, return_ms(pending));
}

static void on_left(struct kw_api_pending *pending) {
    struct lock_call *lock = pending->own;
    if (!lock->waits) return; /* the replica's answer is still to come */
    lock->waits = false;
    if (pending->api->leases && kw_leases_leave(pending->api->leases, lock->claim, pending)) abandon(pending);
    kw_api_pending_done(pending);
}

/* ---- answers ---- */

static void reply_token(struct kw_api_pending *pending, uint64_t token) {
    if (token)
        kw_str_resp_int(&pending->reply, (long long)token);
    else
        kw_str_resp_null(&pending->reply, pending->resp);
}

/* Returns true if withdrawing another attempt would end the claim, so that its token must not be revealed. */
static bool depends_on_other_attempt(const struct lock_call *lock, const struct kw_claim *claim) {
    return claim->count == 1 && claim->attempt != 0 && claim->attempt != lock->attempt;
}

static void on_wait_over(void *ctx, int code) {
    struct kw_api_pending *pending = ctx;
    struct lock_call *lock = pending->own;
    struct kw_claim claim;
    lock->waits = false;
    if (code == KW_ECONFLICT) {
        kw_str_resp_error(&pending->reply, "ERR this request was superseded by a later request from the same owner");
    } else if (code) {
        kw_api_lock_outcome(pending->api, &pending->reply, code);
    } else {
        bool found = kw_claim_read(kw_api_state(pending->api), lock->claim, &claim);
        reply_token(pending, found && !depends_on_other_attempt(lock, &claim) ? claim.token : 0);
    }
    kw_api_pending_done(pending);
}

/* Whether the owner has what this request was given when it was sent for the first time. */
static bool still_holds(const struct kw_api_pending *pending, uint64_t token) {
    const struct lock_call *lock = pending->own;
    struct kw_claim claim;
    return pending->api->raft_node && kw_claim_read(kw_api_state(pending->api), lock->claim, &claim) &&
           claim.token == token;
}

/* False: the reply comes later. */
static bool answer_acquire(struct kw_api_pending *pending, const struct kw_meta_result *result) {
    struct lock_call *lock = pending->own;
    struct kw_api *api = pending->api;
    if (kw_api_pending_is_abandoned(pending)) {
        if (result->version) abandon(pending);
    } else if (result->version & KW_LOCK_WAITS) {
        if (api->leases) {
            lock->waits = true;
            kw_leases_await(api->leases, lock->claim, on_wait_over, pending);
            return false;
        }
        kw_api_lock_outcome(api, &pending->reply, KW_ECLOSED);
    } else {
        reply_token(pending, result->known && !still_holds(pending, result->version) ? 0 : result->version);
    }
    return true;
}

static void answer_count(struct kw_api_pending *pending, uint64_t version) {
    enum kw_lock_op op = ((struct lock_call *)pending->own)->op;
    bool yes_or_no = op == KW_LOCK_RENEW || op == KW_LOCK_CANCEL;
    if (op == KW_LOCK_CHECK || op == KW_LOCK_ACQUIRE)
        reply_token(pending, version);
    else
        kw_str_resp_int(&pending->reply, yes_or_no ? version > 0 : (long long)version);
}

static void on_submitted(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    state_of(pending->api)->bytes_reserved -= ((struct lock_call *)pending->own)->reserved;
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

static kw_raft_node_done on_confirmed;

static bool tracks_attempts(const struct kw_api *api) {
    return kw_meta_state_level(kw_api_state(api)) >= KW_LOCK_ATTEMPT_LEVEL;
}

/* Returns false after writing an error. A repeated request stores nothing, and must get its first reply. */
static bool reserve_quota(struct kw_api_pending *pending) {
    struct lock_call *lock = pending->own;
    struct kw_lock_request request;
    lock->reserved = 0;
    if (lock->has_id && kw_meta_state_knows(kw_api_state(pending->api), lock->id)) return true;
    read_back(lock, &request);
    size_t *in_flight = &state_of(pending->api)->bytes_reserved;
    if (!kw_quota_admit_locks(pending->api, &request, *in_flight, &lock->reserved, &pending->reply)) return false;
    *in_flight += lock->reserved;
    return true;
}

static void submit(struct kw_api_pending *pending) {
    struct lock_call *lock = pending->own;
    if (!reserve_quota(pending)) {
        kw_api_pending_done(pending);
        return;
    }
    struct kw_record record = {.type = KW_RECORD_LOCK, .value = lock->value.data, .value_len = lock->value.len};
    memcpy(record.request_id, lock->id, sizeof(record.request_id));
    /* Older format levels have no CHECK record. A NOP orders the read after the connection's earlier writes. */
    bool barrier = lock->op == KW_LOCK_CHECK && !tracks_attempts(pending->api);
    if (barrier) record.type = KW_RECORD_NOP;
    int err = kw_raft_node_submit(pending->api->raft_node, &record, barrier ? on_confirmed : on_submitted, pending);
    if (err) on_submitted(pending, err, NULL);
}

/* Whether the answer is there without the log. Who repeats a request wants its first answer. */
static bool is_idle(const struct kw_api *api, const struct lock_call *lock, const struct kw_lock_request *request) {
    const struct kw_meta_state *state = kw_api_state(api);
    /* The log must record this REQ, or a delayed copy could release a later acquisition by the same owner. */
    if (lock->op == KW_LOCK_RELEASE && lock->has_req) return false;
    return kw_lock_is_idle(state, request) && !(lock->has_id && kw_meta_state_knows(state, lock->id));
}

/* The state is current: is there still nothing to do? */
static void on_confirmed(void *ctx, int code, const struct kw_meta_result *result) {
    struct kw_api_pending *pending = ctx;
    struct lock_call *lock = pending->own;
    struct kw_lock_request request;
    (void)result;
    read_back(lock, &request);
    if (code || !pending->api->raft_node) {
        kw_api_lock_outcome(pending->api, &pending->reply, code == KW_ECLOSED ? KW_ENOTLEADER : code);
    } else if (!kw_api_pending_is_abandoned(pending) && !is_idle(pending->api, lock, &request)) {
        submit(pending);
        return;
    } else {
        answer_count(pending, lock->op == KW_LOCK_CHECK ? kw_lock_token(kw_api_state(pending->api), &request) : 0);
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

/* Returns the ID of the current attempt, never 0. It stays the same when a proxy resends the request under its tag. */
static uint64_t attempt_id(const struct kw_api_call *call) {
    const struct kw_api *api = call->api;
    unsigned char id[KW_REQUEST_ID_SIZE];
    if (!call->session->tagged) return kw_hash64(api->run_id, sizeof(api->run_id), state_of(api)->attempts++) | 1;
    kw_api_tag_id(id, call->session);
    return kw_get64(id);
}

static void identify_sender(const struct kw_api_call *call, struct kw_lock_request *request) {
    if (!tracks_attempts(call->api)) return;
    if (request->op == KW_LOCK_ACQUIRE) request->attempt = attempt_id(call);
    if (request->session || request->op == KW_SESSION_OPEN) request->user = call->user ? call->user : KW_LOCK_ADMIN;
}

static void run(struct kw_api_call *call) {
    enum kw_lock_op op = (enum kw_lock_op)call->row->variant;
    struct kw_api_lock_words words;
    if (!kw_api_lock_read(call->out, op, call->args, call->arg_count, &words)) return;
    struct lock_call *lock = kw_calloc(1, sizeof(*lock));
    identify_sender(call, &words.request);
    kw_lock_request_write(&lock->value, &words.request);
    set_id(lock, op, &words, call->session);
    lock->op = op;
    lock->tagged = call->session->tagged;
    lock->attempt = words.request.attempt;
    if (op == KW_LOCK_ACQUIRE) lock->claim = kw_claim_id(&words.request.names[0], &words.request.owner);
    bool idle = !call->session->head && is_idle(call->api, lock, &words.request);
    struct kw_api_pending *pending = kw_api_later_with(call, lock, lock_call_free);
    pending->left = on_left;
    if (!idle) {
        submit(pending);
        return;
    }
    int err = kw_raft_node_read(call->api->raft_node, on_confirmed, pending);
    if (err) on_confirmed(pending, err, NULL);
}

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"lock", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"lock|acquire", -5, KW_API_WRITE, KW_API_NO_ID, run, KW_LOCK_ACQUIRE, "<name> [<name> ...] OWNER <owner> PX <ms> [WAIT <ms>] [SHARED | LIMIT <n>] [SESSION <id>] [REQ <id>] [KEEPALIVE CONNECTION]", "Acquire one or more locks atomically. Return the fencing token, or nil if another owner holds a lock. KEEPALIVE requires a proxy."},
    {"lock|cancel", -5, KW_API_WRITE, KW_API_NO_ID, run, KW_LOCK_CANCEL, "<name> [<name> ...] OWNER <owner>", "Cancel an owner's pending request for a lock."},
    {"lock|check", 5, KW_API_WRITE, KW_API_NO_ID, run, KW_LOCK_CHECK, "<name> OWNER <owner>", "Return the owner's fencing token, or nil if the owner does not hold the lock."},
    {"lock|force", -3, KW_API_WRITE, KW_API_NO_ID, run, KW_LOCK_FORCE, "<name> [<name> ...]", "Release a lock regardless of its owners. Return the number of holders removed."},
    {"lock|release", -5, KW_API_WRITE, KW_API_NO_ID, run, KW_LOCK_RELEASE, "<name> [<name> ...] OWNER <owner> [ALL] [REQ <id>]", "Release a lock. Return 1, or 0 if the owner did not hold it."},
    {"lock|renew", -5, KW_API_WRITE, KW_API_NO_ID, run, KW_LOCK_RENEW, "<name> [<name> ...] OWNER <owner> PX <ms>", "Reset a lock's lease to the given duration. Return 1, or 0 if the owner no longer holds the lock."},
    {"session", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"session|close", 3, KW_API_WRITE, KW_API_NO_ID, run, KW_SESSION_CLOSE, "<id>", "Close a session and release its locks. Return 1, or 0 if the session does not exist."},
    {"session|keep", -3, KW_API_WRITE, KW_API_NO_ID, run, KW_SESSION_KEEP, "<id> [PX <ms>]", "Renew a session and all its locks. Return 1, or 0 if the session has expired."},
    {"session|open", -4, KW_API_WRITE, KW_API_NO_ID, run, KW_SESSION_OPEN, "PX <ms> [REQ <id>]", "Open a session, which shares one lease among many locks. Return its ID."},
};
/* clang-format on */
const struct kw_api_feature kw_lock_feature = {rows, KW_ARRAY_LEN(rows), sizeof(struct lock_state), {0}};
