/*
 * Makes time stand still in a transaction. On one server, nothing expires or is evicted between a script's check and
 * its write. Otherwise, a rate limiter's INCR would bring an expired counter back without a TTL, and deny its user
 * forever. A transaction takes several steps, so the steps enforce two rules:
 *
 * 1. What a transaction has seen stays until it ends, or else is gone afterward too. It has seen the keys that a hop
 *    has used, those that it has copied, and those that its client watches.
 *
 *    - A key's expiration is suspended between the steps, and its lock holds the expiry time. Without an expiry time,
 *      the key is also safe from a volatile-* policy.
 *    - A hash field with a TTL is saved in the transaction's record, and is put back if it has expired.
 *    - An allkeys-* policy can evict any key. Such a key is evicted again at its release (eviction_guard.h).
 *
 *    A key or a field is "overdue" if its expiry time has passed by the next step. It lasts until that step ends.
 *
 * 2. A script's TIME is no earlier than the moment at which it gets each of its keys, unless it has already passed that
 *    time to a command. script_time.h enforces this one.
 *
 * The server is reached only through kw_step_server, so the simulator runs this too. Main thread only.
 */
#pragma once

#include "module/lib/arena_map.h"
#include "module/lib/builder.h"
#include "module/txn/step/server_table.h"

/* The state of one step. Set the first five fields, which are borrowed from the step, and leave the rest zero. */
struct kw_expiry {
    const struct kw_step_server *server;
    struct kw_arena *arena, *scratch;
    const struct kw_text *id;     /* of the transaction */
    struct kw_builder hash_calls; /* in `arena`; those whose fields have not been looked up yet */

    struct kw_arena_map overdue_keys;
    struct kw_arena_map hashes; /* those in which the transaction has seen a field with a TTL */
    bool has_failed;            /* the server has refused a change, so the step must fail */
};

/* ---- expiry.c. Each key must be in a local slot. */

/*
 * Keeps a key from expiring after this step. Returns the detail that its lock must get, in `scratch`. That is empty
 * if the key has no TTL.
 */
struct kw_text kw_expiry_suspend(struct kw_expiry *expiry, struct kw_text key);
/* Undoes that. Returns false if `detail` has no expiry time. Otherwise, the caller must clear or release the lock. */
bool kw_expiry_resume(struct kw_expiry *expiry, struct kw_text key, struct kw_text detail);
/* Gives a key an expiry time, a Unix time in milliseconds. Even if that has passed, the key lasts for this step. */
void kw_expiry_set(struct kw_expiry *expiry, struct kw_text key, long long real_ms);
/* Has the end of the step evict a key that was evicted under its lock, with whatever has been written to it since. */
void kw_expiry_evict_again(struct kw_expiry *expiry, struct kw_text key);
/* Lets the overdue keys and fields expire. Call it once, at the end of every step. */
void kw_expiry_settle(struct kw_expiry *expiry);

/* ---- expiry_fields.c */

/* Records a hop's call of a hash command, whose first argument is its key. */
void kw_expiry_fields_note_call(struct kw_expiry *expiry, struct kw_text_list argv, struct kw_text reply);
/* Returns false if no field on this node has a TTL. Call it before the next three functions. */
bool kw_expiry_fields_collect(struct kw_expiry *expiry);
/* Saves the fields with a TTL that the transaction may have seen. The key can have any type, or be missing. */
void kw_expiry_fields_save(struct kw_expiry *expiry, struct kw_text key);
/* Returns those fields in `scratch` instead, or an empty text if there are none. */
struct kw_text kw_expiry_fields_export(struct kw_expiry *expiry, struct kw_text key);
/* Returns true if one of those fields expires within a minute. A hop without locks cannot save it. */
bool kw_expiry_fields_expire_soon(struct kw_expiry *expiry, struct kw_text key);
/* Puts back the saved fields that have expired. Call it before kw_expiry_resume(), because it can create the key. */
void kw_expiry_fields_restore(struct kw_expiry *expiry, struct kw_text key);
/* Does the same with exported fields, for a copy of their hash. The transaction has then seen them in `key`. */
void kw_expiry_fields_import(struct kw_expiry *expiry, struct kw_text key, struct kw_text saved);
/* The part of kw_expiry_settle() for fields. */
void kw_expiry_fields_settle(struct kw_expiry *expiry);
