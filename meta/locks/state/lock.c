/* Encodes, validates and applies lock and session requests. A valid request cannot fail halfway. */
#include "meta/locks/state/lock.h"

#include <string.h>

#include "base/error.h"
#include "meta/locks/state/lock_internal.h"
#include "meta/state/varint_fields.h"
#include "raft/pages/bytes.h"

/*
 * ---- encoding
 * The value of a LOCK record: the numeric fields (varint_fields.h), u8 name count, u8 end count, u8 owner length,
 * owner; per name, u16 length and name; per end, u8 session, u64 ID, u64 version.
 */

#define AT(member) offsetof(struct kw_lock_request, member)
static const struct kw_varint_fields request_layout = {10,
                                                       {AT(op), AT(kind), AT(limit), AT(ttl_ms), AT(wait_ms),
                                                        AT(session), AT(queue_max), AT(release_all), AT(attempt),
                                                        AT(user)}};
#undef AT

void kw_lock_request_write(struct kw_str *out, const struct kw_lock_request *request) {
    kw_varint_fields_write(out, &request_layout, request);
    kw_str_append_number(out, 1, request->name_count);
    kw_str_append_number(out, 1, request->end_count);
    kw_str_append_sized(out, 1, request->owner);
    for (unsigned i = 0; i < request->name_count; i++) kw_str_append_sized(out, 2, request->names[i]);
    for (unsigned i = 0; i < request->end_count; i++) {
        kw_str_append_number(out, 1, request->ends[i].session);
        kw_str_append_number(out, 8, request->ends[i].id);
        kw_str_append_number(out, 8, request->ends[i].version);
    }
}

static void read_lists(struct kw_reader *reader, struct kw_lock_request *request) {
    request->name_count = (unsigned)kw_reader_number(reader, 1);
    request->end_count = (unsigned)kw_reader_number(reader, 1);
    request->owner = kw_reader_sized(reader, 1);
    if (request->name_count > KW_LOCK_NAMES_MAX || request->end_count > KW_LOCK_ENDS_MAX) reader->bad = true;
    for (unsigned i = 0; i < request->name_count && !reader->bad; i++) {
        request->names[i] = kw_reader_sized(reader, 2);
    }
    for (unsigned i = 0; i < request->end_count && !reader->bad; i++) {
        uint64_t session = kw_reader_number(reader, 1);
        request->ends[i].session = session == 1;
        request->ends[i].id = kw_reader_number(reader, 8);
        request->ends[i].version = kw_reader_number(reader, 8);
        if (session > 1) reader->bad = true;
    }
}

/* The fields that each operation takes. */
static const struct {
    unsigned char names, owner, ends, session, ttl; /* 0: forbidden, 1: required, 2: optional */
} needs[] = {
    [KW_LOCK_ACQUIRE] = {1, 1, 0, 2, 2}, [KW_LOCK_RENEW] = {1, 1, 0, 0, 2},    [KW_LOCK_RELEASE] = {1, 1, 0, 0, 0},
    [KW_LOCK_CANCEL] = {1, 1, 0, 0, 0},  [KW_LOCK_FORCE] = {1, 0, 0, 0, 0},    [KW_LOCK_END] = {0, 0, 1, 0, 0},
    [KW_SESSION_OPEN] = {0, 0, 0, 0, 1}, [KW_SESSION_KEEP] = {0, 0, 0, 1, 2},  [KW_SESSION_CLOSE] = {0, 0, 0, 1, 0},
    [KW_LOCK_CHECK] = {1, 1, 0, 0, 0},   [KW_LOCK_WITHDRAW] = {0, 0, 1, 0, 0},
};

static bool meets_rule(unsigned need, uint64_t value) {
    return need == 2 || (value != 0) == need;
}

static bool names_are_valid(const struct kw_lock_request *request) {
    for (unsigned i = 0; i < request->name_count; i++) {
        const struct kw_arg *name = &request->names[i];
        if (name->len == 0 || name->len > KW_LOCK_NAME_MAX) return false;
        for (unsigned j = 0; j < i; j++) {
            if (kw_bytes_equal(name, request->names[j].data, request->names[j].len)) return false;
        }
    }
    return true;
}

