/*
 * The Raft node: libraft, its guard and the state machine. Callers submit records, make linearizable reads and change
 * the membership. Everything runs on one loop thread.
 *
 * The submissions of one loop iteration are batched into one log entry (up to 256 records or 1 MiB). A few entries can
 * be in flight, and the rest wait in a bounded queue. The reads of one iteration are confirmed together, by ReadIndex
 * or by a log entry.
 *
 * Callbacks run in the poll, timer, check or prepare phase. After a callback in the prepare phase the loop does not
 * block, so output that a caller flushes from its own prepare handle is not delayed. The process must ignore SIGPIPE,
 * because libraft can write to closed sockets.
 */
#pragma once

#include <uv.h>

#include "base/metrics/histogram.h"
#include "raft/address.h"
#include "raft/state_machine.h"

struct kw_raft_node;

/* The limit on an encoded record is well below the 8 MiB of a log segment. */
enum { KW_RAFT_NODE_RECORD_MAX = 6 * 1024 * 1024, KW_RAFT_NODE_GUARD_RULES = 14 };

enum kw_raft_node_role { KW_ROLE_FOLLOWER, KW_ROLE_CANDIDATE, KW_ROLE_LEADER, KW_ROLE_STOPPED };

struct kw_raft_node_options {
    const struct kw_raft_state_machine *machine; /* borrowed */
    uint64_t id;                                 /* never 0; never reused with another data directory */
    struct kw_raft_address address;              /* advertised to peers */
    const char *bind;                            /* space-separated listen addresses */
    const char *dir;
    const char *secret;
    const char *alternate_secret; /* borrowed; see handshake.h */
    const char *cluster;          /* name */
    /* The initial members, including this node; used only to bootstrap. If empty, the node waits to be added. */
    const struct kw_raft_peer *peers;
    unsigned peer_count;
    bool join;                 /* join a running cluster; never bootstrap */
    unsigned heartbeat_ms;     /* default 50 */
    unsigned election_ms;      /* default 300 */
    unsigned disk_timeout_ms;  /* a slower append exits the process; default 5000 */
    unsigned snapshot_entries; /* most entries between snapshots (log_budget.h); default 8192 */
    unsigned queue_max;        /* pending records, and separately pending reads; default 16384 */
    size_t queue_bytes_max;    /* default 64 MiB */
    /*
     * Called at most once per loop iteration after entries were applied or a snapshot was loaded. Never called from
     * within a function of this header.
     */
    void (*on_applied)(void *ctx);
    /* Called when the role, term or leader changes. */
    void (*on_role)(void *ctx);
    /*
     * Reports a fatal error, after which the process must exit. KW_EINVALID means that the data directory must not be
     * used again.
     */
    void (*on_fatal)(void *ctx, int code, const char *why);
    void *ctx;
};

/*
 * Opens and validates the data directory (disk.h), and starts libraft and the transport. Copies the options, but
 * borrows their strings. Returns 0, an error of kw_disk_open, or KW_EIO if it cannot listen or start libraft; `why`
 * then has the problem and the fix. After a late failure, it runs the loop until all handles are closed.
 */
int kw_raft_node_new(struct kw_raft_node **out, uv_loop_t *loop, const struct kw_raft_node_options *options, char *why,
                     size_t why_size);
/* Fails all queued requests with KW_ECLOSED before returning. `closed` runs from the loop after the node is freed. */
void kw_raft_node_close(struct kw_raft_node *node, void (*closed)(void *ctx), void *ctx);

/*
 * Reports the outcome of a request: 0, KW_ENOTLEADER (not applied; see kw_raft_node_leader), KW_ELIMIT (not applied; a
 * quorum is out of disk space), KW_EINDOUBT (leadership was lost, so it may still commit; retry with the same request
 * ID) or KW_ECLOSED. `result` is borrowed for the call, and is NULL except for a successful submission.
 */
typedef void kw_raft_node_done(void *ctx, int code, const struct kw_meta_record_result *result);

