/*
 * Stores lock state in three tables, and validates those of a snapshot:
 *
 *   locks     name -> the fields of struct kw_lock
 *   claims    u64 ID -> the fields of struct kw_claim, [u8 0, standby sessions], u8 owner length, owner, name
 *   sessions  u64 ID -> the fields of struct kw_lock_session
 *
 * A claim or session has the version of its last request or renewal. Updating list links does not change it.
 */
#include <string.h>

#include "base/alloc.h"
#include "meta/locks/state/lock_internal.h"
#include "meta/state/varint_fields.h"
#include "raft/pages/bytes.h"
#include "raft/pages/hash.h"

enum { ID_SIZE = 8, SEED = 0x6c6f636b /* "lock" */ };

#define AT(member) offsetof(struct kw_claim, member)
static const struct kw_varint_fields claim_layout = {
    16,
    {AT(token), AT(kind), AT(limit), AT(ttl_ms), AT(wait_ms), AT(count), AT(prev), AT(next), AT(sibling), AT(session),
     AT(older), AT(newer), AT(request_id[0]), AT(request_id[1]), AT(lead), AT(attempt)},
};
static const struct kw_varint_fields standby_layout = {
    KW_CLAIM_STANDBY_MAX,
    {AT(standby[0]), AT(standby[1]), AT(standby[2]), AT(standby[3]), AT(standby[4]), AT(standby[5]), AT(standby[6])}};
#undef AT
#define AT(member) offsetof(struct kw_lock, member)
static const struct kw_varint_fields lock_layout = {
    6, {AT(kind), AT(holders), AT(first_holder), AT(waiters), AT(first_waiter), AT(last_waiter)}};
#undef AT
#define AT(member) offsetof(struct kw_lock_session, member)
static const struct kw_varint_fields session_layout = {5, {AT(ttl_ms), AT(claims), AT(newest), AT(standby), AT(user)}};
#undef AT

/* ---- reading ---- */

uint64_t kw_lock_store_claim_id(const struct kw_arg *name, const struct kw_arg *owner) {
    uint64_t id = kw_pages_hash(owner->data, owner->len, kw_pages_hash(name->data, name->len, SEED));
    return id ? id : 1;
}

struct kw_arg kw_lock_store_claim_name(const struct kw_claim *claim) {
    return (struct kw_arg){claim->name, claim->name_len};
}

static struct kw_arg claim_owner(const struct kw_claim *claim) {
    return (struct kw_arg){claim->owner, claim->owner_len};
}

bool kw_lock_store_claim_is(const struct kw_claim *claim, const struct kw_arg *name, const struct kw_arg *owner) {
    return kw_bytes_equal(name, claim->name, claim->name_len) && kw_bytes_equal(owner, claim->owner, claim->owner_len);
}

/* This and the next two decode a table record, and return false if it is malformed. */
static bool claim_decode(struct kw_claim *claim, const struct kw_pages_table_item *item) {
    struct kw_reader reader = kw_reader_of(item->value, item->value_len);
    kw_varint_fields_read(&reader, &claim_layout, claim);
    memset(claim->standby, 0, sizeof(claim->standby));
    claim->owner_len = (size_t)kw_reader_number(&reader, 1);
    if (claim->owner_len == 0) {
        kw_varint_fields_read(&reader, &standby_layout, claim);
        claim->owner_len = (size_t)kw_reader_number(&reader, 1);
    }
    const unsigned char *owner = kw_reader_take(&reader, claim->owner_len);
    claim->name_len = kw_reader_left(&reader);
    bool fits = !reader.bad && item->key_len == ID_SIZE && claim->owner_len > 0 && claim->name_len > 0 &&
                claim->owner_len <= KW_LOCK_OWNER_MAX && claim->name_len <= KW_LOCK_NAME_MAX;
    if (!fits) return false;
    memcpy(claim->owner, owner, claim->owner_len);
    memcpy(claim->name, reader.at, claim->name_len);
    claim->id = kw_get64(item->key);
    claim->version = item->version;
    return true;
}