static bool request_is_valid(const struct kw_lock_request *request) {
    if (request->op == 0 || request->op >= KW_ARRAY_LEN(needs)) return false;
    bool limited = request->kind == KW_LOCK_COUNTING;
    return meets_rule(needs[request->op].names, request->name_count) &&
           meets_rule(needs[request->op].owner, request->owner.len) && request->owner.len <= KW_LOCK_OWNER_MAX &&
           meets_rule(needs[request->op].ends, request->end_count) &&
           meets_rule(needs[request->op].session, request->session) &&
           meets_rule(needs[request->op].ttl, request->ttl_ms) && request->kind <= KW_LOCK_COUNTING &&
           limited == (request->limit > 0) && request->release_all <= 1 && names_are_valid(request);
}

bool kw_lock_request_read(struct kw_lock_request *request, const void *bytes, size_t len) {
    struct kw_reader reader = kw_reader_of(bytes, len);
    kw_varint_fields_read(&reader, &request_layout, request);
    read_lists(&reader, request);
    return !reader.bad && kw_reader_left(&reader) == 0 && request_is_valid(request);
}

/* ---- acquire ---- */

/* The owner's existing claims on the requested locks. */
struct existing {
    unsigned claims;
    bool same_request;     /* all came from one request */
    struct kw_claim first; /* valid if claims > 0 */
};

static int find_existing(const struct kw_meta_state *state, const struct kw_lock_request *request,
                         struct existing *existing) {
    uint64_t ids[KW_LOCK_NAMES_MAX];
    existing->claims = 0;
    existing->same_request = true;
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_claim claim;
        ids[i] = kw_lock_store_claim_id(&request->names[i], &request->owner);
        for (unsigned j = 0; j < i; j++) {
            if (ids[i] == ids[j]) return KW_EINVALID;
        }
        if (!kw_lock_store_read_claim(state, ids[i], &claim)) continue;
        if (!kw_lock_store_claim_is(&claim, &request->names[i], &request->owner)) return KW_EINVALID;
        if (existing->claims++ == 0) existing->first = claim;
        bool same_wait = claim.token != 0 || claim.version == existing->first.version;
        if (claim.token != existing->first.token || !same_wait) existing->same_request = false;
    }
    return 0;
}

static unsigned count_siblings(const struct kw_meta_state *state, const struct kw_claim *of) {
    unsigned count = 1;
    struct kw_claim claim = *of;
    while (claim.sibling && claim.sibling != of->id && kw_lock_store_read_claim(state, claim.sibling, &claim)) count++;
    return count;
}

static void set_request_id(struct kw_claim *claim, const struct kw_meta_record *record) {
    claim->request_id[0] = kw_get64(record->request_id);
    claim->request_id[1] = kw_get64(record->request_id + 8);
}

static bool is_repeated(const struct kw_claim *claim, const struct kw_meta_record *record) {
    struct kw_claim of;
    set_request_id(&of, record);
    return kw_meta_record_has_id(record) && memcmp(of.request_id, claim->request_id, sizeof(of.request_id)) == 0;
}

/* Returns the claim that follows the nth one in the ring of a request, or 0 if the request has one lock. */
static uint64_t sibling_of(const struct kw_lock_request *request, unsigned nth) {
    return request->name_count == 1
               ? 0
               : kw_lock_store_claim_id(&request->names[(nth + 1) % request->name_count], &request->owner);
}

/* Makes the claim last as long as this request and every earlier one expects. The order of arrival says nothing about
 * which of them the client still relies on, because a stalled proxy delivers an old attempt last. */
static void extend(struct kw_meta_state *state, struct kw_claim *claim, const struct kw_lock_request *request) {
    if (claim->ttl_ms && (request->ttl_ms == 0 || claim->ttl_ms < request->ttl_ms)) claim->ttl_ms = request->ttl_ms;
    if (claim->session && !kw_lock_queue_has_session(claim, request->session)) {
        kw_lock_queue_add_session(state, claim, request->session);
    }
}

/* Returns 0 if extend() can serve the request for all of the owner's claims, or else the result code. */
static int check_extend(const struct kw_meta_state *state, const struct kw_lock_request *request) {
    struct kw_lock_session session = {0};
    struct kw_claim claim;
    if (request->session && !kw_lock_store_read_session(state, request->session, &session)) return KW_EUNKNOWN;
    for (unsigned i = 0; i < request->name_count; i++) {
        kw_lock_store_find_claim(state, &request->names[i], &request->owner, &claim);
        /* A claim cannot last until the later of a lease and a session. */
        if (claim.session ? request->session == 0 : claim.ttl_ms && request->ttl_ms == 0) return KW_ECONFLICT;
        if (claim.session == 0 || kw_lock_queue_has_session(&claim, request->session)) continue;
        if (kw_lock_queue_free_standby(state, &claim) == KW_CLAIM_STANDBY_MAX) return KW_ELIMIT;
        if (++session.claims + session.standby > KW_SESSION_CLAIMS_MAX) return KW_ELIMIT;
    }
    return 0;
}

