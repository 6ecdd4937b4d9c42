/*
 * Tracks which slots have a lock hash. Transactions use keyway:{TAG}locks. A slot migration uses keyway:{TAG}batch, and
 * only in a migrating slot, where no transaction runs.
 *
 * Keyspace events set and clear a slot's bit. They never look a key up, because newer servers would search the slot of
 * the running command instead of the key's own. Keys can also disappear without an event, so the known hashes are
 * verified between commands. Until then, the bitmap errs on the side of a lock.
 */
#include "module/txn/node/lock_index.h"

#include <stdlib.h>
#include <string.h>

#include "module/batch/node/key_ages.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/info.h"
#include "module/server/pause.h"
#include "module/txn/node/stored_keys.h"

#define RECORD_PREFIX "keyway:{"

enum { LONG_LOCK_MS = 5, LISTED_LOCKS_MAX = 256 };

/* The keys of a lock hash and the values of their locks, in turns. stored_keys.h describes the values. */
struct listing {
    struct kw_arena arena;
    struct kw_builder pairs;
    uint64_t change;
    bool is_copying;
};

/* What a lock hash protects. A transaction's record and the marks of a parked one protect no client's key. */
enum lock_scope { SCOPE_UNKNOWN, SCOPE_RECORDS, SCOPE_KEYS };

struct lock_hash {
    rm_string *name; /* NULL if the slot has no locks */
    uint64_t created_us;
    uint64_t last_change; /* a value of change_count */
    bool may_expire;      /* the hash is not known to be free of an expiry time */
    bool is_parked;       /* it had KW_PARKED_LOCK when it was last verified */
    enum lock_scope scope;
    struct listing *listing; /* owned, or NULL */
};

int kw_lock_index_slot_count;

static uint64_t change_count;
static struct lock_hash hashes[KW_SLOT_COUNT];
static uint64_t bitmap[KW_SLOT_COUNT / 64]; /* keeps the common lookup within 2 KB */
static bool needs_verification;
static bool knows_policy;

bool kw_lock_index_has_slot(int slot) {
    KW_MODULE_ASSERT(slot >= 0 && slot < KW_SLOT_COUNT);
    return (bitmap[slot / 64] >> (slot % 64)) & 1;
}

struct kw_text kw_lock_index_transaction_hash(int slot) {
    if (!kw_lock_index_has_slot(slot)) return (struct kw_text){"", 0};
    struct kw_text name = kw_text_of(hashes[slot].name);
    return memcmp(name.data + name.len - strlen("locks"), "locks", strlen("locks")) == 0 ? name
                                                                                         : (struct kw_text){"", 0};
}

int kw_lock_index_next_slot(int first) {
    for (int slot = first; slot < KW_SLOT_COUNT && kw_lock_index_slot_count > 0; slot = (slot / 64 + 1) * 64) {
        uint64_t bits = bitmap[slot / 64] >> (slot % 64);
        if (bits) return slot + __builtin_ctzll(bits);
    }
    return KW_SLOT_COUNT;
}

static void remove_hash(int slot) {
    KW_MODULE_ASSERT(kw_lock_index_has_slot(slot) && hashes[slot].name && kw_lock_index_slot_count > 0);
    rm.FreeString(NULL, hashes[slot].name);
    if (hashes[slot].listing) {
        kw_arena_deinit(&hashes[slot].listing->arena);
        rm.Free(hashes[slot].listing);
    }
    hashes[slot].name = NULL;
    kw_key_ages_reset_slot(slot); /* steps and migrations change locked keys without events */
    bitmap[slot / 64] &= ~(1ULL << (slot % 64));
    kw_lock_index_slot_count--;
}

static void add_hash(int slot, struct kw_text name) {
    KW_MODULE_ASSERT(!kw_lock_index_has_slot(slot) && !hashes[slot].name);
    hashes[slot] = (struct lock_hash){.name = kw_string_new(name), .created_us = kw_server_clock_us()};
    bitmap[slot / 64] |= 1ULL << (slot % 64);
    kw_lock_index_slot_count++;
}

static bool is_lock_hash(struct kw_text key) {
    if (!kw_text_skip(&key, RECORD_PREFIX)) return false;
    const char *close = memchr(key.data, '}', key.len);
    if (!close || close == key.data) return false;
    struct kw_text rest = {close, key.len - (size_t)(close - key.data)};
    return (kw_text_skip(&rest, "}locks") || kw_text_skip(&rest, "}batch")) && rest.len == 0;
}