static bool lock_decode(struct kw_lock *lock, const struct kw_pages_table_item *item) {
    struct kw_reader reader = kw_reader_of(item->value, item->value_len);
    kw_varint_fields_read(&reader, &lock_layout, lock);
    return !reader.bad && kw_reader_left(&reader) == 0;
}

static bool lock_session_decode(struct kw_lock_session *session, uint64_t *id, const struct kw_pages_table_item *item) {
    struct kw_reader reader = kw_reader_of(item->value, item->value_len);
    kw_varint_fields_read(&reader, &session_layout, session);
    session->version = item->version;
    if (item->key_len != ID_SIZE) return false;
    *id = kw_get64(item->key);
    return !reader.bad && kw_reader_left(&reader) == 0;
}

static bool find_id(const struct kw_meta_state *state, enum kw_meta_table table, uint64_t id,
                    struct kw_pages_table_item *item) {
    unsigned char key[ID_SIZE];
    kw_put64(key, id);
    return kw_pages_table_get(state->tables[table], key, sizeof(key), item);
}

bool kw_lock_store_read_claim(const struct kw_meta_state *state, uint64_t id, struct kw_claim *claim) {
    struct kw_pages_table_item item;
    if (!find_id(state, KW_META_CLAIMS, id, &item)) return false;
    bool ok = claim_decode(claim, &item);
    KW_ASSERT(ok);
    return true;
}

void kw_lock_store_load_claim(const struct kw_meta_state *state, uint64_t id, struct kw_claim *claim) {
    bool found = kw_lock_store_read_claim(state, id, claim);
    KW_ASSERT(found);
}

bool kw_lock_store_find_claim(const struct kw_meta_state *state, const struct kw_arg *name, const struct kw_arg *owner,
                              struct kw_claim *claim) {
    return kw_lock_store_read_claim(state, kw_lock_store_claim_id(name, owner), claim) &&
           kw_lock_store_claim_is(claim, name, owner);
}

bool kw_lock_store_read(const struct kw_meta_state *state, const struct kw_arg *name, struct kw_lock *lock) {
    struct kw_pages_table_item item;
    *lock = (struct kw_lock){0};
    if (!kw_pages_table_get(state->tables[KW_META_LOCKS], name->data, name->len, &item)) return false;
    bool ok = lock_decode(lock, &item);
    KW_ASSERT(ok);
    return true;
}

bool kw_lock_store_read_session(const struct kw_meta_state *state, uint64_t id, struct kw_lock_session *session) {
    struct kw_pages_table_item item;
    if (!find_id(state, KW_META_SESSIONS, id, &item)) return false;
    bool ok = lock_session_decode(session, &id, &item);
    KW_ASSERT(ok);
    return true;
}

bool kw_lock_store_next_claim(const struct kw_meta_state *state, uint64_t *cursor, struct kw_claim *claim) {
    struct kw_pages_table_item item;
    return kw_pages_table_next(state->tables[KW_META_CLAIMS], cursor, &item) && claim_decode(claim, &item);
}

bool kw_lock_store_next(const struct kw_meta_state *state, uint64_t *cursor, struct kw_arg *name,
                        struct kw_lock *lock) {
    struct kw_pages_table_item item;
    if (!kw_pages_table_next(state->tables[KW_META_LOCKS], cursor, &item)) return false;
    *name = (struct kw_arg){item.key, item.key_len};
    return lock_decode(lock, &item);
}

bool kw_lock_store_next_session(const struct kw_meta_state *state, uint64_t *cursor, uint64_t *id,
                                struct kw_lock_session *session) {
    struct kw_pages_table_item item;
    return kw_pages_table_next(state->tables[KW_META_SESSIONS], cursor, &item) &&
           lock_session_decode(session, id, &item);
}

/* ---- writing ---- */

static void put_id(struct kw_meta_state *state, enum kw_meta_table table, uint64_t id, uint64_t version) {
    unsigned char key[ID_SIZE];
    kw_put64(key, id);
    kw_pages_table_put(state->tables[table], key, sizeof(key), state->scratch.data, state->scratch.len, version);
}

void kw_lock_store_delete_record(struct kw_meta_state *state, enum kw_meta_table table, uint64_t id) {
    unsigned char key[ID_SIZE];
    kw_put64(key, id);
    bool found = kw_pages_table_delete(state->tables[table], key, sizeof(key));
    KW_ASSERT(found);
}