/* Confirms what other attempts created, because this attempt is about to learn of it. */
static void confirm_others(struct kw_meta_state *state, const struct kw_lock_request *request, bool repeated) {
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_claim claim;
        kw_lock_store_find_claim(state, &request->names[i], &request->owner, &claim);
        if (claim.attempt == 0 || (repeated && claim.attempt == request->attempt)) continue;
        if (claim.token)
            kw_lock_queue_confirm_grant(state, &claim);
        else
            kw_lock_store_set_claim_field(state, claim.id, offsetof(struct kw_claim, attempt), 0);
    }
}

static void reacquire_claim(struct kw_meta_state *state, struct kw_claim *claim, const struct kw_lock_request *request,
                            unsigned nth, bool repeated) {
    extend(state, claim, request);
    if (claim->token == 0) {
        claim->wait_ms = request->wait_ms;
    } else if (!repeated) {
        claim->count++;
        claim->attempt = request->attempt;
        claim->sibling = request->attempt ? sibling_of(request, nth) : 0;
    }
}

/*
 * Handles an owner with existing claims: reenters the locks or takes over the wait. If `repeated`, the claims already
 * count this request.
 */
static void acquire_again(struct kw_meta_state *state, const struct kw_meta_record *record,
                          const struct kw_lock_request *request, const struct existing *existing, bool repeated,
                          struct kw_meta_record_result *result) {
    const struct kw_claim *first = &existing->first;
    bool waits = first->token == 0;
    if (existing->claims != request->name_count || !existing->same_request || first->kind != request->kind ||
        (waits && count_siblings(state, first) != request->name_count)) {
        result->code = KW_ECONFLICT;
        return;
    }
    if (waits && request->wait_ms == 0) return; /* a non-waiting attempt leaves the wait unchanged */
    result->code = check_extend(state, request);
    if (result->code) return;
    confirm_others(state, request, repeated);
    uint64_t version = kw_meta_state_next_version(state);
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_claim claim;
        kw_lock_store_find_claim(state, &request->names[i], &request->owner, &claim);
        reacquire_claim(state, &claim, request, i, repeated);
        set_request_id(&claim, record);
        claim.version = version;
        kw_lock_store_write_claim(state, &claim);
        kw_lock_queue_notify(state, waits ? KW_CLAIM_WAITS : KW_CLAIM_HOLDS, &claim, 0);
    }
    result->version = waits ? KW_LOCK_WAITS | version : first->token;
}

static bool has_capacity(const struct kw_meta_state *state, enum kw_meta_table table, unsigned more) {
    return kw_pages_table_count(state->tables[table]) + more <= kw_meta_tables[table].count_max;
}

/* Returns 0 if the tables and the session have capacity for the claims, or else the result code. */
static int check_capacity(const struct kw_meta_state *state, const struct kw_lock_request *request) {
    struct kw_lock_session session;
    unsigned more = request->name_count;
    if (!has_capacity(state, KW_META_CLAIMS, more) || !has_capacity(state, KW_META_LOCKS, more)) return KW_ELIMIT;
    if (request->session == 0) return 0;
    if (!kw_lock_store_read_session(state, request->session, &session)) return KW_EUNKNOWN;
    return session.claims + session.standby + more <= KW_SESSION_CLAIMS_MAX ? 0 : KW_ELIMIT;
}

/* Returns true if all locks are free. Sets `queue` to the longest queue length. */
static bool all_free(const struct kw_meta_state *state, const struct kw_lock_request *request, uint64_t *queue) {
    bool free = true;
    *queue = 0;
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_lock lock;
        kw_lock_store_read(state, &request->names[i], &lock);
        free = free && kw_lock_queue_can_grant(&lock, request->kind, request->limit);
        if (*queue < lock.waiters) *queue = lock.waiters;
    }
    return free;
}

static void copy_text(char *to, size_t *len, const struct kw_arg *from) {
    memcpy(to, from->data, from->len);
    *len = from->len;
}