/*
 * Submits a copy of `record`. If it returns 0, `done` (may be NULL) runs once, later. Otherwise returns KW_ENOTLEADER,
 * KW_ELIMIT (queue full) or KW_EINVALID (larger than KW_RAFT_NODE_RECORD_MAX).
 */
int kw_raft_node_requests_submit(struct kw_raft_node *node, const struct kw_meta_record *record,
                                 kw_raft_node_done *done, void *ctx);

/*
 * Linearizable read: runs `done` once the state includes every write acknowledged before this call. Fails like a
 * submission, but never with KW_EINDOUBT.
 */
int kw_raft_node_requests_read(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx);

/*
 * Returns the state that the machine created (borrowed). It can be stale unless a linearizable read confirmed it. Only
 * the node may apply entries to it.
 */
void *kw_raft_node_state(const struct kw_raft_node *node);

/*
 * Returns true if the entry being applied was submitted on this node. Otherwise another leader may have replied to its
 * requests.
 */
bool kw_raft_node_applying_local(const struct kw_raft_node *node);

/* Returns the leader's ID, or 0 if unknown, and stores its address in `out` (may be NULL). */
uint64_t kw_raft_node_leader(const struct kw_raft_node *node, struct kw_raft_address *out);
enum kw_raft_node_role kw_raft_node_role(const struct kw_raft_node *node);
const char *kw_raft_node_role_name(enum kw_raft_node_role role);

struct kw_raft_node_member {
    struct kw_raft_peer peer;
    bool voter;
    uint64_t match_index; /* known only on the leader; otherwise 0 */
    unsigned level;       /* supported format level; 0 if not connected */
};

struct kw_raft_node_stats {
    uint64_t id, leader_id; /* 0: no leader known */
    struct kw_raft_address leader;
    enum kw_raft_node_role role;
    uint64_t term, commit_index, applied_index, last_index, snapshot_index;
    uint64_t submitted, rejected, entries, reads, barriers, rounds, snapshots, elections;
    uint64_t queue_records, queue_bytes;
    uint64_t disk_free_bytes;
    uint64_t guard[KW_RAFT_NODE_GUARD_RULES]; /* trigger count of each guard rule */
    uint64_t rejected_peers;
    struct kw_histogram commit_times;  /* of entries submitted on this node */
    uint64_t longest_iteration_us;     /* longest loop iteration since kw_raft_node_loop_stats_reset */
    uint64_t longest_iteration_cpu_us; /* the same in thread CPU time */
    unsigned member_count;
    struct kw_raft_node_member members[KW_RAFT_PEERS_MAX];
};
void kw_raft_node_stats(struct kw_raft_node *node, struct kw_raft_node_stats *out);
void kw_raft_node_loop_stats_reset(struct kw_raft_node *node);

/* Returns a member that is not connected or lacks this node's format level, or 0 if there is none. */
uint64_t kw_raft_node_level_blocker(const struct kw_raft_node *node);
/*
 * Activates this node's format level, which must be above 1. Fails like a submission, or with KW_EINVALID if a member
 * blocks it.
 */
int kw_raft_node_level_raise(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx);

/*
 * Membership changes run one at a time (otherwise KW_ELIMIT). Add takes a new ID; the node joins as a spare and becomes
 * a voter once it has caught up. Remove takes any member but the last voter; a voter is first demoted to standby, which
 * makes it exit. Transfer moves leadership to `id`, or to any voter if 0. `done` gets 0, KW_ENOTLEADER, KW_EINVALID
 * (duplicate or unknown member), KW_ETIMEOUT (rolled back, or leadership did not move) or KW_EINDOUBT. It does not run
 * if the call returns an error.
 */
int kw_raft_node_members_add(struct kw_raft_node *node, const struct kw_raft_peer *peer, kw_raft_node_done *done,
                             void *ctx);
int kw_raft_node_members_remove(struct kw_raft_node *node, uint64_t id, kw_raft_node_done *done, void *ctx);
int kw_raft_node_members_transfer_leadership(struct kw_raft_node *node, uint64_t id, kw_raft_node_done *done,
                                             void *ctx);
