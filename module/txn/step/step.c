/* A step parses its request, checks everything that could make it refuse, and only then writes. */
#include <string.h>

#include "cluster/locked_slot.h"
#include "module/server/info.h"
#include "module/txn/emulator/large_value.h"
#include "module/txn/hop/hop.h"
#include "module/txn/hop/key_copy.h"
#include "module/txn/locks/parking.h"
#include "module/txn/step/step.h"

enum { TOMBSTONE_MS = 30000, MAX_SAMPLES = 512, MIN_BULK_BYTES = sizeof("$0\r\n\r\n") - 1 };

/* ---- Requests and replies */

struct kw_text kw_step_take(struct kw_step *s) {
    struct kw_text argument = TEXT("");
    s->is_malformed = s->is_malformed || !kw_reply_read_bulk(&s->rest, &argument);
    return argument;
}

static uint64_t to_number(struct kw_step *s, struct kw_text text, uint64_t max) {
    uint64_t number;
    if (kw_text_to_number(text, max, &number)) return number;
    s->is_malformed = true;
    return 0;
}

struct kw_text_list kw_step_take_list(struct kw_step *s) {
    size_t count = to_number(s, kw_step_take(s), s->rest.len / MIN_BULK_BYTES);
    struct kw_text *items = kw_arena_alloc(&s->arena, count * sizeof(*items));
    for (size_t i = 0; i < count; i++) items[i] = kw_step_take(s);
    return (struct kw_text_list){items, count};
}

