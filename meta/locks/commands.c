/*
 * The LOCK and SESSION commands that modify state. meta/locks/state/lock.h defines their semantics.
 *
 * Normally the arguments are parsed into a request and submitted as a record, whose result is the reply. A request that
 * would change nothing, such as polling a held lock, bypasses the log and is served as a linearizable read. That
 * shortcut is not used while the connection has earlier pending requests, which may involve the same lock.
 *
 * A waiting client has a pending reply until its claim leaves the queue (meta/locks/leases.h). If the client
 * disconnects, its claims are dropped at once, or after a grace period if it can retry with its REQ. A grant is
 * withdrawn only while it is provisional, which the state machine decides. LOCK CHECK is here because it confirms
 * grants.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/locks/args.h"
#include "meta/locks/force.h"
#include "meta/locks/leases.h"
#include "meta/locks/quota.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"

/*
 * One release can grant every shared waiter at once, each with up to 16 locks, and that continues through the queues
 * of those locks. At 5 µs per grant, this limit keeps the record well below the election timeout.
 */
enum { GROUP_WAITS_MAX = 16384 };

struct lock_state {
    unsigned group_waits;  /* of all calls */
    uint64_t attempts;     /* ACQUIRE commands on connections that are not tagged */
    size_t bytes_reserved; /* of the lock quota, by requests that are not applied yet */
};

static struct lock_state *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_lock_feature);
}

/* A request in flight. */
struct lock_call {
    size_t reserved;     /* bytes of the lock quota, while its record is in flight */
    struct kw_str value; /* the record's value; holds the owner and names */
    unsigned char id[KW_REQUEST_ID_SIZE];
    bool has_id;
    bool has_req; /* the client can retry it */
    enum kw_lock_op op;
    bool tagged;          /* it came from a proxy */
    uint64_t attempt;     /* ACQUIRE: as in the request */
    uint64_t claim;       /* ACQUIRE: claim ID of the first lock */
    uint64_t evicted;     /* FORCE: holders that were removed before its own record */
    unsigned group_waits; /* ACQUIRE: its locks that count toward GROUP_WAITS_MAX */
    bool must_not_wait;   /* because of that limit */
    bool waits;           /* registered with kw_leases_await() */
};

static void lock_call_free(void *data) {
    struct lock_call *lock = data;
    KW_ASSERT(!lock->waits);
    kw_str_deinit(&lock->value);
    kw_free(lock);
}

static void decode_request(const struct lock_call *lock, struct kw_lock_request *request) {
    bool ok = kw_lock_request_read(request, lock->value.data, lock->value.len);
    KW_ASSERT(ok);
}

static void finish_call(struct kw_api_pending *pending) {
    const struct lock_call *lock = pending->data;
    KW_ASSERT(state_of(pending->api)->group_waits >= lock->group_waits);
    state_of(pending->api)->group_waits -= lock->group_waits;
    kw_api_pending_done(pending);
}

/* ---- error replies ---- */