void kw_lock_store_write_claim(struct kw_meta_state *state, const struct kw_claim *claim) {
    static const uint64_t no_standby[KW_CLAIM_STANDBY_MAX];
    kw_str_clear(&state->scratch);
    kw_varint_fields_write(&state->scratch, &claim_layout, claim);
    if (memcmp(claim->standby, no_standby, sizeof(no_standby)) != 0) {
        kw_str_append_number(&state->scratch, 1, 0);
        kw_varint_fields_write(&state->scratch, &standby_layout, claim);
    }
    kw_str_append_number(&state->scratch, 1, claim->owner_len);
    kw_str_append(&state->scratch, claim->owner, claim->owner_len);
    kw_str_append(&state->scratch, claim->name, claim->name_len);
    put_id(state, KW_META_CLAIMS, claim->id, claim->version);
}

void kw_lock_store_reissue_tokens(struct kw_meta_state *state, uint64_t delta) {
    /* A write can move records, so collect the IDs first. */
    uint64_t *ids = kw_calloc(kw_pages_table_count(state->tables[KW_META_CLAIMS]) + 1, sizeof(*ids));
    struct kw_claim claim;
    size_t count = 0;
    for (uint64_t cursor = 0; kw_lock_store_next_claim(state, &cursor, &claim);) ids[count++] = claim.id;
    for (size_t i = 0; i < count; i++) {
        kw_lock_store_load_claim(state, ids[i], &claim);
        claim.version += delta;
        if (claim.token) claim.token += delta;
        kw_lock_store_write_claim(state, &claim);
    }
    kw_free(ids);
}

void kw_lock_store_set_claim_field(struct kw_meta_state *state, uint64_t id, size_t member, uint64_t value) {
    KW_ASSERT(member + sizeof(value) <= offsetof(struct kw_claim, name_len));
    struct kw_claim claim;
    kw_lock_store_load_claim(state, id, &claim);
    memcpy((char *)&claim + member, &value, sizeof(value));
    kw_lock_store_write_claim(state, &claim);
}

void kw_lock_store_write(struct kw_meta_state *state, const struct kw_arg *name, const struct kw_lock *lock) {
    struct kw_pages_table *table = state->tables[KW_META_LOCKS];
    if (lock->holders + lock->waiters == 0) {
        kw_pages_table_delete(table, name->data, name->len);
        return;
    }
    kw_str_clear(&state->scratch);
    kw_varint_fields_write(&state->scratch, &lock_layout, lock);
    kw_pages_table_put(table, name->data, name->len, state->scratch.data, state->scratch.len, state->clock);
}

void kw_lock_store_write_session(struct kw_meta_state *state, uint64_t id, const struct kw_lock_session *session) {
    kw_str_clear(&state->scratch);
    kw_varint_fields_write(&state->scratch, &session_layout, session);
    put_id(state, KW_META_SESSIONS, id, session->version);
}

/*
 * ---- snapshot validation
 * Validates the lock state of a snapshot: every list is intact, and each claim is in exactly one. Each list is walked
 * from its lock, and each claim must point back to that lock and its predecessor. If the lists then hold as many claims
 * as the table, no claim is missing or duplicated.
 */

static bool claim_is_valid(const struct kw_claim *claim) {
    struct kw_arg name = kw_lock_store_claim_name(claim), owner = claim_owner(claim);
    bool waits = claim->token == 0;
    return claim->id == kw_lock_store_claim_id(&name, &owner) && claim->token <= claim->version && claim->count > 0 &&
           claim->kind <= KW_LOCK_COUNTING && (claim->kind == KW_LOCK_COUNTING) == (claim->limit > 0) &&
           waits == (claim->wait_ms > 0) && (waits || claim->attempt != 0 || claim->sibling == 0) &&
           (waits && claim->sibling != 0) == (claim->lead != 0);
}

