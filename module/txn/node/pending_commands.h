/* Commands that have passed the filter but have not run yet: those inside MULTI, and those of blocked clients. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* An open MULTI. */
struct kw_pending_multi {
    uint64_t lock_changes; /* kw_lock_index_count_changes() at the time of MULTI */
    uint64_t part_changes; /* and kw_part_index_count_changes() */
    int slot;              /* KW_NO_SLOT until a command with a key is queued */
    bool needs_node;       /* conflicts with a lock in any slot */
    int message_slot;      /* of a queued SPUBLISH, or KW_NO_SLOT */
};

/* How many clients have a transaction or a blocking command, in total and by a hash of their ID. Read-only. */
enum { KW_PENDING_COMMANDS_BUCKETS = 4096 };
extern int kw_pending_commands_clients;
extern uint32_t kw_pending_commands_buckets[KW_PENDING_COMMANDS_BUCKETS];

static inline bool kw_pending_commands_may_exist(uint64_t id) {
    return kw_pending_commands_buckets[id % KW_PENDING_COMMANDS_BUCKETS] > 0;
}

void kw_pending_commands_init(void);
/* Forgets the client's transaction and blocking command. */
void kw_pending_commands_forget(uint64_t id);
/* Returns the client's open transaction, or NULL. It stays valid until kw_pending_commands_forget(). */
struct kw_pending_multi *kw_pending_commands_find_multi(uint64_t id);
void kw_pending_commands_begin_multi(uint64_t id);
/* Replaces the client's blocking command with this one, and copies its keys. With argc 0, only forgets the old one. */
void kw_pending_commands_set_blocking(uint64_t id, rm_string **argv, int argc);
/* Returns false if no client is blocked on a key of the slot. */
bool kw_pending_commands_has_slot(int slot);
/* Slower, but does not count the clients that have been served. */
bool kw_pending_commands_has_blocked(int slot);
/* Returns true if a client is blocked on the key. */
bool kw_pending_commands_has_waiter(struct kw_text key);
/* Unblocks the clients that wait on the key, or would push to it. Returns their number, or -1 on failure. */
long long kw_pending_commands_unblock(rm_context *context, struct kw_text key, bool as_destination);
/* Likewise for all keys that pass the test. */
long long kw_pending_commands_unblock_all(rm_context *context, bool (*test)(struct kw_text key));