static void reply_rejected(struct kw_str *out, const struct kw_meta_record_result *result) {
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

/* ---- disconnected clients ---- */

/* Returns how long to keep the claims of a client that may reconnect and retry. */
static uint64_t grace_period_ms(const struct kw_api_pending *pending) {
    const struct lock_call *lock = pending->data;
    return lock->has_req || (lock->has_id && !pending->client_left) ? KW_LEASES_GRACE_MS : 0;
}

/* Gives up the wait or grant of a request whose client is gone. */
static void abandon(struct kw_api_pending *pending) {
    const struct lock_call *lock = pending->data;
    struct kw_api *api = pending->api;
    struct kw_claim claim;
    if (!api->raft_node || !api->leases || !kw_lock_store_read_claim(kw_api_state(api), lock->claim, &claim)) return;
    /* A proxy that only lost its connection resends the attempt, and may already have passed the grant on. */
    bool attempt_over = !lock->tagged || pending->client_left;
    if (claim.token && (!attempt_over || claim.attempt != lock->attempt)) return;
    kw_leases_abandon(api->leases, lock->claim, grace_period_ms(pending));
}

static void on_client_left(struct kw_api_pending *pending) {
    struct lock_call *lock = pending->data;
    if (!lock->waits) return;          /* the Raft node has not completed it yet */
    if (!pending->api->leases) return; /* shutting down: kw_leases_close() completes the wait */
    lock->waits = false;
    if (kw_leases_cancel_wait(pending->api->leases, lock->claim, pending)) abandon(pending);
    finish_call(pending);
}

/* ---- replies ---- */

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

static void on_wait_done(void *ctx, int code) {
    struct kw_api_pending *pending = ctx;
    struct lock_call *lock = pending->data;
    struct kw_claim claim;
    lock->waits = false;
    if (code == KW_ECONFLICT) {
        kw_str_resp_error(&pending->reply, "ERR this request was superseded by a later request from the same owner");
    } else if (code) {
        kw_api_reply_lock_error(pending->api, &pending->reply, code);
    } else {
        bool found = kw_lock_store_read_claim(kw_api_state(pending->api), lock->claim, &claim);
        reply_token(pending, found && !depends_on_other_attempt(lock, &claim) ? claim.token : 0);
    }
    finish_call(pending);
}

/* Returns true if the owner still holds the grant from the first execution of this request. */
static bool still_holds(const struct kw_api_pending *pending, uint64_t token) {
    const struct lock_call *lock = pending->data;
    struct kw_claim claim;
    return pending->api->raft_node && kw_lock_store_read_claim(kw_api_state(pending->api), lock->claim, &claim) &&
           claim.token == token;
}

/* Returns false if the reply is deferred until the wait ends. */
static bool reply_acquire(struct kw_api_pending *pending, const struct kw_meta_record_result *result) {
    struct lock_call *lock = pending->data;
    struct kw_api *api = pending->api;
    if (kw_api_pending_is_abandoned(pending)) {
        if (result->version) abandon(pending);
    } else if (result->version & KW_LOCK_WAITS) {
        if (api->leases) {
            lock->waits = true;
            kw_leases_await(api->leases, lock->claim, on_wait_done, pending);
            return false;
        }
        kw_api_reply_lock_error(api, &pending->reply, KW_ECLOSED);
    } else {
        reply_token(pending, result->duplicate && !still_holds(pending, result->version) ? 0 : result->version);
    }
    return true;
}

static void reply_count(struct kw_api_pending *pending, uint64_t version) {
    enum kw_lock_op op = ((struct lock_call *)pending->data)->op;
    bool is_boolean = op == KW_LOCK_RENEW || op == KW_LOCK_CANCEL;
    if (op == KW_LOCK_CHECK || op == KW_LOCK_ACQUIRE)
        reply_token(pending, version);
    else
        kw_str_resp_int(&pending->reply, is_boolean ? version > 0 : (long long)version);
}

static void on_submitted(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_api_pending *pending = ctx;
    const struct lock_call *lock = pending->data;
    KW_ASSERT(state_of(pending->api)->bytes_reserved >= lock->reserved);
    state_of(pending->api)->bytes_reserved -= lock->reserved;
    if (code) {
        kw_api_reply_lock_error(pending->api, &pending->reply, lock->evicted ? KW_EINDOUBT : code);
    } else if (result->code == KW_ELIMIT && lock->must_not_wait) {
        kw_str_resp_error(&pending->reply,
                          "QUEUEFULL too many requests are waiting with SHARED, LIMIT or several locks (limit: %d "
                          "locks). No changes were made. Retry with backoff",
                          GROUP_WAITS_MAX);
    } else if (result->code) {
        reply_rejected(&pending->reply, result);
    } else if (lock->op != KW_LOCK_ACQUIRE) {
        reply_count(pending, lock->evicted + result->version);
    } else if (!reply_acquire(pending, result)) {
        return;
    }
    finish_call(pending);
}

/* ---- submission ---- */

/* Returns false after writing an error. A repeated request stores nothing, and must get its first reply. */
static bool reserve_quota(struct kw_api_pending *pending) {
    struct lock_call *lock = pending->data;
    struct kw_lock_request request;
    lock->reserved = 0;
    if (lock->has_id && kw_meta_state_has_request(kw_api_state(pending->api), lock->id)) return true;
    decode_request(lock, &request);
    size_t *in_flight = &state_of(pending->api)->bytes_reserved;
    if (!kw_lock_quota_admit(pending->api, &request, *in_flight, &lock->reserved, &pending->reply)) return false;
    *in_flight += lock->reserved;
    return true;
}

static void submit(struct kw_api_pending *pending) {
    struct lock_call *lock = pending->data;
    if (!reserve_quota(pending)) {
        finish_call(pending);
        return;
    }
    struct kw_meta_record record = {
        .type = KW_META_RECORD_LOCK, .value = lock->value.data, .value_len = lock->value.len};
    memcpy(record.request_id, lock->id, sizeof(record.request_id));
    kw_api_call_submit_for(pending, &record, on_submitted);
}

/* Submits a FORCE once few enough of its holders are left. */
static void continue_force(void *ctx, int code, uint64_t evicted) {
    struct kw_api_pending *pending = ctx;
    struct lock_call *lock = pending->data;
    struct kw_lock_request request;
    decode_request(lock, &request);
    lock->evicted += evicted;
    /* New holders could otherwise keep it running long after its client has given up. */
    if (!pending->api->raft_node || kw_api_pending_is_abandoned(pending)) code = KW_ECLOSED;
    if (code)
        on_submitted(pending, code, NULL);
    else if (!kw_lock_force_evict_part(pending->api, &request, continue_force, pending))
        submit(pending);
}

/* At the limit, the request can still get free locks, or continue its owner's wait. */
static void limit_group_waits(struct lock_state *state, struct lock_call *lock, struct kw_lock_request *request) {
    bool is_single_grant = request->kind == KW_LOCK_EXCLUSIVE && request->name_count == 1;
    if (request->wait_ms == 0 || is_single_grant) return;
    lock->group_waits = request->name_count;
    state->group_waits += lock->group_waits;
    lock->must_not_wait = state->group_waits > GROUP_WAITS_MAX;
    if (lock->must_not_wait) request->queue_max = 0;
}

/* Returns true if the request can be served without the log. A retry must get its original reply. */
static bool is_noop(const struct kw_api *api, const struct lock_call *lock, const struct kw_lock_request *request) {
    const struct kw_meta_state *state = kw_api_state(api);
    /* The log must record this REQ, or a delayed copy could release a later acquisition by the same owner. */
    if (lock->op == KW_LOCK_RELEASE && lock->has_req) return false;
    return kw_lock_is_noop(state, request) && !(lock->has_id && kw_meta_state_has_request(state, lock->id));
}

/* Runs after the read is confirmed. Submits the request if it is no longer a no-op. */
static void on_confirmed(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_api_pending *pending = ctx;
    struct lock_call *lock = pending->data;
    struct kw_lock_request request;
    decode_request(lock, &request);
    if (code || !pending->api->raft_node) {
        kw_api_reply_lock_error(pending->api, &pending->reply, code == KW_ECLOSED ? KW_ENOTLEADER : code);
    } else if (!kw_api_pending_is_abandoned(pending) && !is_noop(pending->api, lock, &request)) {
        submit(pending);
        return;
    } else {
        reply_count(pending, lock->op == KW_LOCK_CHECK ? kw_lock_token(kw_api_state(pending->api), &request) : 0);
    }
    finish_call(pending);
}

/* Assigns the request ID. Idempotent operations such as renewals do not need one. */
static void set_id(struct lock_call *lock, enum kw_lock_op op, const struct kw_lock_args *parsed,
                   const struct kw_api_session *session) {
    bool needs_id = op == KW_LOCK_ACQUIRE || op == KW_LOCK_RELEASE || op == KW_SESSION_OPEN;
    kw_lock_args_request_id(lock->id, parsed);
    lock->has_req = parsed->req.len > 0;
    lock->has_id = lock->has_req || (session->tagged && needs_id);
    if (lock->has_id && !lock->has_req) kw_api_pending_tag_id(lock->id, session);
}

/* Returns the ID of the current attempt, never 0. It stays the same when a proxy resends the request under its tag. */
static uint64_t attempt_id(const struct kw_api_call *call) {
    const struct kw_api *api = call->api;
    unsigned char id[KW_REQUEST_ID_SIZE];
    if (!call->session->tagged) return kw_pages_hash(api->run_id, sizeof(api->run_id), state_of(api)->attempts++) | 1;
    kw_api_pending_tag_id(id, call->session);
    return kw_get64(id);
}

static void identify_sender(const struct kw_api_call *call, struct kw_lock_request *request) {
    if (request->op == KW_LOCK_ACQUIRE) request->attempt = attempt_id(call);
    if (request->session || request->op == KW_SESSION_OPEN) request->user = call->user ? call->user : KW_LOCK_ADMIN;
}

static void handle_lock_command(struct kw_api_call *call) {
    enum kw_lock_op op = (enum kw_lock_op)call->command->variant;
    struct kw_lock_args parsed;
    if (!kw_lock_args_parse(call->out, op, call->args, call->arg_count, &parsed)) return;
    struct lock_call *lock = kw_calloc(1, sizeof(*lock));
    identify_sender(call, &parsed.request);
    limit_group_waits(state_of(call->api), lock, &parsed.request);
    kw_lock_request_write(&lock->value, &parsed.request);
    set_id(lock, op, &parsed, call->session);
    lock->op = op;
    lock->tagged = call->session->tagged;
    lock->attempt = parsed.request.attempt;
    if (op == KW_LOCK_ACQUIRE) lock->claim = kw_lock_store_claim_id(&parsed.request.names[0], &parsed.request.owner);
    bool noop = !call->session->head && is_noop(call->api, lock, &parsed.request);
    struct kw_api_pending *pending = kw_api_call_defer_with(call, lock, lock_call_free);
    pending->on_client_left = on_client_left;
    if (op == KW_LOCK_FORCE) {
        continue_force(pending, 0, 0);
        return;
    }
    if (!noop) {
        submit(pending);
        return;
    }
    int err = kw_raft_node_requests_read(call->api->raft_node, on_confirmed, pending);
    if (err) on_confirmed(pending, err, NULL);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"lock", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"lock|acquire", -5, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_LOCK_ACQUIRE, "<name> [<name> ...] OWNER <owner> (PX <ms> | EX <seconds>) [WAIT <ms>] [SHARED | LIMIT <n>] [SESSION <id>] [REQ <id>] [KEEPALIVE CONNECTION]", "Acquire one or more locks atomically. Return the fencing token, or nil if another owner holds a lock. KEEPALIVE requires a proxy."},
    {"lock|cancel", -5, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_LOCK_CANCEL, "<name> [<name> ...] OWNER <owner>", "Cancel an owner's pending request for a lock."},
    {"lock|check", 5, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_LOCK_CHECK, "<name> OWNER <owner>", "Return the owner's fencing token, or nil if the owner does not hold the lock."},
    {"lock|force", -3, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_LOCK_FORCE, "<name> [<name> ...]", "Release a lock regardless of its owners. Return the number of holders removed."},
    {"lock|release", -5, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_LOCK_RELEASE, "<name> [<name> ...] OWNER <owner> [ALL] [REQ <id>]", "Release a lock. Return 1, or 0 if the owner did not hold it."},
    {"lock|renew", -5, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_LOCK_RENEW, "<name> [<name> ...] OWNER <owner> (PX <ms> | EX <seconds>)", "Reset a lock's lease to the given duration. Return 1, or 0 if the owner no longer holds the lock."},
    {"session", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"session|close", 3, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_SESSION_CLOSE, "<id>", "Close a session and release its locks. Return 1, or 0 if the session does not exist."},
    {"session|keep", -3, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_SESSION_KEEP, "<id> [PX <ms> | EX <seconds>]", "Renew a session and all its locks. Return 1, or 0 if the session has expired."},
    {"session|open", -4, KW_API_WRITE, KW_API_NO_ID, handle_lock_command, KW_SESSION_OPEN, "(PX <ms> | EX <seconds>) [REQ <id>]", "Open a session, which shares one lease among many locks. Return its ID."},
};
/* clang-format on */
const struct kw_api_feature kw_lock_feature = {commands, KW_ARRAY_LEN(commands), sizeof(struct lock_state), {0}};
