/*
 * The state machine: applies log entries, snapshots and backups to the replicated state, with the help of each
 * feature's state/ directory. Applying the same entries in the same order produces the same bytes on every member.
 * Nothing may depend on a clock, randomness, pointer order or the locale. Each record gets its own result. Not
 * thread-safe.
 */
#pragma once

#include "meta/state/state.h"
#include "raft/state_machine.h"

/* For the Raft node. Its state is a struct kw_meta_state. It rejects a state that has 'lock-prefix' (lock_prefix.h). */
extern const struct kw_raft_state_machine kw_meta_machine;

/*
 * Applies the entry at `index`. `fn` may be NULL. Returns 0, KW_EPROTOCOL (corrupt entry), KW_EUNKNOWN (written by a
 * newer version), KW_EINVALID (a command on the lock prefix of 0.1) or KW_ERANGE (index already applied). An error
 * leaves the state unchanged, and the process must exit.
 */
int kw_meta_machine_apply(struct kw_meta_state *state, uint64_t index, const void *entry, size_t len,
                          kw_meta_record_result_fn *fn, void *ctx);

/*
 * Replaces the state with a serialized image. On failure, leaves the state unchanged and returns KW_EPROTOCOL or
 * KW_EUNKNOWN with the reason in `why`.
 */
int kw_meta_machine_load(struct kw_meta_state *state, const void *bytes, size_t len, char *why, size_t why_size);

/*
 * A backup is a snapshot image. It is restored by submitting RESTORE records of up to 512 KiB, in order, to an empty
 * service. The last one activates the backup and increments its recovery epoch. Clients and proxies may still hold
 * versions that the old service issued after the backup, so record and map versions continue from the leader's wall
 * clock in microseconds. If that clock is older than the backup, they rise by
 * KW_META_RESTORE_GAP instead. kw_meta_machine_restore_part encodes part `nth` of an image, and returns false after the
 * last.
 *
 * The same parts as MERGE records restore only the application's metadata, into any service. See restore.c.
 */
#define KW_META_RESTORE_GAP (UINT64_C(1) << 40)
bool kw_meta_machine_restore_part(struct kw_meta_record *out, struct kw_str *scratch, const void *bytes, size_t len,
                                  unsigned nth);