bool kw_lock_index_is_removal_event(int type, const char *event) {
    if (type & (RM_ON_EXPIRED | RM_ON_EVICTED)) return true;
    return strcmp(event, "del") == 0 || strcmp(event, "rename_from") == 0 || strcmp(event, "move_from") == 0;
}

int kw_lock_index_on_key_event(rm_context *context, int type, const char *event, rm_string *key) {
    struct kw_text name = kw_text_of(key);
    if (!is_lock_hash(name) || rm.GetSelectedDb(context) != 0) return RM_OK;
    int slot = kw_key_slot(name);
    struct lock_hash *hash = &hashes[slot];

    /* Keyway uses one tag per slot. If there are several, the hash that gained a lock most recently counts. */
    if (hash->name && !kw_text_equals(kw_text_of(hash->name), name)) {
        if (strcmp(event, "hset") != 0) return RM_OK;
        remove_hash(slot);
        add_hash(slot, name);
        hash->may_expire = needs_verification = true;
    }
    if (kw_lock_index_is_removal_event(type, event)) {
        if (hash->name) remove_hash(slot);
        return RM_OK;
    }
    if (!hash->name) add_hash(slot, name);
    hash->last_change = ++change_count;
    hash->scope = SCOPE_UNKNOWN;
    if (!(type & RM_ON_HASH)) hash->may_expire = needs_verification = true;
    return RM_OK;
}

static bool protects_key(struct kw_text field) {
    if (kw_text_skip(&field, KW_PARKED_LOCK)) return false;
    if (!kw_text_skip(&field, RECORD_PREFIX) || field.len < KW_SLOT_TAG_LEN) return true;
    field = kw_text_from(field, KW_SLOT_TAG_LEN);
    return !kw_text_skip(&field, "}txn:");
}

/*
 * The scope must survive the records that come and go. A script can be accepted, wait for the end of a pause, and run
 * after a step has released a record. The filter cannot read the hash then, and would reject the script's calls.
 */
void kw_lock_index_on_step_write(rm_context *context, const char *event, rm_string *key, struct kw_text_list pairs) {
    struct kw_text name = kw_text_of(key);
    if (!is_lock_hash(name)) return;
    struct lock_hash *hash = &hashes[kw_key_slot(name)];
    enum lock_scope scope = hash->name ? hash->scope : SCOPE_RECORDS;
    if (hash->name && !kw_text_equals(kw_text_of(hash->name), name)) scope = SCOPE_UNKNOWN;
    for (size_t i = 0; i < pairs.count && scope != SCOPE_UNKNOWN; i += 2)
        if (protects_key(pairs.items[i])) scope = SCOPE_UNKNOWN;
    kw_lock_index_on_key_event(context, RM_ON_HASH, event, key);
    hash->scope = scope;
}

/* Returns NULL if the key is missing or is not a hash. */
static rm_key *open_hash(rm_string *name) {
    rm_key *key = rm.OpenKey(kw_context, name, RM_OPEN_READ | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS);
    if (!key || rm.KeyType(key) == RM_TYPE_HASH) return key;
    rm.CloseKey(key);
    return NULL;
}

void kw_lock_index_invalidate(void) {
    needs_verification = true;
}

static void verify_hash(int slot) {
    /* If the hash has expired, the lookup raises an event that frees the stored name. */
    rm_string *name = kw_string_new(kw_text_of(hashes[slot].name));
    rm_key *key = open_hash(name);
    if (key) {
        rm_string *field = kw_string_new(KW_TEXT(KW_PARKED_LOCK));
        int is_parked = 0;
        rm.HashGet(key, RM_HASH_EXISTS, field, &is_parked, NULL);
        rm.FreeString(NULL, field);
        hashes[slot].is_parked = is_parked;
        hashes[slot].may_expire = rm.GetAbsExpire(key) != RM_NO_EXPIRY;
        rm.CloseKey(key);
    } else if (hashes[slot].name) {
        remove_hash(slot);
    }
    rm.FreeString(NULL, name);
}