/* Checks that the ring of a multi-lock wait is closed and belongs to one owner and one request. */
static bool ring_is_valid(const struct kw_meta_state *state, const struct kw_claim *of) {
    struct kw_claim claim;
    uint64_t id = of->sibling;
    for (unsigned i = 1; i <= KW_LOCK_NAMES_MAX && id; i++) {
        if (id == of->id) return i > 1;
        if (!kw_lock_store_read_claim(state, id, &claim) || claim.token || claim.version != of->version) return false;
        if (claim.lead != of->lead) return false;
        if (claim.owner_len != of->owner_len || memcmp(claim.owner, of->owner, of->owner_len) != 0) return false;
        id = claim.sibling;
    }
    return of->sibling == 0;
}

/* Validates each claim on its own, and counts the claims that belong to a session. */
static bool check_claims(const struct kw_meta_state *state, uint64_t *in_sessions) {
    struct kw_pages_table_item item;
    struct kw_claim claim;
    *in_sessions = 0;
    for (uint64_t cursor = 0; kw_pages_table_next(state->tables[KW_META_CLAIMS], &cursor, &item);) {
        if (!claim_decode(&claim, &item) || !claim_is_valid(&claim)) return false;
        *in_sessions += claim.session != 0;
    }
    return true;
}

/* Validates a lock's queue if `waits` is set, and otherwise its holder list. */
static bool list_is_valid(const struct kw_meta_state *state, const struct kw_arg *name, const struct kw_lock *lock,
                          bool waits) {
    uint64_t id = waits ? lock->first_waiter : lock->first_holder, prev = 0;
    for (uint64_t left = waits ? lock->waiters : lock->holders; left > 0; left--) {
        struct kw_claim claim;
        if (!kw_lock_store_read_claim(state, id, &claim) || claim.prev != prev || (claim.token == 0) != waits)
            return false;
        if (claim.name_len != name->len || memcmp(claim.name, name->data, name->len) != 0) return false;
        if (waits ? !ring_is_valid(state, &claim) : claim.kind != lock->kind) return false;
        prev = id;
        id = claim.next;
    }
    return id == 0 && (!waits || prev == lock->last_waiter);
}

static bool check_locks(const struct kw_meta_state *state, uint64_t *in_lists) {
    struct kw_pages_table_item item;
    struct kw_lock lock;
    *in_lists = 0;
    for (uint64_t cursor = 0; kw_pages_table_next(state->tables[KW_META_LOCKS], &cursor, &item);) {
        struct kw_arg name = {item.key, item.key_len};
        if (!lock_decode(&lock, &item) || lock.holders + lock.waiters == 0) return false;
        if (lock.holders > 1 && lock.kind == KW_LOCK_EXCLUSIVE) return false;
        if (lock.holders == 0 && lock.kind != 0) return false;
        if (!list_is_valid(state, &name, &lock, false) || !list_is_valid(state, &name, &lock, true)) return false;
        *in_lists += lock.holders + lock.waiters;
    }
    return true;
}

static bool session_is_valid(const struct kw_meta_state *state, uint64_t of, const struct kw_lock_session *session) {
    uint64_t id = session->newest, newer = 0;
    for (uint64_t left = session->claims; left > 0; left--) {
        struct kw_claim claim;
        if (!kw_lock_store_read_claim(state, id, &claim) || claim.session != of || claim.newer != newer) return false;
        newer = id;
        id = claim.older;
    }
    return id == 0;
}

static bool check_sessions(const struct kw_meta_state *state, uint64_t *in_sessions) {
    struct kw_pages_table_item item;
    struct kw_lock_session session;
    uint64_t id;
    *in_sessions = 0;
    for (uint64_t cursor = 0; kw_pages_table_next(state->tables[KW_META_SESSIONS], &cursor, &item);) {
        if (!lock_session_decode(&session, &id, &item) || id == 0 || id > session.version) return false;
        if (!session_is_valid(state, id, &session)) return false;
        *in_sessions += session.claims;
    }
    return true;
}

bool kw_lock_store_is_valid(const struct kw_meta_state *state) {
    uint64_t of_sessions, in_sessions, in_lists;
    return check_claims(state, &of_sessions) && check_locks(state, &in_lists) && check_sessions(state, &in_sessions) &&
           in_lists == kw_pages_table_count(state->tables[KW_META_CLAIMS]) && in_sessions == of_sessions;
}