/* Initializes the claim on the nth lock, as a holder if `free` is set and otherwise as a waiter. */
static void claim_init(struct kw_claim *claim, const struct kw_meta_record *record,
                       const struct kw_lock_request *request, unsigned nth, uint64_t version, bool free) {
    const struct kw_arg *name = &request->names[nth];
    memset(claim, 0, offsetof(struct kw_claim, name));
    copy_text(claim->name, &claim->name_len, name);
    copy_text(claim->owner, &claim->owner_len, &request->owner);
    set_request_id(claim, record);
    claim->id = kw_lock_store_claim_id(name, &request->owner);
    claim->version = version;
    claim->token = free ? version : 0;
    claim->kind = request->kind;
    claim->limit = request->limit;
    claim->ttl_ms = request->ttl_ms;
    claim->wait_ms = free ? 0 : request->wait_ms;
    claim->count = 1;
    claim->session = request->session;
    claim->attempt = request->attempt;
    if (!free || claim->attempt) claim->sibling = sibling_of(request, nth);
    if (!free && claim->sibling) claim->lead = kw_lock_store_claim_id(&request->names[0], &request->owner);
}

static void acquire(struct kw_meta_state *state, const struct kw_meta_record *record,
                    const struct kw_lock_request *request, struct kw_meta_record_result *result) {
    struct existing existing;
    struct kw_claim claim;
    uint64_t queue;
    result->code = find_existing(state, request, &existing);
    if (result->code) return;
    if (existing.claims) {
        acquire_again(state, record, request, &existing, is_repeated(&existing.first, record), result);
        return;
    }
    bool free = all_free(state, request, &queue);
    if (!free && request->wait_ms == 0) return;
    result->code = check_capacity(state, request);
    if (result->code == 0 && !free && queue >= request->queue_max) {
        *result = (struct kw_meta_record_result){.code = KW_ELIMIT, .version = queue};
    }
    if (result->code) return;
    uint64_t version = kw_meta_state_next_version(state);
    result->version = free ? version : KW_LOCK_WAITS | version;
    for (unsigned i = 0; i < request->name_count; i++) {
        claim_init(&claim, record, request, i, version, free);
        kw_lock_queue_add(state, &claim);
        kw_lock_queue_notify(state, free ? KW_CLAIM_HOLDS : KW_CLAIM_WAITS, &claim, 0);
    }
}

/* ---- renew and release ---- */

static uint64_t renew(struct kw_meta_state *state, const struct kw_lock_request *request) {
    struct kw_claim claim;
    for (unsigned i = 0; i < request->name_count; i++) {
        if (!kw_lock_store_find_claim(state, &request->names[i], &request->owner, &claim) || claim.token == 0) return 0;
    }
    uint64_t version = kw_meta_state_next_version(state);
    for (unsigned i = 0; i < request->name_count; i++) {
        kw_lock_store_find_claim(state, &request->names[i], &request->owner, &claim);
        kw_lock_queue_confirm_grant(state, &claim);
        claim.version = version;
        if (claim.ttl_ms && request->ttl_ms) claim.ttl_ms = request->ttl_ms;
        kw_lock_store_write_claim(state, &claim);
        kw_lock_queue_notify(state, KW_CLAIM_HOLDS, &claim, 0);
    }
    return request->name_count;
}

static uint64_t check(struct kw_meta_state *state, const struct kw_lock_request *request) {
    struct kw_claim claim;
    if (!kw_lock_store_find_claim(state, &request->names[0], &request->owner, &claim)) return 0;
    kw_lock_queue_confirm_grant(state, &claim);
    return claim.token;
}

/* Releases one of several acquisitions. The claim keeps the request ID, in case a retry outlives the result cache. */
static void release_once(struct kw_meta_state *state, const struct kw_meta_record *record, struct kw_claim *claim) {
    kw_lock_queue_confirm_grant(state, claim);
    claim->count--;
    set_request_id(claim, record);
    kw_lock_store_write_claim(state, claim);
}

static uint64_t release(struct kw_meta_state *state, const struct kw_meta_record *record,
                        const struct kw_lock_request *request) {
    uint64_t count = 0;
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_claim claim;
        if (!kw_lock_store_find_claim(state, &request->names[i], &request->owner, &claim)) continue;
        kw_meta_state_next_version(state);
        count += claim.token != 0;
        if (is_repeated(&claim, record)) continue;
        if (claim.token && claim.count > 1 && !request->release_all)
            release_once(state, record, &claim);
        else
            kw_lock_queue_remove(state, &claim);
    }
    return count;
}