void kw_lock_index_verify(void) {
    if (!needs_verification || kw_context_is_busy()) return;
    needs_verification = false;
    for (int slot = kw_lock_index_next_slot(0); slot < KW_SLOT_COUNT; slot = kw_lock_index_next_slot(slot + 1))
        verify_hash(slot);
}

uint64_t kw_lock_index_count_changes(void) {
    return change_count;
}

bool kw_lock_index_changed_since(int slot, uint64_t changes) {
    return kw_lock_index_has_slot(slot) && hashes[slot].last_change > changes;
}

bool kw_lock_index_has_key(int slot, rm_string *key) {
    KW_MODULE_ASSERT(kw_lock_index_has_slot(slot));
    KW_MODULE_SLOW_ASSERT(!kw_context_is_in_script());
    struct kw_text text = kw_text_of(key);
    if (kw_text_skip(&text, RECORD_PREFIX)) return true;
    /* A lookup could delete an expired hash, and a filter has no way to replicate that deletion. */
    if (hashes[slot].may_expire) return true;
    rm_key *hash = open_hash(hashes[slot].name);
    if (!hash) return true;
    int exists = 1;
    rm.HashGet(hash, RM_HASH_EXISTS, key, &exists, NULL);
    rm.CloseKey(hash);
    return exists;
}

static void list_lock(rm_key *hash, rm_string *key, rm_string *value, void *data) {
    (void)hash;
    struct listing *listing = data;
    listing->is_copying |= kw_text_contains(kw_text_of(value), " ~") || kw_text_contains(kw_text_of(value), " !");
    kw_builder_push(&listing->pairs, kw_arena_copy(&listing->arena, kw_text_of(key)));
    kw_builder_push(&listing->pairs, kw_arena_copy(&listing->arena, kw_text_of(value)));
}

/* Returns NULL if the locks are unknown, or are not worth reading. */
static const struct listing *list_locks(int slot) {
    struct lock_hash *hash = &hashes[slot];
    if (hash->listing && hash->listing->change == hash->last_change) return hash->listing;
    if (kw_context_is_in_script() || hash->may_expire || kw_lock_index_age_ms(slot) < LONG_LOCK_MS) return NULL;
    rm_key *key = open_hash(hash->name);
    if (!key) return NULL;
    if (!hash->listing) hash->listing = rm.Calloc(1, sizeof(*hash->listing));
    kw_arena_deinit(&hash->listing->arena);
    *hash->listing = (struct listing){.pairs.arena = &hash->listing->arena, .change = hash->last_change};
    rm_cursor *cursor = rm.ScanCursorCreate();
    while (rm.ValueLength(key) <= LISTED_LOCKS_MAX && rm.ScanKey(key, cursor, list_lock, hash->listing)) continue;
    rm.ScanCursorDestroy(cursor);
    rm.CloseKey(key);
    return hash->listing;
}

static void widen_scope(rm_key *hash, rm_string *field, rm_string *value, void *scope) {
    (void)hash, (void)value;
    if (protects_key(kw_text_of(field))) *(enum lock_scope *)scope = SCOPE_KEYS;
}

/* A record stays in a shared key's slot until its other shards have responded, and must not stop scripts there. */
static bool has_only_records(int slot) {
    struct lock_hash *hash = &hashes[slot];
    bool must_read = hash->scope == SCOPE_UNKNOWN && !hash->may_expire && !kw_context_is_in_script();
    rm_key *key = must_read ? open_hash(hash->name) : NULL;
    if (key) {
        rm_cursor *cursor = rm.ScanCursorCreate();
        hash->scope = SCOPE_RECORDS;
        while (hash->scope == SCOPE_RECORDS && rm.ScanKey(key, cursor, widen_scope, &hash->scope)) continue;
        rm.ScanCursorDestroy(cursor);
        rm.CloseKey(key);
    }
    return hash->scope == SCOPE_RECORDS;
}

static struct kw_text extent_of(struct kw_text key, struct kw_key_use use) {
    if (use.spans_tag) kw_slot_hash_tag(key.data, key.len, &key.data, &key.len);
    return key;
}

