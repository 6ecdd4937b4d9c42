/* The slots that have a lock hash, and the locks in them. */
#pragma once

#include "module/lib/arena.h"
#include "module/server/api.h"

/* The field that the lock hash of a slot has while a parked transaction holds locks there. */
#define KW_PARKED_LOCK "keyway:{parked}"

#define KW_EVICTION_THRESHOLD 0.9f /* of maxmemory */

extern int kw_lock_index_slot_count; /* how many slots have a lock hash; only lock_index.c changes it */

/* Returns true if the key of this keyspace event is gone. */
bool kw_lock_index_is_removal_event(int type, const char *event);
rm_key_event_fn kw_lock_index_on_key_event;
/* Takes the place of that event after a step has set or deleted fields. `pairs` alternates them with their values. */
void kw_lock_index_on_step_write(rm_context *context, const char *event, rm_string *key, struct kw_text_list pairs);
/* Requests a check of every known lock hash, because keys may have disappeared without a keyspace event. */
void kw_lock_index_invalidate(void);
/* Runs the requested check, if any. Call it only from a server event between commands. */
void kw_lock_index_verify(void);
bool kw_lock_index_has_slot(int slot);
/* Returns the name of the slot's lock hash, or an empty text if it has none or only that of a migration's batch. */
struct kw_text kw_lock_index_transaction_hash(int slot);
/* Returns the lowest slot with locks that is at least `first`, or KW_SLOT_COUNT if there is none. */
int kw_lock_index_next_slot(int first);
/* Counts the changes to all lock hashes. */
uint64_t kw_lock_index_count_changes(void);
/* Returns true if the slot has locks, and its hash has changed since that count was `changes`. */
bool kw_lock_index_changed_since(int slot, uint64_t changes);
/* Returns true if the key is locked. The slot must have locks. Reads the hash, so never call it inside a script. */
bool kw_lock_index_has_key(int slot, rm_string *key);

/* How a command uses a key. */
struct kw_key_use {
    bool spans_tag; /* it may use any key with the same hash tag */
    bool only_reads;
    bool reads_ttl; /* which is wrong while a transaction suspends the expiration */
};

/*
 * Returns true if the slot's locks are known not to conflict with the use. It finds that out in two cases that can last
 * for seconds: only transaction records are locked, or a large value is being copied. Inside a script, it knows only
 * the locks that it has read before the script.
 */
bool kw_lock_index_tolerates(int slot, struct kw_text key, struct kw_key_use use);
/* Returns how long the slot has had locks without interruption. The slot must have locks. */
uint64_t kw_lock_index_age_ms(int slot);
/* Returns true if a parked transaction had locks in the slot at the last check, which the periodic timer requests. */
bool kw_lock_index_is_parked(int slot);
int kw_lock_index_count_parked(void); /* such slots */

/* Discards the cached eviction policy. */
void kw_lock_index_on_config_change(void);
/* Returns why the node cannot take locks now, as a status of KW.ENTER, or NULL. One reason is `reserved`. */
const char *kw_lock_index_obstacle(bool reserved);
/* Returns true if the eviction policy could choose a lock hash, were the node to fill up. */
bool kw_lock_index_is_evictable(void);
/* Returns true if it could, and the node is nearly full. */
bool kw_lock_index_may_be_evicted(void);
/* Returns the server's error if it is above maxmemory, or an empty text. `slot` is local. */
struct kw_text kw_lock_index_check_memory(rm_context *context, struct kw_arena *arena, int slot);
/* Returns true if a transaction may store a value of this many bytes, without filling the node or emptying a cache. */
bool kw_lock_index_has_room(long long bytes);