static uint64_t cancel(struct kw_meta_state *state, const struct kw_lock_request *request) {
    uint64_t count = 0;
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_claim claim;
        if (!kw_lock_store_find_claim(state, &request->names[i], &request->owner, &claim) || claim.token) continue;
        kw_meta_state_next_version(state);
        kw_lock_queue_remove(state, &claim);
        count++;
    }
    return count;
}

static uint64_t force(struct kw_meta_state *state, const struct kw_lock_request *request) {
    uint64_t count = 0;
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_lock lock;
        struct kw_claim claim;
        while (kw_lock_store_read(state, &request->names[i], &lock) &&
               kw_lock_store_read_claim(state, lock.first_holder, &claim)) {
            kw_meta_state_next_version(state);
            kw_lock_queue_remove(state, &claim);
            count++;
        }
    }
    return count;
}

/* ---- sessions and expiry ---- */

static void session_notify(const struct kw_meta_state *state, uint64_t id, const struct kw_lock_session *session) {
    const struct kw_lock_event event = {KW_SESSION_RENEWED, id, session->version, session->ttl_ms, 0, NULL,
                                        state->lock_op};
    if (state->listener) state->listener(state->listener_ctx, &event);
}

static void session_open(struct kw_meta_state *state, const struct kw_lock_request *request,
                         struct kw_meta_record_result *result) {
    if (!has_capacity(state, KW_META_SESSIONS, 1)) {
        result->code = KW_ELIMIT;
        return;
    }
    result->version = kw_meta_state_next_version(state);
    struct kw_lock_session session = {.version = result->version, .ttl_ms = request->ttl_ms, .user = request->user};
    kw_lock_store_write_session(state, result->version, &session);
    session_notify(state, result->version, &session);
}

static uint64_t session_renew(struct kw_meta_state *state, const struct kw_lock_request *request) {
    struct kw_lock_session session;
    if (!kw_lock_store_read_session(state, request->session, &session)) return 0;
    session.version = kw_meta_state_next_version(state);
    if (request->ttl_ms) session.ttl_ms = request->ttl_ms;
    kw_lock_store_write_session(state, request->session, &session);
    session_notify(state, request->session, &session);
    return 1;
}

static bool session_end(struct kw_meta_state *state, uint64_t id) {
    struct kw_lock_session session;
    struct kw_claim claim;
    if (!kw_lock_store_read_session(state, id, &session)) return false;
    kw_meta_state_next_version(state);
    while (kw_lock_store_read_claim(state, session.newest, &claim)) {
        if (!kw_lock_queue_promote_standby(state, &claim)) kw_lock_queue_remove(state, &claim);
        kw_lock_store_read_session(state, id, &session);
    }
    kw_lock_store_delete_record(state, KW_META_SESSIONS, id);
    return true;
}

static bool expire_one(struct kw_meta_state *state, const struct kw_lock_end *end) {
    struct kw_lock_session session;
    struct kw_claim claim;
    if (end->session) {
        bool unchanged = kw_lock_store_read_session(state, end->id, &session) && session.version == end->version;
        return unchanged && session_end(state, end->id);
    }
    if (!kw_lock_store_read_claim(state, end->id, &claim) || claim.version != end->version) return false;
    kw_meta_state_next_version(state);
    kw_lock_queue_remove(state, &claim);
    return true;
}

/* Serves END and WITHDRAW. */
static uint64_t end_all(struct kw_meta_state *state, const struct kw_lock_request *request) {
    uint64_t count = 0;
    for (unsigned i = 0; i < request->end_count; i++) {
        count += (request->op == KW_LOCK_END ? expire_one : kw_lock_queue_withdraw_grant)(state, &request->ends[i]);
    }
    return count;
}

/* ---- state machine entry points ---- */

/* Returns false and sets the error if the request names another user's session. */
static bool admit(const struct kw_meta_state *state, const struct kw_lock_request *request,
                  struct kw_meta_record_result *result) {
    struct kw_lock_session session;
    bool denied = request->user && request->session && kw_lock_store_read_session(state, request->session, &session) &&
                  !kw_lock_session_allows(&session, request->user);
    if (!denied) return true;
    *result = (struct kw_meta_record_result){.code = KW_EINVALID, .version = KW_LOCK_DENIED};
    return false;
}