/* `value` is that of the key's lock, and is null-terminated. */
static bool allows_read(const char *value, struct kw_key_use use) {
    const char *mark = strstr(value, " " KW_MARK_READABLE);
    if (!mark) return false;
    struct kw_text detail = kw_text_from((struct kw_text){mark, strlen(mark)}, strlen(" " KW_MARK_READABLE));
    if (!kw_text_skip(&detail, KW_DETAIL_EXPIRY)) return true;
    /* The key's expiration is suspended. A client would see no TTL, or a key that should be gone. */
    return !use.reads_ttl && strtoll(detail.data, NULL, 10) > rm.Milliseconds();
}

bool kw_lock_index_tolerates(int slot, struct kw_text key, struct kw_key_use use) {
    struct kw_text rest = key;
    if (!kw_lock_index_transaction_hash(slot).len || kw_text_skip(&rest, RECORD_PREFIX)) return false;
    if (has_only_records(slot)) return true;
    const struct listing *listing = list_locks(slot);
    if (!listing || !listing->is_copying) return false;
    struct kw_text_list pairs = kw_builder_list(&listing->pairs);
    for (size_t i = 0; i < pairs.count; i += 2) {
        if (!kw_text_equals(extent_of(pairs.items[i], use), extent_of(key, use))) continue;
        if (!use.only_reads || !allows_read(pairs.items[i + 1].data, use)) return false;
    }
    return true;
}

uint64_t kw_lock_index_age_ms(int slot) {
    KW_MODULE_ASSERT(kw_lock_index_has_slot(slot));
    return (kw_server_clock_us() - hashes[slot].created_us) / 1000;
}

bool kw_lock_index_is_parked(int slot) {
    return kw_lock_index_has_slot(slot) && hashes[slot].is_parked;
}

int kw_lock_index_count_parked(void) {
    int count = 0;
    for (int slot = kw_lock_index_next_slot(0); slot < KW_SLOT_COUNT; slot = kw_lock_index_next_slot(slot + 1))
        count += hashes[slot].is_parked;
    return count;
}

/* ---- Obstacles */

void kw_lock_index_on_config_change(void) {
    knows_policy = false;
}

static enum kw_eviction_policy eviction_policy(void) {
    static enum kw_eviction_policy policy;
    if (!knows_policy) policy = kw_server_info_eviction_policy();
    knows_policy = true;
    return policy;
}

bool kw_lock_index_is_evictable(void) {
    if (rm.GetUsedMemoryRatio() <= 0) return false; /* there is no limit */
    return eviction_policy() == KW_EVICTS_COLDEST || eviction_policy() == KW_EVICTS_RANDOM;
}

bool kw_lock_index_may_be_evicted(void) {
    return rm.GetUsedMemoryRatio() >= KW_EVICTION_THRESHOLD && kw_lock_index_is_evictable();
}

/* M applies maxmemory to a write that changes nothing. */
struct kw_text kw_lock_index_check_memory(rm_context *context, struct kw_arena *arena, int slot) {
    if (rm.GetUsedMemoryRatio() < KW_EVICTION_THRESHOLD) return KW_TEXT("");
    struct kw_text key = kw_key_internal_name(arena, slot, "tmp:0", KW_TEXT(""));
    kw_server_call_is_running = true;
    struct kw_text reply = kw_server_call_copy(arena, rm.Call(context, "SET", "EMbcc", key.data, key.len, "", "XX"));
    kw_server_call_is_running = false;
    return kw_reply_is_error(reply) ? reply : KW_TEXT("");
}

/* A cache is always full, so it may evict a small share of its keys for the value. */
bool kw_lock_index_has_room(long long bytes) {
    const float evictable_share = 0.1f;
    long long limit = kw_server_info_maxmemory();
    if (limit <= 0) return true;
    float share = (float)bytes / (float)limit, needed = rm.GetUsedMemoryRatio() + share;
    if (eviction_policy() == KW_EVICTS_RANDOM) return needed < KW_EVICTION_THRESHOLD;
    return needed < 1 + (eviction_policy() == KW_EVICTS_NOTHING ? 0 : evictable_share);
}

/* A random policy ignores the pins of eviction_guard.h, and each lock that it evicts costs the keys under it. */
const char *kw_lock_index_obstacle(bool reserved) {
    if (kw_server_pause_has_postponed()) return "PAUSED";
    if (reserved) return "RESERVED";
    return kw_lock_index_may_be_evicted() && eviction_policy() == KW_EVICTS_RANDOM ? "EVICTING" : NULL;
}