/* Each name is followed by a space. */
static void parse_flags(struct kw_step *s, struct kw_text names) {
    for (size_t before = 0; names.len && names.len != before;) {
        before = names.len;
#define READ_FLAG(name)                                                                                                \
    if (names.len >= sizeof(#name) && memcmp(names.data, #name " ", sizeof(#name)) == 0) {                             \
        s->flags.name = true;                                                                                          \
        names = kw_text_from(names, sizeof(#name));                                                                    \
    }
        KW_STEP_FLAGS(READ_FLAG)
    }
    s->is_malformed |= names.len > 0;
}

static struct kw_text take_name(struct kw_step *s) {
    struct kw_text name = kw_step_take(s);
    s->is_malformed |= name.len == 0 || name.len > KW_MAX_ID_LEN || memchr(name.data, ' ', name.len);
    return name;
}

static void parse_header(struct kw_step *s) {
    s->id = take_name(s);
    parse_flags(s, kw_step_take(s));
    s->since_ms = to_number(s, kw_step_take(s), INT64_MAX);
    s->reserve_ms = to_number(s, kw_step_take(s), INT64_MAX);
    s->resp = (int)to_number(s, kw_step_take(s), 3);
    s->is_malformed |= s->resp < 2;
    s->home_slot = (int)to_number(s, kw_step_take(s), KW_SLOT_COUNT - 1);
    s->keys = kw_step_take_list(s);
    struct kw_text_list numbers = kw_step_take_list(s);
    int *slots = kw_arena_alloc(&s->arena, numbers.count * sizeof(*slots));
    for (size_t i = 0; i < numbers.count; i++) slots[i] = (int)to_number(s, numbers.items[i], KW_SLOT_COUNT - 1);
    s->slots = slots;
    s->slot_count = numbers.count;
    if (s->flags.repeated) {
        s->ticket = take_name(s);
        s->known_failures = (long long)to_number(s, kw_step_take(s), INT32_MAX);
    }
    if (s->flags.limits_prefetch) s->prefetch_prefix = kw_step_take(s);
    if (s->flags.lists_writes) s->written_keys = to_number(s, kw_step_take(s), INT64_MAX >> KW_RESULT_FLAG_BITS);
    if (s->flags.checks_waiters) s->queues = kw_step_take_list(s);
    if (s->flags.copies) s->copies = kw_step_take_list(s);
}

void kw_step_status(struct kw_step *s, const char *status) {
    s->reply.len = 0;
    kw_builder_bulk(&s->reply, (struct kw_text){status, strlen(status)});
}

bool kw_step_check(struct kw_step *s, bool condition, const char *status) {
    if (!condition) kw_step_status(s, status);
    return condition;
}

bool kw_step_check_request(struct kw_step *s, bool is_valid) {
    if (!is_valid || s->is_malformed || s->rest.len) s->error = TEXT("-ERR invalid step\r\n");
    return !s->error.len;
}

void kw_step_require(struct kw_step *s, bool succeeded) {
    if (!succeeded && !s->error.len)
        s->error =
            TEXT("-ERR A step of the transaction failed: the node cannot update its locks or unblock a client\r\n");
}

void kw_step_set_fields(struct kw_step *s, struct kw_text hash, struct kw_text_list pairs) {
    kw_step_require(s, s->error.len || s->server->set_fields(hash, pairs));
}

long long kw_step_get_count(struct kw_step *s, struct kw_text hash, struct kw_text field, long long otherwise) {
    uint64_t number;
    return kw_text_to_number(s->server->get_field(&s->scratch, hash, field), INT32_MAX, &number) ? (long long)number
                                                                                                 : otherwise;
}

/* Runs one of the step's own commands, which must succeed. */
static struct kw_text call(struct kw_step *s, struct kw_text_list argv) {
    struct kw_text reply = s->error.len ? s->error : s->server->call(&s->arena, argv, 0);
    if (kw_reply_is_error(reply) && !s->error.len)
        s->error =
            kw_arena_join(&s->arena, LIST(TEXT("-ERR A step of the transaction failed: "), kw_text_from(reply, 1)));
    return reply;
}

/* ---- Slots */

/*
 * The node rejects a missing key in a slot that it does not own or is migrating. Unlike EXISTS, this is not a miss.
 * Each step probes at least once, which also shows that the cluster is up, and that the node is still a primary.
 */
bool kw_step_is_local(struct kw_step *s, int slot) {
    int *probed = &s->probed[slot % KW_PROBED_SLOTS];
    if (*probed == slot + 1 || *probed == -(slot + 1)) return *probed > 0;
    if (s->is_serving && s->server->is_stable(slot)) return true;
    struct kw_text missing = kw_key_internal_name(&s->scratch, slot, "tmp:0", TEXT(""));
    struct kw_text reply = s->server->call(&s->scratch, LIST(TEXT("MEMORY"), TEXT("USAGE"), missing), KW_CALL_READ);
    *probed = kw_reply_is_error(reply) ? -(slot + 1) : slot + 1;
    s->is_serving |= *probed > 0;
    return *probed > 0;
}

bool kw_step_check_local(struct kw_step *s, int slot) {
    return kw_step_check(s, kw_step_is_local(s, slot), "MOVED");
}

bool kw_step_check_memory(struct kw_step *s, int slot) {
    if (s->flags.needs_memory && !s->error.len) s->error = s->server->check_memory(&s->arena, slot);
    s->flags.needs_memory = false;
    return !s->error.len;
}

const char *kw_step_enter(struct kw_step *s) {
    bool reserved = false;
    for (size_t i = 0; i < s->slot_count; i++) {
        /* All tokens share a slot, so each has its own reservation instead. */
        if (!s->flags.has_token || s->slots[i] != kw_key_slot(TEXT(KW_TOKEN_PREFIX)))
            s->server->reserve(s->slots[i], s->since_ms, s->reserve_ms);
        reserved = reserved || s->server->is_reserved(s->slots[i], s->since_ms);
    }
    return s->server->obstacle(reserved);
}

/* ---- Locks */

struct kw_text kw_step_lock_hash(struct kw_step *s, int slot) {
    return kw_key_internal_name(&s->scratch, slot, "locks", TEXT(""));
}

struct kw_step_lock kw_step_lock_parse(struct kw_text value) {
    const char *space = value.len ? memchr(value.data, ' ', value.len) : NULL;
    if (!space) return (struct kw_step_lock){value.len ? value : TEXT(""), TEXT("")};
    size_t length = (size_t)(space - value.data);
    return (struct kw_step_lock){{value.data, length}, kw_text_from(value, length + 1)};
}

struct kw_step_lock kw_step_lock_find(struct kw_step *s, struct kw_text key) {
    int slot = kw_key_slot(key);
    return kw_step_lock_parse(
        s->server->has_locks(slot) ? s->server->get_field(&s->arena, kw_step_lock_hash(s, slot), key) : TEXT(""));
}

struct kw_text_list kw_step_list_locks(struct kw_step *s, int slot) {
    return s->server->has_locks(slot) ? s->server->get_fields(&s->scratch, kw_step_lock_hash(s, slot))
                                      : (struct kw_text_list){0};
}

static uint32_t holder_bit(const struct kw_step *s) {
    return 1U << kw_text_hash(s->id) % 32;
}

void kw_step_lock_set(struct kw_step *s, struct kw_text key, struct kw_text detail) {
    KW_MODULE_ASSERT(s->id.len > 0 && !s->is_malformed); /* nobody could release the lock */
    struct kw_text value = kw_arena_join(&s->scratch, LIST(s->id, TEXT(" "), detail));
    int slot = kw_key_slot(key);
    uint32_t *holders = &s->server->node->holders[slot];
    *holders = (s->server->has_locks(slot) ? *holders : 0) | holder_bit(s);
    kw_step_set_fields(s, kw_step_lock_hash(s, slot), LIST(key, value));
}

/* A client that is blocked in BLMOVE would push to the key without passing the filter again. */
void kw_step_lock_take(struct kw_step *s, struct kw_text key, struct kw_text detail) {
    kw_step_require(s, s->error.len || s->server->unblock(key, true));
    kw_step_lock_set(s, key, detail);
}

static bool check_owner(struct kw_step *s, struct kw_text key, struct kw_step_lock held) {
    if (kw_step_check(s, held.owner.len == 0 || kw_text_equals(held.owner, s->id), "CONFLICT")) return true;
    kw_builder_bulk(&s->reply, held.owner);
    kw_builder_header(&s->reply, ':', kw_parking_is_parked(s, kw_key_slot(key), held.owner));
    return false;
}

/* Turns the name of a token into its key prefix. Returns false for any other key. */
static bool is_token(struct kw_text *key) {
    return kw_text_skip(key, KW_TOKEN_PREFIX);
}

bool kw_step_prefix_covers(struct kw_text wide, struct kw_text narrow) {
    if (narrow.len > wide.len && narrow.data[wide.len] == ':') narrow.len = wide.len;
    return wide.len == 0 || kw_text_equals(wide, narrow);
}

static int token_reservation(struct kw_text prefix) {
    return KW_SLOT_COUNT + kw_key_slot(prefix);
}

/* A token excludes the tokens of all wider and narrower prefixes. */
static bool check_token(struct kw_step *s, struct kw_text prefix) {
    s->server->reserve(token_reservation(prefix), s->since_ms, s->reserve_ms);
    for (size_t length = 0; length <= prefix.len; length++) {
        bool is_boundary = length == 0 || length == prefix.len || prefix.data[length] == ':';
        if (is_boundary &&
            s->server->is_reserved(token_reservation((struct kw_text){prefix.data, length}), s->since_ms))
            return kw_step_check(s, false, "RESERVED");
    }
    struct kw_text_list locks = kw_step_list_locks(s, kw_key_slot(TEXT(KW_TOKEN_PREFIX)));
    for (size_t i = 0; i < locks.count; i += 2) {
        struct kw_text other = locks.items[i];
        bool overlaps =
            is_token(&other) && (kw_step_prefix_covers(prefix, other) || kw_step_prefix_covers(other, prefix));
        if (overlaps && !check_owner(s, locks.items[i], kw_step_lock_parse(locks.items[i + 1]))) return false;
    }
    return true;
}

/* A change of the families waits for a transaction's locks, so one that may have checked its watches can finish. */
static bool is_paused(struct kw_step *s, struct kw_text key) {
    return s->server->features.is_blocked(key, false) && (s->server->features.is_blocked(key, true) || !s->id.len ||
                                                          !kw_text_equals(kw_step_lock_find(s, key).owner, s->id));
}

/* Once a key is locked, no further client can block on it. */
static bool check_waiters(struct kw_step *s) {
    for (size_t i = 0; i + 1 < s->queues.count; i += 2) {
        uint64_t safe_length = to_number(s, s->queues.items[i + 1], UINT32_MAX);
        if (!kw_step_check_request(s, true)) return false;
        if (!kw_step_check(s, !s->server->is_awaited(s->queues.items[i], safe_length), "AWAITED")) return false;
    }
    return true;
}

bool kw_step_check_keys(struct kw_step *s) {
    for (size_t i = 0; i < s->keys.count; i++) {
        struct kw_text key = s->keys.items[i];
        if (!kw_step_check_local(s, kw_key_slot(key)) || !kw_step_check(s, !is_paused(s, key), "PAUSED")) return false;
        if (is_token(&key) ? !check_token(s, key) : !check_owner(s, key, kw_step_lock_find(s, key))) return false;
    }
    return check_waiters(s);
}

/* Takes the name of a lock. See mark_if_locked() in eviction_guard.c. */
static void evict_if_marked(struct kw_step *s, struct kw_text key) {
    if (kw_key_skip_tag(&key) && kw_text_skip(&key, KW_EVICTED_KIND)) kw_expiry_evict_again(&s->expiry, key);
}

/*
 * `locks` is the slot's list. The state must go together with the locks, because a hop runs again if its key is still
 * locked but its result is gone.
 */
static void release_listed(struct kw_step *s, int slot, struct kw_text_list locks) {
    struct kw_builder released = {.arena = &s->scratch};
    kw_step_require(s, s->error.len || s->server->remove(kw_key_internal_name(&s->scratch, slot, "txn:", s->id)));
    for (size_t i = 0; i < locks.count && !s->error.len; i += 2) {
        struct kw_text key = locks.items[i];
        struct kw_step_lock held = kw_step_lock_parse(locks.items[i + 1]);
        if (!kw_text_equals(held.owner, s->id)) continue;
        kw_builder_push(&released, key);
        kw_builder_push(&released, (struct kw_text){0});
        if (kw_large_value_is_copy(key)) kw_step_require(s, s->server->remove(key));
        if (kw_key_is_shard(key)) kw_flush_hold_remove(&s->server->node->flush_holds, s->id);
        evict_if_marked(s, key);
        (void)kw_step_lock_skip_mark(&held.detail);
        (void)kw_expiry_resume(&s->expiry, key, held.detail);
        if (is_token(&key)) s->server->reserve(token_reservation(key), s->since_ms, s->reserve_ms);
    }
    if (released.len == 0) return;
    if (s->flags.releases) s->server->reserve(slot, s->since_ms, 0); /* or the next in line would wait for its expiry */
    if (kw_builder_list(&released).count < locks.count)
        kw_step_set_fields(s, kw_step_lock_hash(s, slot), kw_builder_list(&released));
    else
        kw_step_require(s, s->error.len || s->server->remove(kw_step_lock_hash(s, slot))); /* which is cheaper */
}

void kw_step_release_slot(struct kw_step *s, int slot) {
    release_listed(s, slot, kw_step_list_locks(s, slot));
}

/* For a key that the transaction sees before any of its commands runs here. */
static void lock_and_keep(struct kw_step *s, struct kw_text key) {
    if (s->error.len || kw_step_lock_find(s, key).owner.len) return; /* locking it again would lose its expiry time */
    bool is_seen = s->flags.watches || kw_key_copy_add_to_reply(s, key);
    kw_step_lock_take(s, key, is_seen ? kw_expiry_suspend(&s->expiry, key) : TEXT(""));
}

/* Before the commit point: locks all of the request's keys or none. */
static void step_lock(struct kw_step *s) {
    if (!kw_step_check_request(s, s->keys.count > 0)) return;
    const char *obstacle = kw_step_enter(s);
    if (!kw_flush_hold_admits_locks(s)) obstacle = "RESERVED";
    if (!kw_step_check(s, !obstacle, obstacle) || !kw_step_check_keys(s) ||
        !kw_step_check_memory(s, kw_key_slot(s->keys.items[0])))
        return;
    for (size_t i = 0; i < s->keys.count; i++) {
        if (s->flags.copies || s->flags.watches)
            lock_and_keep(s, s->keys.items[i]);
        else
            kw_step_lock_take(s, s->keys.items[i], TEXT(""));
    }
}

static void step_release(struct kw_step *s) {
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
static void each_locked_slot(struct kw_step *s, void (*visit)(struct kw_step *s, int slot)) {
    if (!kw_step_check_request(s, true)) return;
    uint32_t wanted = s->slot_count == 1 && visit == kw_step_release_slot ? holder_bit(s) : UINT32_MAX;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        uint32_t holders = s->server->node->holders[slot];
        if (!s->server->has_locks(slot) || (holders && !(holders & wanted) && slot != s->slots[0])) continue;
        if (!kw_step_check_request(s, true) || !kw_step_is_local(s, slot)) continue;
        visit(s, slot);
        kw_arena_reset(&s->scratch);
    }
}

/* ---- Records and recovery */

static long long deadline_ms(const struct kw_step *s) {
    uint64_t deadline;
    struct kw_text id = s->id;
    return kw_text_read_number(&id, INT64_MAX / 2, &deadline) ? (long long)deadline : 0;
}

bool kw_step_check_deadline(struct kw_step *s, int slot) {
    long long now = s->server->now_ms();
    bool has_tombstone = s->server->get_expiry(kw_key_internal_name(&s->scratch, slot, "ended:", s->id)) != KW_NO_KEY;
    if (kw_step_check(s, now <= deadline_ms(s) && !has_tombstone, "LATE")) return true;
    kw_builder_header(&s->reply, ':', now);
    return false;
}

/* A volatile-* policy could evict a tombstone that expires. It then gets no expiry, and a later one deletes it. */
static void leave_tombstone(struct kw_step *s, int slot, struct kw_text outcome) {
    struct kw_arena *arena = &s->arena;
    struct kw_text index = kw_key_internal_name(arena, slot, "ended:", TEXT("")),
                   tombstone = kw_key_internal_name(arena, slot, "ended:", s->id);
    long long now = s->server->now_ms(), end = (deadline_ms(s) > now ? deadline_ms(s) : now) + TOMBSTONE_MS;
    struct kw_text memory = s->server->call(arena, LIST(TEXT("INFO"), TEXT("memory")), KW_CALL_READ);
    if (!kw_reply_is_error(memory) && !kw_server_info_evicts_volatile_keys(memory)) {
        call(s, LIST(TEXT("SET"), tombstone, outcome, TEXT("PX"), kw_arena_integer(arena, end - now)));
        return;
    }
    struct kw_text limit = kw_arena_integer(arena, now);
    struct kw_text_list expired = kw_reply_strings(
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
static void step_acquire(struct kw_step *s) {
    struct kw_text nonce = kw_step_take(s);
    if (!kw_step_check_request(s, s->keys.count == 1)) return;
    struct kw_text key = s->keys.items[0];
    const char *obstacle = kw_step_enter(s);
    if (!kw_step_check(s, !obstacle || strcmp(obstacle, "PAUSED") != 0, obstacle) ||
        !kw_step_check_local(s, kw_key_slot(key)))
        return;
    if (s->flags.leaves_tombstone) leave_tombstone(s, kw_key_slot(key), TEXT("GONE"));
    struct kw_step_lock held = kw_step_lock_find(s, key);
    if (!check_owner(s, key, held)) return;
    if (held.owner.len == 0)
        kw_step_lock_take(s, key, kw_arena_join(&s->arena, LIST(TEXT("?"), nonce)));
    else
        nonce = kw_text_skip(&held.detail, "?") ? held.detail : TEXT("");
    kw_builder_bulk(&s->reply, nonce);
}

static struct kw_text record_name(struct kw_step *s) {
    return kw_key_internal_name(&s->arena, s->home_slot, "txn:", s->id);
}

static struct kw_text record_field(struct kw_step *s, struct kw_text field) {
    return s->server->get_field(&s->arena, record_name(s), field);
}

/*
 * Shows that the coordinator is alive, and records which transaction it is waiting for, if any. Also reports whether
 * the given hop has already run in the home slot, which happens when another coordinator has broken a deadlock,
 * and how often it is known to have failed.
 */
static void step_renew(struct kw_step *s) {
    struct kw_text hop = kw_step_take(s), waits_for = kw_step_take(s);
    if (!kw_step_check_request(s, true) || !kw_step_check_local(s, s->home_slot) ||
        !kw_step_check(s, record_field(s, TEXT("protocol")).data, "GONE"))
        return;
    struct kw_text count = kw_arena_integer(&s->arena, kw_step_get_count(s, record_name(s), TEXT("heartbeat"), 0) + 1);
    kw_step_set_fields(s, record_name(s), LIST(TEXT("heartbeat"), count, TEXT("waits_for"), waits_for));
    kw_builder_header(&s->reply, ':', record_field(s, hop).data != NULL);
    kw_builder_header(&s->reply, ':', kw_parking_share_failures(s, hop));
}

/* Returns the transaction that this one is waiting for, or an empty string. */
static void step_inspect(struct kw_step *s) {
    if (kw_step_check_request(s, true) && kw_step_check_local(s, s->home_slot))
        kw_builder_bulk(&s->reply, record_field(s, TEXT("waits_for")));
}

/* Adds the record's protocol and program, followed by the digest and the text of each script. */
static void reply_with_program(struct kw_step *s) {
    struct kw_text_list fields = s->server->get_fields(&s->arena, record_name(s));
    kw_builder_bulk(&s->reply, record_field(s, TEXT("protocol")));
    kw_builder_bulk(&s->reply, record_field(s, TEXT("program")));
    for (size_t i = 0; i < fields.count; i += 2) {
        if (fields.items[i].len != KW_SHA1_LEN || kw_text_contains(fields.items[i], ":")) continue;
        kw_builder_bulk(&s->reply, fields.items[i]);
        kw_builder_bulk(&s->reply, fields.items[i + 1]);
    }
}

/* Reports whether the transaction has committed. If it has not, it never will. */
static void step_resolve(struct kw_step *s) {
    if (!kw_step_check_request(s, true) || !kw_step_check_local(s, s->home_slot)) return;
    if (!record_field(s, TEXT("protocol")).data) {
        struct kw_text tombstone = kw_key_internal_name(&s->arena, s->home_slot, "ended:", s->id);
        struct kw_text outcome = kw_reply_string(call(s, LIST(TEXT("GET"), tombstone)));
        if (outcome.len == 0) leave_tombstone(s, s->home_slot, TEXT("ABORTED"));
        kw_step_status(s, kw_text_is(outcome, "GONE") ? "GONE" : "ABORTED");
        return;
    }
    if (s->flags.take_over) leave_tombstone(s, s->home_slot, TEXT("GONE"));
    kw_step_status(s, "COMMITTED");
    /* No heartbeat gets through during a failover. A new primary reports another value, so a recovery starts over. */
    long long heartbeats = kw_step_get_count(s, record_name(s), TEXT("heartbeat"), 0);
    kw_builder_header(&s->reply, ':', s->server->node->primary_since_ms + heartbeats);
    if (s->flags.take_over) reply_with_program(s);
}

/*
 * Samples the locks of the request's slots, and returns the ID and a slot of each holder. A parked one is listed only
 * if its automatic retry is due.
 */
static void step_sample(struct kw_step *s) {
    struct kw_arena_map holders = {0};
    for (size_t i = 0; i < s->slot_count && kw_step_check_request(s, true); i++) {
        if (!kw_step_is_local(s, s->slots[i])) continue;
        struct kw_text_list argv =
            LIST(TEXT("HRANDFIELD"), kw_step_lock_hash(s, s->slots[i]), TEXT("16"), TEXT("WITHVALUES"));
        struct kw_text_list locks = kw_reply_strings(&s->scratch, s->server->call(&s->scratch, argv, KW_CALL_READ));
        for (size_t at = 1; at < locks.count && holders.count < MAX_SAMPLES; at += 2) {
            struct kw_text owner = kw_step_lock_parse(locks.items[at]).owner;
            if (kw_arena_map_get(&holders, owner)) continue;
            bool is_parked = kw_parking_is_parked(s, s->slots[i], owner);
            if (is_parked && !kw_parking_is_retry_due(s, s->slots[i], owner)) continue;
            (void)kw_arena_map_put(&holders, &s->arena, owner, sizeof(owner));
            kw_builder_bulk(&s->reply, owner);
            struct kw_locked_slot locked = {.slot = (uint16_t)s->slots[i], .is_parked = is_parked};
            kw_builder_header(&s->reply, ':', kw_locked_slot_encode(locked));
        }
    }
}

/* ---- Commands */

struct kw_step_keys kw_step_keys_of(struct kw_step *s, const struct kw_server_command *command,
                                    struct kw_text_list argv) {
    long long argc = (long long)argv.count;
    if (!command || !kw_server_catalog_accepts_argc(command, argc)) return (struct kw_step_keys){0};
    size_t *positions = kw_arena_alloc(&s->scratch, argv.count * sizeof(*positions)), count = 0;
    if (command->has_movable_keys) {
        int found = s->server->find_keys(argv, positions);
        if (found == KW_UNKNOWN_KEYS) return (struct kw_step_keys){.are_unknown = true};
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
    struct kw_text *names = kw_arena_alloc(&s->scratch, count * sizeof(*names));
    for (size_t i = 0; i < count; i++) names[i] = argv.items[positions[i]];
    /* A shard channel is not a key, so no family applies to it. cluster/txn/program/program.c declares the same name.
     */
    if (count == 1 && kw_text_is(argv.items[0], "spublish"))
        names[0] = kw_key_internal_name(&s->scratch, kw_key_slot(names[0]), "channels", TEXT(""));
    return (struct kw_step_keys){{names, count}, positions, false};
}

struct kw_text kw_step_call_for_client(struct kw_step *s, struct kw_text_list argv, unsigned flags) {
    struct kw_text reply = s->server->call(&s->scratch, argv, flags | KW_CALL_CLIENT);
    const struct kw_server_command *command = s->hop ? s->server->describe(argv) : NULL;
    if (command && command->uses_hash) kw_expiry_fields_note_call(&s->expiry, argv, reply);
    return reply;
}

struct kw_text kw_step_run_command(struct kw_step *s, struct kw_text_list argv, bool writes) {
    const struct kw_server_command *command = argv.count ? s->server->describe(argv) : NULL;
    if (!command) return argv.count ? TEXT("-ERR unknown command\r\n") : TEXT("-ERR invalid frame\r\n");
    if (command->is_from_module && !s->secret.len) return KW_NEEDS_SCRIPT;
    struct kw_step_keys keys = kw_step_keys_of(s, command, argv);
    if (keys.are_unknown) return KW_UNKNOWN_KEYS_ERROR;
    if (!kw_key_list_shares_slot(keys.names)) /* the servers handle this case differently */
        return TEXT("-CROSSSLOT Keys in request don't hash to the same slot\r\n");
    return kw_step_call_for_client(s, argv, (s->resp == 3 ? KW_CALL_RESP3 : 0) | (writes ? 0 : KW_CALL_READ));
}

/* ---- Batches. A request has the slot and the frame of each command. */

static struct kw_text_list take_commands(struct kw_step *s) {
    struct kw_text_list commands = kw_step_take_list(s);
    s->is_malformed |= commands.count % 2 != 0;
    for (size_t i = 0; i < commands.count; i += 2) (void)to_number(s, commands.items[i], KW_SLOT_COUNT - 1);
    return commands;
}

/* Skips the commands whose slots are in `finished`, if any. A zero stands for such a reply. */
static void run_commands(struct kw_step *s, struct kw_text_list commands, bool writes,
                         const struct kw_arena_map *finished) {
    for (size_t i = 0; i < commands.count && !s->error.len; i += 2) {
        struct kw_text frame = commands.items[i + 1];
        if (finished && kw_arena_map_get(finished, commands.items[i]))
            kw_builder_header(&s->reply, ':', 0);
        else if (frame.len > 0 && frame.data[0] == '*')
            kw_builder_bulk(&s->reply, kw_step_run_command(s, kw_reply_strings(&s->scratch, frame), writes));
        else
            kw_builder_bulk(&s->reply, frame); /* the proxy has determined this reply in advance */
        kw_arena_reset(&s->scratch);
    }
}

/* Runs one shard's part of a read without locks. The coordinator is watching the keys. */
static void step_read(struct kw_step *s) {
    struct kw_text_list commands = take_commands(s);
    if (kw_step_check_request(s, true) && kw_step_check_keys(s) && kw_parking_check_uncommitted(s))
        run_commands(s, commands, false, NULL);
}

/* The lock on the record lets the sweeper find it, and keeps a key-by-key migration away from the slot. */
void kw_step_commit_batch(struct kw_step *s, struct kw_text frames) {
    struct kw_text record = record_name(s), protocol = s->resp == 3 ? TEXT("batch3") : TEXT("batch2");
    kw_step_set_fields(s, record, LIST(TEXT("protocol"), protocol, TEXT("program"), frames));
    kw_step_lock_set(s, record, TEXT(""));
    for (size_t i = 0; i < s->slot_count && s->reserve_ms; i++) s->server->reserve(s->slots[i], s->since_ms, 0);
}

/* A batch holds locks on its home shard if its client watches keys. Its commands must see and change the real TTLs. */
static void resume_home_keys(struct kw_step *s) {
    for (size_t i = 0; i < s->keys.count; i++) {
        struct kw_text key = s->keys.items[i];
        if (kw_expiry_resume(&s->expiry, key, kw_step_lock_find(s, key).detail)) kw_step_lock_set(s, key, TEXT(""));
    }
}

/* Runs the home shard's commands if none of their keys is locked, and commits if other shards hold locks. */
static void step_begin(struct kw_step *s) {
    struct kw_text_list commands = take_commands(s);
    struct kw_text others = kw_step_take(s);
    bool distributed = s->flags.distributed;
    if (!kw_step_check_request(s, true)) return;
    const char *obstacle = kw_step_enter(s);
    if (!kw_flush_hold_admits_commit(s, s->keys)) obstacle = "RESERVED";
    if (!kw_step_check(s, !obstacle || (!distributed && strcmp(obstacle, "RESERVED") != 0), obstacle) ||
        !kw_step_check_local(s, s->home_slot) || !kw_step_check_keys(s) ||
        (distributed && !kw_step_check_deadline(s, s->home_slot)) || !kw_step_check_memory(s, s->home_slot) ||
        !kw_parking_check_uncommitted(s))
        return;
    if (distributed) {
        resume_home_keys(s);
        kw_step_commit_batch(s, others);
    }
    run_commands(s, commands, s->flags.writes, NULL);
}

static bool holds_listed(const struct kw_step *s, struct kw_text_list locks, struct kw_text key) {
    for (size_t i = 0; i < locks.count; i += 2)
        if (kw_text_equals(locks.items[i], key))
            return kw_text_equals(kw_step_lock_parse(locks.items[i + 1]).owner, s->id);
    return false;
}

/*
 * Releases a participant's locks and runs its commands. The request has one key of each slot. The commands of a slot
 * whose locks are gone have already run.
 */
static void step_apply(struct kw_step *s) {
    struct kw_text_list commands = take_commands(s);
    struct kw_arena_map finished = {0};
    int lowest = KW_SLOT_COUNT; /* of the others, so that all coordinators count the attempts in the same slot */
    if (!kw_step_check_request(s, true)) return;
    for (size_t i = 0; i < s->keys.count; i++)
        if (!kw_step_check_local(s, kw_key_slot(s->keys.items[i]))) return;
    struct kw_text_list *locks = kw_arena_alloc(&s->arena, s->keys.count * sizeof(*locks));
    for (size_t i = 0; i < s->keys.count; i++) {
        int slot = kw_key_slot(s->keys.items[i]);
        locks[i] = kw_step_list_locks(s, slot);
        if (!holds_listed(s, locks[i], s->keys.items[i]))
            (void)kw_arena_map_put(&finished, &s->arena, kw_arena_integer(&s->arena, slot), sizeof(struct kw_text));
        else if (slot < lowest)
            lowest = slot;
    }
    if (lowest < KW_SLOT_COUNT && !kw_parking_check_attempt(s, lowest)) return;
    s->flags.releases = true;
    for (size_t i = 0; i < s->keys.count; i++) release_listed(s, kw_key_slot(s->keys.items[i]), locks[i]);
    run_commands(s, commands, true, &finished);
}

/* ---- Interface */

void kw_step_free(struct kw_step *s) {
    struct kw_arena arena = s->arena; /* which holds the step */
    atomic_store_explicit(&s->server->node->running, 0, memory_order_relaxed);
    kw_arena_deinit(&s->scratch);
    kw_arena_deinit(&arena);
}

static struct kw_step *end_unless(struct kw_step *s, bool has_paused) {
    KW_MODULE_ASSERT(!has_paused || (s->hop && s->secret.len)); /* only a script can resume it */
    if (has_paused) return s;
    kw_expiry_settle(&s->expiry);
    kw_step_require(s, !s->expiry.has_failed);
    if (s->error.len)
        s->server->reply(s->error);
    else
        s->server->reply_string(kw_builder_contents(&s->reply));
    kw_step_free(s);
    return NULL;
}

struct kw_step *kw_step_start(const struct kw_step_server *server, struct kw_text request, struct kw_text secret) {
    static const struct {
        const char *name;
        void (*run)(struct kw_step *s);
        void (*run_in_slot)(struct kw_step *s, int slot); /* instead, for each of the node's slots that has locks */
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
        {"read-part", .run = kw_large_value_read_part},
        {"write-part", .run = kw_large_value_write_part},
        {"purge", .run_in_slot = kw_step_release_slot}, /* for a transaction that has no record, or is aborted */
        {"park", .run_in_slot = kw_parking_mark},
        {"unpark", .run_in_slot = kw_parking_unmark},
        {"retry", .run_in_slot = kw_parking_retry},
        {"retry-once", .run_in_slot = kw_parking_retry_once},
        {"list", .run_in_slot = kw_parking_list_holders},
    };
    struct kw_arena arena = {0};
    struct kw_step *s = kw_arena_alloc(&arena, sizeof(*s));
    *s = (struct kw_step){.server = server, .arena = arena, .secret = secret, .reply.arena = &s->arena};
    s->expiry = (struct kw_expiry){server, &s->arena, &s->scratch, &s->id, .hash_calls.arena = &s->arena};
    s->rest = secret.len ? kw_arena_copy(&s->arena, request) : request;
    struct kw_text name = kw_step_take(s);
    parse_header(s);
    kw_step_status(s, "OK");
    for (size_t i = 0; i < KW_ARRAY_LEN(steps); i++) {
        if (!kw_text_is(name, steps[i].name)) continue;
        if (steps[i].run)
            steps[i].run(s);
        else
            each_locked_slot(s, steps[i].run_in_slot);
        return end_unless(s, false);
    }
    return end_unless(s, kw_hop_start(s, name));
}

struct kw_step *kw_step_resume(struct kw_step *s, struct kw_text_list args) {
    return end_unless(s, kw_hop_resume(s->hop, args));
}
