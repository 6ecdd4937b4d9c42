/*
 * The internal keys of transactions. Other releases read them, so their formats must not change.
 *
 * A transaction keeps its state in these keys, where TAG is a hash tag of the slot:
 *
 *   keyway:{TAG}locks      Hash from each locked key to "ID DETAIL". The filter enforces these locks.
 *   keyway:{TAG}txn:ID     Hash with the results of the hops that started in this slot, by hop number. In the home
 *                          slot, it is also the transaction record: program, protocol, heartbeat, waits_for, and the
 *                          text of each script under its SHA1. parking.c and expiry_fields.c add their own fields.
 *   keyway:{TAG}ended:ID   Tombstone, which stops a delayed step from taking locks in this slot. It expires.
 *   keyway:{TAG}ended:     Sorted set of the tombstones that have no expiry, by the time when they can be deleted.
 *   keyway:{TAG}token:     Is locked as the token, in one fixed slot. 0.2.0 appends a key prefix. The key never exists.
 *   keyway:{TAG}evicted:K  Is locked to mark that the key K was evicted under its lock. The key never exists.
 *   keyway:{TAG}flush:N    Is locked while a script flushes database N, or all of them for -1. The key never exists.
 *   keyway:{TAG}tmp:N      Exists only during one step.
 *   keyway:{TAG}large:ID:N A large value that is copied in parts. It is deleted together with its lock.
 *   keyway:{TAG}draft:N    Such a copy, while its transaction has no locks yet. It expires.
 *
 * An ID is "DEADLINE-HOME_SLOT-TOKEN-UNIQUE", followed by "+MS" if the deadline is not the usual time after its start.
 */
#pragma once

#include "module/lib/key.h"

#define KW_TOKEN_PREFIX "keyway:{@@@@}token:"
#define KW_LARGE_KIND   "large:"
#define KW_FLUSH_KIND   "flush:"
#define KW_EVICTED_KIND "evicted:"

/* The DETAIL of a lock is empty, or starts with one of these. That of a large value's copy is its cursor instead. */
#define KW_DETAIL_TENTATIVE "?" /* followed by a nonce, without which no hop may start at the key */
#define KW_DETAIL_EXPIRY    "@" /* followed by the Unix time in milliseconds at which the key would have expired */

/* While a large value is copied, one of these marks is in front of DETAIL. */
#define KW_MARK_WRITTEN  "!" /* the transaction may have written to the key */
#define KW_MARK_READABLE "~" /* it has not, so clients can read it: hops release no key before the last write */

static inline bool kw_stored_keys_is_token(struct kw_text key) {
    return kw_text_skip(&key, KW_TOKEN_PREFIX);
}

/* Returns true for the name of a large value's hidden copy. */
static inline bool kw_stored_keys_is_large_copy(struct kw_text key) {
    return kw_key_skip_tag(&key) && kw_text_skip(&key, KW_LARGE_KIND);
}