void kw_lock_apply(struct kw_meta_state *state, const struct kw_meta_record *record,
                   struct kw_meta_record_result *result) {
    struct kw_lock_request request;
    if (!kw_lock_request_read(&request, record->value, record->value_len)) result->code = KW_EINVALID;
    if (result->code || !admit(state, &request, result)) return;
    state->lock_op = request.op;
    switch ((enum kw_lock_op)request.op) {
    case KW_LOCK_ACQUIRE: acquire(state, record, &request, result); break;
    case KW_LOCK_RENEW: result->version = renew(state, &request); break;
    case KW_LOCK_RELEASE: result->version = release(state, record, &request); break;
    case KW_LOCK_CANCEL: result->version = cancel(state, &request); break;
    case KW_LOCK_FORCE: result->version = force(state, &request); break;
    case KW_LOCK_CHECK: result->version = check(state, &request); break;
    case KW_LOCK_END:
    case KW_LOCK_WITHDRAW: result->version = end_all(state, &request); break;
    case KW_SESSION_OPEN: session_open(state, &request, result); break;
    case KW_SESSION_KEEP: result->version = session_renew(state, &request); break;
    case KW_SESSION_CLOSE: result->version = session_end(state, request.session); break;
    }
    kw_lock_queue_settle(state);
}

/* Serves the retry of an ACQUIRE that was granted or queued. The result is 0 if the owner has since lost the claims. */
static void resume(struct kw_meta_state *state, const struct kw_meta_record *record,
                   const struct kw_lock_request *request, struct kw_meta_record_result *result) {
    struct existing existing;
    uint64_t cached = result->version;
    bool queued = cached & KW_LOCK_WAITS;
    result->version = 0;
    if (!admit(state, request, result) || find_existing(state, request, &existing) != 0 || existing.claims == 0) return;
    if (!queued && existing.first.token != cached) return;
    /* A queued request has no token to identify its claims by. If in doubt, count it again. */
    acquire_again(state, record, request, &existing, !queued || is_repeated(&existing.first, record), result);
}

bool kw_lock_apply_retry(struct kw_meta_state *state, const struct kw_meta_record *record,
                         struct kw_meta_record_result *result) {
    struct kw_lock_request request;
    if (!kw_lock_request_read(&request, record->value, record->value_len) || request.op != KW_LOCK_ACQUIRE) return true;
    if (result->code) return false;
    if (result->version) resume(state, record, &request, result);
    return true;
}

void kw_lock_notify_replaced(const struct kw_meta_state *state) {
    const struct kw_lock_event event = {.kind = KW_LOCKS_REPLACED};
    if (state->listener) state->listener(state->listener_ctx, &event);
}

bool kw_lock_session_allows(const struct kw_lock_session *session, uint64_t user) {
    return session->user == user || user == KW_LOCK_ADMIN;
}

bool kw_lock_owns_table(unsigned table) {
    return table == KW_META_LOCKS || table == KW_META_CLAIMS || table == KW_META_SESSIONS;
}

void kw_lock_listen(struct kw_meta_state *state, kw_lock_event_fn *fn, void *ctx) {
    state->listener = fn;
    state->listener_ctx = ctx;
}

/* ---- read-only requests ---- */

static bool has_claim(const struct kw_meta_state *state, const struct kw_lock_request *request) {
    for (unsigned i = 0; i < request->name_count; i++) {
        struct kw_claim claim;
        if (kw_lock_store_read_claim(state, kw_lock_store_claim_id(&request->names[i], &request->owner), &claim))
            return true;
    }
    return false;
}

uint64_t kw_lock_token(const struct kw_meta_state *state, const struct kw_lock_request *request) {
    struct kw_claim claim;
    return kw_lock_store_find_claim(state, &request->names[0], &request->owner, &claim) ? claim.token : 0;
}

static bool has_provisional_grant(const struct kw_meta_state *state, const struct kw_lock_request *request) {
    struct kw_claim claim;
    return kw_lock_store_find_claim(state, &request->names[0], &request->owner, &claim) && claim.token && claim.attempt;
}

bool kw_lock_is_noop(const struct kw_meta_state *state, const struct kw_lock_request *request) {
    struct kw_lock_session session;
    uint64_t queue;
    switch (request->op) {
    case KW_LOCK_CHECK: return !has_provisional_grant(state, request);
    case KW_LOCK_ACQUIRE:
        return request->wait_ms == 0 && !all_free(state, request, &queue) && !has_claim(state, request);
    case KW_LOCK_RENEW:
    case KW_LOCK_RELEASE:
    case KW_LOCK_CANCEL: return !has_claim(state, request);
    case KW_SESSION_KEEP:
    case KW_SESSION_CLOSE: return !kw_lock_store_read_session(state, request->session, &session);
    default: return false;
    }
}
