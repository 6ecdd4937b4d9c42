/*
 * The guard wraps libraft's I/O interface to work around bugs in libraft 0.22. docs/internals/metadata.md
 * describes each rule and the failure that it prevents. It works with any struct raft_io, including the simulator's,
 * and runs on the loop thread.
 *
 * The guard embeds the struct raft_io, because libraft, the backend and the guard all find their state through its
 * address. Usage:
 *
 *   guard = kw_raft_guard_new(&options);
 *   raft_uv_init(kw_raft_guard_io(guard), ...);          or another backend
 *   kw_raft_guard_wrap(guard);
 *   raft_init(options.raft, kw_raft_guard_io(guard), ...);
 *   ... raft_close, and in its callback: raft_uv_close(kw_raft_guard_io(guard)); kw_raft_guard_free(guard);
 */
#pragma once

#include <raft.h>

#include "base/base.h"

/* Each rule can be disabled, so that the simulator can show that it detects the bug. */
enum kw_raft_guard_rule {
    KW_GUARD_CLAMP_COMMIT = 1 << 0,    /* 1: clamp leader_commit to the message's last index */
    KW_GUARD_DROP_INSTALL = 1 << 1,    /* 2: drop InstallSnapshot while writing a snapshot */
    KW_GUARD_HONEST_RESULT = 1 << 2,   /* 3: acknowledge no more than the leader's message proved */
    KW_GUARD_SNAPSHOT_TERM = 1 << 3,   /* 4: send InstallSnapshot with the loaded snapshot's term */
    KW_GUARD_COPY_ENTRIES = 1 << 4,    /* 5: send entries from a copy */
    KW_GUARD_STALE_REJECTION = 1 << 5, /* 6: ignore rejections of entries that already match */
    KW_GUARD_PREV_ZERO = 1 << 6,       /* 7: on a compacted log, treat entries from index 1 as a heartbeat */
    KW_GUARD_DISK_ERRORS = 1 << 7,     /* 8: exit if a write fails */
    KW_GUARD_LOST_SNAPSHOT = 1 << 8,   /* 9: do not send a snapshot that failed to load or loaded too late */
    KW_GUARD_KEEP_VOTE = 1 << 9,       /* 10: do not rewrite the current term, which would clear the vote */
    KW_GUARD_CHANGE_FIRST = 1 << 10,   /* 11: a membership change must be first in its message */
    KW_GUARD_PRE_VOTE_TERM = 1 << 11,  /* 12: reject a pre-vote with the current term, and drop late results */
    KW_GUARD_PRE_VOTE_AGAIN = 1 << 12, /* 13: return to pre-vote after a failed election */
    KW_GUARD_HOLD_TRANSFER = 1 << 13,  /* 14: hold TimeoutNow until the follower has stored every entry */
    KW_GUARD_ALL = 0x3fff,
};
enum { KW_GUARD_RULE_COUNT = 14 };

struct kw_raft_guard;

struct kw_raft_guard_options {
    struct raft *raft; /* borrowed; may be uninitialized */
    unsigned rules;    /* KW_GUARD_ALL */
    /* Handles a disk error (rule 8). Must not return in production. If NULL, the guard logs and aborts. */
    void (*on_disk_error)(void *ctx, const char *operation, int code);
    /* Returns true to drop an outgoing AppendEntries, for a leader with a stalled disk. May be NULL. */
    bool (*suppress_appends)(void *ctx);
    /* Returns true if this follower has seen its leader exit, and may therefore vote at once. May be NULL. */
    bool (*is_leader_down)(void *ctx);
    /* Reports the start and end of each append to the watchdog. May be NULL. */
    void (*on_append)(void *ctx, bool started);
    /* The same for a snapshot of this many bytes. Most failures of such a write never end it. May be NULL. */
    void (*on_snapshot_write)(void *ctx, bool started, size_t bytes);
    void *ctx;
};

/* Copies the options. Free the guard after raft_close has called back. */
struct kw_raft_guard *kw_raft_guard_new(const struct kw_raft_guard_options *options);
void kw_raft_guard_free(struct kw_raft_guard *guard);

/* Returns the embedded raft_io, initially zeroed, for the backend and then for raft_init. */
struct raft_io *kw_raft_guard_io(struct kw_raft_guard *guard);

/* Wraps the functions that the backend installed. Call it once, before raft_init. */
void kw_raft_guard_wrap(struct kw_raft_guard *guard);

/* Expires the election timeout, which starts a pre-vote. Does nothing before raft_start and after raft_close. */
void kw_raft_guard_campaign(struct kw_raft_guard *guard);

/* Returns true for a candidate that is still asking whether it may raise its term. */
bool kw_raft_guard_in_pre_vote(const struct raft *raft);

/* Returns how many times the rule with this bit number was triggered. */
unsigned long long kw_raft_guard_count(const struct kw_raft_guard *guard, unsigned rule_bit);
