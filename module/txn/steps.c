/* A step parses its request, checks everything that could make it refuse, and only then writes. */
#include <string.h>

#include "module/server/info.h"
#include "module/txn/steps_internal.h"

enum { TOMBSTONE_MS = 30000, MAX_SAMPLES = 512, MIN_BULK_BYTES = sizeof "$0\r\n\r\n" - 1 };

/* ---- Requests and replies */

kw_text kw_step_take(kw_step *s) {
    kw_text argument = TEXT("");
    s->is_malformed = s->is_malformed || !kw_text_read_bulk(&s->rest, &argument);
    return argument;
}

static uint64_t to_number(kw_step *s, kw_text text, uint64_t max) {
    uint64_t number;
    if (kw_text_to_number(text, max, &number)) return number;
    s->is_malformed = true;
    return 0;
}

kw_list kw_step_take_list(kw_step *s) {
    size_t count = to_number(s, kw_step_take(s), s->rest.length / MIN_BULK_BYTES);
    kw_text *items = kw_arena_alloc(&s->arena, count * sizeof *items);
    for (size_t i = 0; i < count; i++) items[i] = kw_step_take(s);
    return (kw_list){items, count};
}

/* Each name is followed by a space. */
static void parse_flags(kw_step *s, kw_text names) {
    for (size_t before = 0; names.length && names.length != before;) {
        before = names.length;
#define READ_FLAG(name)                                                                                                \
    if (names.length >= sizeof #name && memcmp(names.bytes, #name " ", sizeof #name) == 0) {                           \
        s->flags.name = true;                                                                                          \
        names = kw_text_from(names, sizeof #name);                                                                     \
    }
        KW_STEP_FLAGS(READ_FLAG)
    }
    s->is_malformed |= names.length > 0;
}

static kw_text take_name(kw_step *s) {
    kw_text name = kw_step_take(s);
    s->is_malformed |= name.length == 0 || name.length > KW_MAX_ID_LENGTH || memchr(name.bytes, ' ', name.length);
    return name;
}

static void parse_header(kw_step *s) {
    s->id = take_name(s);
    parse_flags(s, kw_step_take(s));
    s->since_ms = to_number(s, kw_step_take(s), INT64_MAX);
    s->reserve_ms = to_number(s, kw_step_take(s), INT64_MAX);
    s->resp = (int)to_number(s, kw_step_take(s), 3);
    s->is_malformed |= s->resp < 2;
    s->home_slot = (int)to_number(s, kw_step_take(s), KW_SLOTS - 1);
    s->keys = kw_step_take_list(s);
    kw_list numbers = kw_step_take_list(s);
    int *slots = kw_arena_alloc(&s->arena, numbers.count * sizeof *slots);
    for (size_t i = 0; i < numbers.count; i++) slots[i] = (int)to_number(s, numbers.items[i], KW_SLOTS - 1);
    s->slots = slots;
    s->slot_count = numbers.count;
    if (s->flags.repeated) {
        s->ticket = take_name(s);
        s->known_failures = (long long)to_number(s, kw_step_take(s), INT32_MAX);
    }
    if (s->flags.limits_prefetch) s->prefetch_prefix = kw_step_take(s);
    if (s->flags.lists_writes) s->written_keys = to_number(s, kw_step_take(s), INT64_MAX >> KW_RESULT_FLAG_BITS);
    if (s->flags.copies) s->copies = kw_step_take_list(s);
}

void kw_step_status(kw_step *s, const char *status) {
    s->reply.length = 0;
    kw_buffer_bulk(&s->reply, (kw_text){status, strlen(status)});
}

bool kw_step_check(kw_step *s, bool condition, const char *status) {
    if (!condition) kw_step_status(s, status);
    return condition;
}

bool kw_step_check_request(kw_step *s, bool is_valid) {
    if (!is_valid || s->is_malformed || s->rest.length) s->error = TEXT("-ERR invalid step\r\n");
    return !s->error.length;
}

void kw_step_require(kw_step *s, bool succeeded) {
    if (!succeeded && !s->error.length)
        s->error =
            TEXT("-ERR A step of the transaction failed: the node cannot update its locks or unblock a client\r\n");
}

void kw_step_set_fields(kw_step *s, kw_text hash, kw_list pairs) {
    kw_step_require(s, s->error.length || s->server->set_fields(hash, pairs));
}

/* Runs one of the step's own commands, which must succeed. */
static kw_text call(kw_step *s, kw_list argv) {
    kw_text reply = s->error.length ? s->error : s->server->call(&s->arena, argv, 0);
    if (kw_reply_is_error(reply) && !s->error.length)
        s->error =
            kw_arena_join(&s->arena, LIST(TEXT("-ERR A step of the transaction failed: "), kw_text_from(reply, 1)));
    return reply;
}

/* ---- Slots */

/*
 * The node rejects a missing key in a slot that it does not own or is migrating. Unlike EXISTS, this is not a miss.
 * Each step probes at least once, which also shows that the cluster is up, and that the node is still a primary.
 */
bool kw_step_is_local(kw_step *s, int slot) {
    int *probed = &s->probed[slot % KW_PROBED_SLOTS];
    if (*probed == slot + 1 || *probed == -(slot + 1)) return *probed > 0;
    if (s->is_serving && s->server->is_stable(slot)) return true;
    kw_text missing = kw_slot_key(&s->scratch, slot, "tmp:0", TEXT(""));
    kw_text reply = s->server->call(&s->scratch, LIST(TEXT("MEMORY"), TEXT("USAGE"), missing), KW_CALL_READ);
    *probed = kw_reply_is_error(reply) ? -(slot + 1) : slot + 1;
    s->is_serving |= *probed > 0;
    return *probed > 0;
}

bool kw_step_check_local(kw_step *s, int slot) {
    return kw_step_check(s, kw_step_is_local(s, slot), "MOVED");
}

bool kw_step_check_memory(kw_step *s, int slot) {
    if (s->flags.needs_memory && !s->error.length) s->error = s->server->check_memory(&s->arena, slot);
    s->flags.needs_memory = false;
    return !s->error.length;
}

const char *kw_step_enter(kw_step *s) {
    bool reserved = false;
    for (size_t i = 0; i < s->slot_count; i++) {
        /* All tokens share a slot, so each has its own reservation instead. */
        if (!s->flags.has_token || s->slots[i] != kw_text_slot(TEXT(KW_TOKEN_PREFIX)))
            s->server->reserve(s->slots[i], s->since_ms, s->reserve_ms);
        reserved = reserved || s->server->is_reserved(s->slots[i], s->since_ms);
    }
    return s->server->obstacle(reserved);
}

/* ---- Locks */

kw_text kw_lock_hash(kw_step *s, int slot) {
    return kw_slot_key(&s->scratch, slot, "locks", TEXT(""));
}

kw_lock kw_lock_parse(kw_text value) {
    const char *space = value.length ? memchr(value.bytes, ' ', value.length) : NULL;
    if (!space) return (kw_lock){value.length ? value : TEXT(""), TEXT("")};
    size_t length = (size_t)(space - value.bytes);
    return (kw_lock){{value.bytes, length}, kw_text_from(value, length + 1)};
}

kw_lock kw_lock_find(kw_step *s, kw_text key) {
    int slot = kw_text_slot(key);
    return kw_lock_parse(s->server->has_locks(slot) ? s->server->get_field(&s->arena, kw_lock_hash(s, slot), key)
                                                    : TEXT(""));
}

kw_list kw_locks_list(kw_step *s, int slot) {
    return s->server->has_locks(slot) ? s->server->get_fields(&s->scratch, kw_lock_hash(s, slot)) : (kw_list){0};
}

static uint32_t holder_bit(const kw_step *s) {
    return 1U << kw_text_hash(s->id) % 32;
}

void kw_lock_set(kw_step *s, kw_text key, kw_text detail) {
    KW_MODULE_ASSERT(s->id.length > 0 && !s->is_malformed); /* nobody could release the lock */
    kw_text value = kw_arena_join(&s->scratch, LIST(s->id, TEXT(" "), detail));
    int slot = kw_text_slot(key);
    uint32_t *holders = &s->server->node->holders[slot];
    *holders = (s->server->has_locks(slot) ? *holders : 0) | holder_bit(s);
    kw_step_set_fields(s, kw_lock_hash(s, slot), LIST(key, value));
}

/* A client that is blocked in BLMOVE would push to the key without passing the filter again. */
void kw_lock_take(kw_step *s, kw_text key, kw_text detail) {
    kw_step_require(s, s->error.length || s->server->unblock(key, true));
    kw_lock_set(s, key, detail);
}

/*
 * Without an expiry time, the key is also safe from a volatile-* eviction policy. But an allkeys-* policy can evict the
 * lock, which has the only record of that time. A rate limiter's counter would then block its user forever. Such a node
 * only postpones the expiration. A longer transaction then loses the key, as it could through eviction anyway.
 */
void kw_lock_suspend_expiry(kw_step *s, kw_text key, long long at_ms) {
    enum { POSTPONED_MS = 10 * 60 * 1000 };
    bool postpones = s->server->has_evictable_locks();
    long long later_ms = postpones ? s->server->now_ms() + POSTPONED_MS : KW_NO_EXPIRY;
    if (!postpones || later_ms > at_ms) kw_step_require(s, s->error.length || s->server->set_expiry(key, later_ms));
}

static bool check_owner(kw_step *s, kw_text key, kw_lock held) {
    if (kw_step_check(s, held.owner.length == 0 || kw_text_equals(held.owner, s->id), "CONFLICT")) return true;
    kw_buffer_bulk(&s->reply, held.owner);
    kw_buffer_header(&s->reply, ':', kw_step_is_parked(s, kw_text_slot(key), held.owner));
    return false;
}

/* Turns the name of a token into its key prefix. Returns false for any other key. */
static bool is_token(kw_text *key) {
    return kw_text_skip(key, KW_TOKEN_PREFIX);
}

bool kw_prefix_covers(kw_text wide, kw_text narrow) {
    if (narrow.length > wide.length && narrow.bytes[wide.length] == ':') narrow.length = wide.length;
    return wide.length == 0 || kw_text_equals(wide, narrow);
}

static int token_reservation(kw_text prefix) {
    return KW_SLOTS + kw_text_slot(prefix);
}

/* A token excludes the tokens of all wider and narrower prefixes. */
static bool check_token(kw_step *s, kw_text prefix) {
    s->server->reserve(token_reservation(prefix), s->since_ms, s->reserve_ms);
    for (size_t length = 0; length <= prefix.length; length++) {
        bool is_boundary = length == 0 || length == prefix.length || prefix.bytes[length] == ':';
        if (is_boundary && s->server->is_reserved(token_reservation((kw_text){prefix.bytes, length}), s->since_ms))
            return kw_step_check(s, false, "RESERVED");
    }
    kw_list locks = kw_locks_list(s, kw_text_slot(TEXT(KW_TOKEN_PREFIX)));
    for (size_t i = 0; i < locks.count; i += 2) {
        kw_text other = locks.items[i];
        bool overlaps = is_token(&other) && (kw_prefix_covers(prefix, other) || kw_prefix_covers(other, prefix));
        if (overlaps && !check_owner(s, locks.items[i], kw_lock_parse(locks.items[i + 1]))) return false;
    }
    return true;
}

/* A change of the families waits for a transaction's locks, so one that may have checked its watches can finish. */
static bool is_paused(kw_step *s, kw_text key) {
    return s->server->features.is_blocked(key, false) && (s->server->features.is_blocked(key, true) || !s->id.length ||
                                                          !kw_text_equals(kw_lock_find(s, key).owner, s->id));
}

bool kw_step_check_keys(kw_step *s) {
    for (size_t i = 0; i < s->keys.count; i++) {
        kw_text key = s->keys.items[i];
        if (!kw_step_check_local(s, kw_text_slot(key)) || !kw_step_check(s, !is_paused(s, key), "PAUSED")) return false;
        if (is_token(&key) ? !check_token(s, key) : !check_owner(s, key, kw_lock_find(s, key))) return false;
    }
    return true;
}

/* A key that has expired or was evicted under its lock, and which the transaction still has to write. */
typedef struct overdue_key {
    struct overdue_key *next;
    kw_text name;
    long long expiry_ms, temporary_expiry_ms;
    bool must_evict; /* regardless of those times */
} overdue_key;

/* With a list in `overdue`, the key does not expire during this step. The caller must then call expire_overdue(). */
static void restore_expiry(kw_step *s, kw_text key, long long at_ms, overdue_key **overdue) {
    long long soon_ms = overdue ? s->server->now_ms() + 1 : 0;
    /* If the key was evicted under its lock, a deferred INCR must not bring it back without an expiry time. */
    bool is_evicted = overdue && s->server->get_expiry(key) == KW_NO_KEY;
    if (is_evicted || (overdue && at_ms < soon_ms)) {
        overdue_key *added = kw_arena_alloc(&s->arena, sizeof *added);
        *added =
            (overdue_key){*overdue, kw_arena_copy(&s->arena, key), at_ms, is_evicted ? KW_NO_EXPIRY : soon_ms, false};
        *overdue = added;
        at_ms = soon_ms;
    }
    kw_step_require(s, s->server->set_expiry(key, at_ms));
}

/* Takes the name of a lock. See mark_if_locked() in eviction_guard.c. With `overdue`, expire_overdue() evicts the key.
 */
static void evict_if_marked(kw_step *s, kw_text key, overdue_key **overdue) {
    if (!kw_key_skip_tag(&key) || !kw_text_skip(&key, KW_EVICTED_KIND)) return;
    if (!overdue) {
        kw_step_require(s, s->server->evict(key));
        return;
    }
    overdue_key *added = kw_arena_alloc(&s->arena, sizeof *added);
    *added = (overdue_key){*overdue, kw_arena_copy(&s->arena, key), .must_evict = true};
    *overdue = added;
}

/*
 * Otherwise, the next transaction could lock the key within its extra millisecond, and extend it again. A rate
 * limiter's window would then last for as long as its calls keep coming.
 */
static void expire_overdue(kw_step *s, const overdue_key *key) {
    for (; key && !s->error.length; key = key->next) {
        if (key->must_evict)
            kw_step_require(s, s->server->evict(key->name));
        else if (s->server->get_expiry(key->name) == key->temporary_expiry_ms)
            kw_step_require(s, s->server->set_expiry(key->name, key->expiry_ms));
    }
}

/*
 * `locks` is the slot's list. The state must go together with the locks, because a hop runs again if its key is still
 * locked but its result is gone.
 */
static void release_listed(kw_step *s, int slot, kw_list locks, overdue_key **overdue) {
    kw_buffer released = {.arena = &s->scratch};
    kw_step_require(s, s->error.length || s->server->remove(kw_slot_key(&s->scratch, slot, "txn:", s->id)));
    for (size_t i = 0; i < locks.count && !s->error.length; i += 2) {
        kw_text key = locks.items[i];
        kw_lock held = kw_lock_parse(locks.items[i + 1]);
        uint64_t expiry_ms;
        if (!kw_text_equals(held.owner, s->id)) continue;
        kw_buffer_push(&released, key);
        kw_buffer_push(&released, (kw_text){0});
        if (kw_key_is_large_copy(key)) kw_step_require(s, s->server->remove(key));
        evict_if_marked(s, key, overdue);
        (void)kw_lock_skip_mark(&held.detail);
        if (kw_text_skip(&held.detail, "@") && kw_text_to_number(held.detail, INT64_MAX, &expiry_ms))
            restore_expiry(s, key, (long long)expiry_ms, overdue);
        if (is_token(&key)) s->server->reserve(token_reservation(key), s->since_ms, s->reserve_ms);
    }
    if (released.length == 0) return;
    if (s->flags.releases) s->server->reserve(slot, s->since_ms, 0); /* or the next in line would wait for its expiry */
    if (kw_buffer_list(&released).count < locks.count)
        kw_step_set_fields(s, kw_lock_hash(s, slot), kw_buffer_list(&released));
    else
        kw_step_require(s, s->error.length || s->server->remove(kw_lock_hash(s, slot))); /* which is cheaper */
}

void kw_step_release_slot(kw_step *s, int slot) {
    release_listed(s, slot, kw_locks_list(s, slot), NULL);
}

/* Before the commit point: locks all of the request's keys or none. */
static void step_lock(kw_step *s) {
    if (!kw_step_check_request(s, s->keys.count > 0)) return;
    const char *obstacle = kw_step_enter(s);
    if (!kw_step_check(s, !obstacle, obstacle) || !kw_step_check_keys(s) ||
        !kw_step_check_memory(s, kw_text_slot(s->keys.items[0])))
        return;
    for (size_t i = 0; i < s->keys.count; i++) {
        if (s->flags.copies)
            kw_copy_lock_key(s, s->keys.items[i]);
        else
            kw_lock_take(s, s->keys.items[i], TEXT(""));
    }
}

static void step_release(kw_step *s) {
    if (!kw_step_check_request(s, true)) return;
    (void)kw_step_enter(s);
    if (s->flags.home_first && !kw_step_check_local(s, s->home_slot)) return;
    for (size_t i = 0; i < s->slot_count; i++)
        if (kw_step_check_local(s, s->slots[i])) kw_step_release_slot(s, s->slots[i]);
}

/*
 * A recovery passes the slot in which it has seen a lock, and skips the slots of other holders. Otherwise, the cost of
 * many recoveries would be quadratic. The filter can miss an inherited lock, which a later recovery then finds.
 */
static void each_locked_slot(kw_step *s, void (*visit)(kw_step *s, int slot)) {
    if (!kw_step_check_request(s, true)) return;
    uint32_t wanted = s->slot_count == 1 && visit == kw_step_release_slot ? holder_bit(s) : UINT32_MAX;
    for (int slot = 0; slot < KW_SLOTS; slot++) {
        uint32_t holders = s->server->node->holders[slot];
        if (!s->server->has_locks(slot) || (holders && !(holders & wanted) && slot != s->slots[0])) continue;
        if (!kw_step_check_request(s, true) || !kw_step_is_local(s, slot)) continue;
        visit(s, slot);
        kw_arena_reset(&s->scratch);
    }
}

/* ---- Records and recovery */

static long long deadline_ms(const kw_step *s) {
    uint64_t deadline;
    kw_text id = s->id;
    return kw_text_read_number(&id, INT64_MAX / 2, &deadline) ? (long long)deadline : 0;
}

bool kw_step_check_deadline(kw_step *s, int slot) {
    long long now = s->server->now_ms();
    bool has_tombstone = s->server->get_expiry(kw_slot_key(&s->scratch, slot, "ended:", s->id)) != KW_NO_KEY;
    if (kw_step_check(s, now <= deadline_ms(s) && !has_tombstone, "LATE")) return true;
    kw_buffer_header(&s->reply, ':', now);
    return false;
}

/* A volatile-* policy could evict a tombstone that expires. It then gets no expiry, and a later one deletes it. */
static void leave_tombstone(kw_step *s, int slot, kw_text outcome) {
    kw_arena *arena = &s->arena;
    kw_text index = kw_slot_key(arena, slot, "ended:", TEXT("")), tombstone = kw_slot_key(arena, slot, "ended:", s->id);
    long long now = s->server->now_ms(), end = (deadline_ms(s) > now ? deadline_ms(s) : now) + TOMBSTONE_MS;
    kw_text memory = s->server->call(arena, LIST(TEXT("INFO"), TEXT("memory")), KW_CALL_READ);
    if (!kw_reply_is_error(memory) && !kw_info_evicts_volatile_keys(memory)) {
        call(s, LIST(TEXT("SET"), tombstone, outcome, TEXT("PX"), kw_arena_integer(arena, end - now)));
        return;
    }
    kw_text limit = kw_arena_integer(arena, now);
    kw_list expired = kw_reply_strings(
        arena, call(s, LIST(TEXT("ZRANGEBYSCORE"), index, TEXT("0"), limit, TEXT("LIMIT"), TEXT("0"), TEXT("100"))));
    for (size_t i = 0; i < expired.count; i++) {
        call(s, LIST(TEXT("DEL"), expired.items[i]));
        call(s, LIST(TEXT("ZREM"), index, expired.items[i]));
    }
    call(s, LIST(TEXT("SET"), tombstone, outcome));
    call(s, LIST(TEXT("ZADD"), index, kw_arena_integer(arena, end), tombstone));
}

/*
 * After the commit point: locks an undeclared key and returns the lock's nonce. The lock is tentative, because the
 * transaction may have finished by now. The coordinator checks that with a renew step before it runs a hop.
 */
static void step_acquire(kw_step *s) {
    kw_text nonce = kw_step_take(s);
    if (!kw_step_check_request(s, s->keys.count == 1)) return;
    kw_text key = s->keys.items[0];
    const char *obstacle = kw_step_enter(s);
    if (!kw_step_check(s, !obstacle || strcmp(obstacle, "PAUSED") != 0, obstacle) ||
        !kw_step_check_local(s, kw_text_slot(key)))
        return;
    if (s->flags.leaves_tombstone) leave_tombstone(s, kw_text_slot(key), TEXT("GONE"));
    kw_lock held = kw_lock_find(s, key);
    if (!check_owner(s, key, held)) return;
    if (held.owner.length == 0)
        kw_lock_take(s, key, kw_arena_join(&s->arena, LIST(TEXT("?"), nonce)));
    else
        nonce = kw_text_skip(&held.detail, "?") ? held.detail : TEXT("");
    kw_buffer_bulk(&s->reply, nonce);
}

static kw_text record_name(kw_step *s) {
    return kw_slot_key(&s->arena, s->home_slot, "txn:", s->id);
}

static kw_text record_field(kw_step *s, kw_text field) {
    return s->server->get_field(&s->arena, record_name(s), field);
}

/*
 * Shows that the coordinator is alive, and records which transaction it is waiting for, if any. Also reports whether
 * the given hop has already run in the home slot, which happens when another coordinator has broken a deadlock,
 * and how often it is known to have failed.
 */
static void step_renew(kw_step *s) {
    kw_text hop = kw_step_take(s), waits_for = kw_step_take(s);
    if (!kw_step_check_request(s, true) || !kw_step_check_local(s, s->home_slot) ||
        !kw_step_check(s, record_field(s, TEXT("protocol")).bytes, "GONE"))
        return;
    kw_text count = kw_arena_integer(&s->arena, kw_step_get_count(s, record_name(s), TEXT("heartbeat"), 0) + 1);
    kw_step_set_fields(s, record_name(s), LIST(TEXT("heartbeat"), count, TEXT("waits_for"), waits_for));
    kw_buffer_header(&s->reply, ':', record_field(s, hop).bytes != NULL);
    kw_buffer_header(&s->reply, ':', kw_step_share_failures(s, hop));
}

/* Returns the transaction that this one is waiting for, or an empty string. */
static void step_inspect(kw_step *s) {
    if (kw_step_check_request(s, true) && kw_step_check_local(s, s->home_slot))
        kw_buffer_bulk(&s->reply, record_field(s, TEXT("waits_for")));
}

/* Adds the record's protocol and program, followed by the digest and the text of each script. */
static void reply_with_program(kw_step *s) {
    kw_list fields = s->server->get_fields(&s->arena, record_name(s));
    kw_buffer_bulk(&s->reply, record_field(s, TEXT("protocol")));
    kw_buffer_bulk(&s->reply, record_field(s, TEXT("program")));
    for (size_t i = 0; i < fields.count; i += 2) {
        if (fields.items[i].length != KW_SHA1_LENGTH) continue;
        kw_buffer_bulk(&s->reply, fields.items[i]);
        kw_buffer_bulk(&s->reply, fields.items[i + 1]);
    }
}

/* Reports whether the transaction has committed. If it has not, it never will. */
static void step_resolve(kw_step *s) {
    if (!kw_step_check_request(s, true) || !kw_step_check_local(s, s->home_slot)) return;
    if (!record_field(s, TEXT("protocol")).bytes) {
        kw_text tombstone = kw_slot_key(&s->arena, s->home_slot, "ended:", s->id);
        kw_text outcome = kw_reply_string(call(s, LIST(TEXT("GET"), tombstone)));
        if (outcome.length == 0) leave_tombstone(s, s->home_slot, TEXT("ABORTED"));
        kw_step_status(s, kw_text_is(outcome, "GONE") ? "GONE" : "ABORTED");
        return;
    }
    if (s->flags.take_over) leave_tombstone(s, s->home_slot, TEXT("GONE"));
    kw_step_status(s, "COMMITTED");
    /* No heartbeat gets through during a failover. A new primary reports another value, so a recovery starts over. */
    long long heartbeats = kw_step_get_count(s, record_name(s), TEXT("heartbeat"), 0);
    kw_buffer_header(&s->reply, ':', s->server->node->primary_since_ms + heartbeats);
    if (s->flags.take_over) reply_with_program(s);
}

/*
 * Samples the locks of the request's slots, and returns the ID and a slot of each holder. A parked one is listed only
 * if its automatic retry is due, with KW_SLOTS added to the slot.
 */
static void step_sample(kw_step *s) {
    kw_table holders = {0};
    for (size_t i = 0; i < s->slot_count && kw_step_check_request(s, true); i++) {
        if (!kw_step_is_local(s, s->slots[i])) continue;
        kw_list argv = LIST(TEXT("HRANDFIELD"), kw_lock_hash(s, s->slots[i]), TEXT("16"), TEXT("WITHVALUES"));
        kw_list locks = kw_reply_strings(&s->scratch, s->server->call(&s->scratch, argv, KW_CALL_READ));
        for (size_t at = 1; at < locks.count && holders.count < MAX_SAMPLES; at += 2) {
            kw_text owner = kw_lock_parse(locks.items[at]).owner;
            if (kw_table_get(&holders, owner)) continue;
            bool is_parked = kw_step_is_parked(s, s->slots[i], owner);
            if (is_parked && !kw_step_is_retry_due(s, s->slots[i], owner)) continue;
            (void)kw_table_put(&holders, &s->arena, owner, sizeof owner);
            kw_buffer_bulk(&s->reply, owner);
            kw_buffer_header(&s->reply, ':', s->slots[i] + (is_parked ? KW_SLOTS : 0));
        }
    }
}

/* ---- Commands */

kw_keys kw_step_keys_of(kw_step *s, const kw_command_info *command, kw_list argv) {
    long long argc = (long long)argv.count;
    if (!command || !kw_command_accepts(command, argc)) return (kw_keys){0};
    size_t *positions = kw_arena_alloc(&s->scratch, argv.count * sizeof *positions), count = 0;
    if (command->has_movable_keys) {
        int found = s->server->find_keys(argv, positions);
        if (found == KW_UNKNOWN_KEYS) return (kw_keys){.are_unknown = true};
        count = (size_t)found;
    } else if (command->first_key > 0 && command->key_step > 0) {
        long long last = command->last_key < 0 ? argc + command->last_key : command->last_key;
        for (long long at = command->first_key; at <= last && at < argc; at += command->key_step)
            positions[count++] = (size_t)at;
    }
    /* The server lists a destination last. */
    for (size_t i = count; i > 1 && positions[i - 1] < positions[i - 2]; i--) {
        size_t later = positions[i - 2];
        positions[i - 2] = positions[i - 1];
        positions[i - 1] = later;
    }
    kw_text *names = kw_arena_alloc(&s->scratch, count * sizeof *names);
    for (size_t i = 0; i < count; i++) names[i] = argv.items[positions[i]];
    /* A shard channel is not a key, so no family applies to it. cluster/txn/program.c declares the same name. */
    if (count == 1 && kw_text_is(argv.items[0], "spublish"))
        names[0] = kw_slot_key(&s->scratch, kw_text_slot(names[0]), "channels", TEXT(""));
    return (kw_keys){{names, count}, positions, false};
}

bool kw_keys_share_slot(kw_list keys) {
    for (size_t i = 1; i < keys.count; i++)
        if (kw_text_slot(keys.items[i]) != kw_text_slot(keys.items[0])) return false;
    return true;
}

kw_text kw_step_run_command(kw_step *s, kw_list argv, bool writes) {
    const kw_command_info *command = argv.count ? s->server->describe(argv) : NULL;
    if (!command) return argv.count ? TEXT("-ERR unknown command\r\n") : TEXT("-ERR invalid frame\r\n");
    if (command->is_from_module && !s->secret.length) return KW_NEEDS_SCRIPT;
    kw_keys keys = kw_step_keys_of(s, command, argv);
    if (keys.are_unknown) return KW_UNKNOWN_KEYS_ERROR;
    if (!kw_keys_share_slot(keys.names)) /* the servers handle this case differently */
        return TEXT("-CROSSSLOT Keys in request don't hash to the same slot\r\n");
    unsigned flags = KW_CALL_CLIENT | (s->resp == 3 ? KW_CALL_RESP3 : 0) | (writes ? 0 : KW_CALL_READ);
    return s->server->call(&s->scratch, argv, flags);
}

/* ---- Batches. A request has the slot and the frame of each command. */

static kw_list take_commands(kw_step *s) {
    kw_list commands = kw_step_take_list(s);
    s->is_malformed |= commands.count % 2 != 0;
    for (size_t i = 0; i < commands.count; i += 2) (void)to_number(s, commands.items[i], KW_SLOTS - 1);
    return commands;
}

/* Skips the commands whose slots are in `finished`, if any. A zero stands for such a reply. */
static void run_commands(kw_step *s, kw_list commands, bool writes, const kw_table *finished) {
    for (size_t i = 0; i < commands.count && !s->error.length; i += 2) {
        kw_text frame = commands.items[i + 1];
        if (finished && kw_table_get(finished, commands.items[i]))
            kw_buffer_header(&s->reply, ':', 0);
        else if (frame.length > 0 && frame.bytes[0] == '*')
            kw_buffer_bulk(&s->reply, kw_step_run_command(s, kw_reply_strings(&s->scratch, frame), writes));
        else
            kw_buffer_bulk(&s->reply, frame); /* the proxy has determined this reply in advance */
        kw_arena_reset(&s->scratch);
    }
}

/* Runs one shard's part of a read without locks. The coordinator is watching the keys. */
static void step_read(kw_step *s) {
    kw_list commands = take_commands(s);
    if (kw_step_check_request(s, true) && kw_step_check_keys(s) && kw_step_check_uncommitted(s))
        run_commands(s, commands, false, NULL);
}

/* The lock on the record lets the sweeper find it, and keeps a key-by-key migration away from the slot. */
void kw_step_commit_batch(kw_step *s, kw_text frames) {
    kw_text record = record_name(s), protocol = s->resp == 3 ? TEXT("batch3") : TEXT("batch2");
    kw_step_set_fields(s, record, LIST(TEXT("protocol"), protocol, TEXT("program"), frames));
    kw_lock_set(s, record, TEXT(""));
    for (size_t i = 0; i < s->slot_count && s->reserve_ms; i++) s->server->reserve(s->slots[i], s->since_ms, 0);
}

/* Runs the home shard's commands if none of their keys is locked, and commits if other shards hold locks. */
static void step_begin(kw_step *s) {
    kw_list commands = take_commands(s);
    kw_text others = kw_step_take(s);
    bool distributed = s->flags.distributed;
    if (!kw_step_check_request(s, true)) return;
    const char *obstacle = kw_step_enter(s);
    if (!kw_step_check(s, !obstacle || (!distributed && strcmp(obstacle, "RESERVED") != 0), obstacle) ||
        !kw_step_check_local(s, s->home_slot) || !kw_step_check_keys(s) ||
        (distributed && !kw_step_check_deadline(s, s->home_slot)) || !kw_step_check_memory(s, s->home_slot) ||
        !kw_step_check_uncommitted(s))
        return;
    if (distributed) kw_step_commit_batch(s, others);
    run_commands(s, commands, s->flags.writes, NULL);
}

static bool holds_listed(const kw_step *s, kw_list locks, kw_text key) {
    for (size_t i = 0; i < locks.count; i += 2)
        if (kw_text_equals(locks.items[i], key)) return kw_text_equals(kw_lock_parse(locks.items[i + 1]).owner, s->id);
    return false;
}

/*
 * Releases a participant's locks and runs its commands. The request has one key of each slot. The commands of a slot
 * whose locks are gone have already run.
 */
static void step_apply(kw_step *s) {
    kw_list commands = take_commands(s);
    kw_table finished = {0};
    int lowest = KW_SLOTS; /* of the others, so that all coordinators count the attempts in the same slot */
    if (!kw_step_check_request(s, true)) return;
    for (size_t i = 0; i < s->keys.count; i++)
        if (!kw_step_check_local(s, kw_text_slot(s->keys.items[i]))) return;
    kw_list *locks = kw_arena_alloc(&s->arena, s->keys.count * sizeof *locks);
    for (size_t i = 0; i < s->keys.count; i++) {
        int slot = kw_text_slot(s->keys.items[i]);
        locks[i] = kw_locks_list(s, slot);
        if (!holds_listed(s, locks[i], s->keys.items[i]))
            (void)kw_table_put(&finished, &s->arena, kw_arena_integer(&s->arena, slot), sizeof(kw_text));
        else if (slot < lowest)
            lowest = slot;
    }
    if (lowest < KW_SLOTS && !kw_step_check_attempt(s, lowest)) return;
    overdue_key *overdue = NULL;
    s->flags.releases = true;
    for (size_t i = 0; i < s->keys.count; i++) release_listed(s, kw_text_slot(s->keys.items[i]), locks[i], &overdue);
    run_commands(s, commands, true, &finished);
    expire_overdue(s, overdue);
}

/* ---- Interface */

void kw_step_free(kw_step *s) {
    kw_arena arena = s->arena; /* which holds the step */
    atomic_store_explicit(&s->server->node->running, 0, memory_order_relaxed);
    kw_arena_clear(&s->scratch);
    kw_arena_clear(&arena);
}

static kw_step *end_unless(kw_step *s, bool has_paused) {
    KW_MODULE_ASSERT(!has_paused || (s->hop && s->secret.length)); /* only a script can resume it */
    if (has_paused) return s;
    if (s->error.length)
        s->server->reply(s->error);
    else
        s->server->reply_string(kw_buffer_contents(&s->reply));
    kw_step_free(s);
    return NULL;
}

kw_step *kw_step_start(const kw_step_server *server, kw_text request, kw_text secret) {
    static const struct {
        const char *name;
        void (*run)(kw_step *s);
        void (*run_in_slot)(kw_step *s, int slot); /* instead, for each of the node's slots that has locks */
    } steps[] = {
        {"lock", .run = step_lock},
        {"begin", .run = step_begin},
        {"apply", .run = step_apply},
        {"release", .run = step_release},
        {"read", .run = step_read},
        {"acquire", .run = step_acquire},
        {"renew", .run = step_renew},
        {"inspect", .run = step_inspect},
        {"resolve", .run = step_resolve},
        {"sample", .run = step_sample},
        {"read-part", .run = kw_large_read_part},
        {"write-part", .run = kw_large_write_part},
        {"purge", .run_in_slot = kw_step_release_slot}, /* for a transaction that has no record, or is aborted */
        {"park", .run_in_slot = kw_slot_park},
        {"unpark", .run_in_slot = kw_slot_unpark},
        {"retry", .run_in_slot = kw_slot_retry},
        {"retry-once", .run_in_slot = kw_slot_retry_once},
        {"list", .run_in_slot = kw_slot_list},
    };
    kw_arena arena = {0};
    kw_step *s = kw_arena_alloc(&arena, sizeof *s);
    *s = (kw_step){.server = server, .arena = arena, .secret = secret, .reply.arena = &s->arena};
    s->rest = secret.length ? kw_arena_copy(&s->arena, request) : request;
    kw_text name = kw_step_take(s);
    parse_header(s);
    kw_step_status(s, "OK");
    for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
        if (!kw_text_is(name, steps[i].name)) continue;
        if (steps[i].run)
            steps[i].run(s);
        else
            each_locked_slot(s, steps[i].run_in_slot);
        return end_unless(s, false);
    }
    return end_unless(s, kw_hop_start(s, name));
}

kw_step *kw_step_resume(kw_step *s, kw_list args) {
    return end_unless(s, kw_hop_resume(s->hop, args));
}
