/*
 * The replica: libraft with its guard, and the state machine. Callers submit
 * records, read linearizably, and change the members. One loop thread owns all
 * of it.
 *
 * The submissions of one loop turn become one log entry (up to 256 records or KW_RECORD_ENTRY_MAX bytes). A few entries
 * may be under way at once; the rest waits in a bounded queue. Linearizable reads of one turn are confirmed together,
 * by asking a majority or by an entry of the log.
 *
 * Callbacks come in the poll, timer, check or prepare phase of a loop turn. What a caller writes out later from a
 * prepare handle of its own still leaves within that turn: a callback of the prepare phase is followed by a turn that
 * does not block. The process must ignore SIGPIPE: libraft writes to sockets whose other side may be gone.
 */
#ifndef KW_RAFT_STORE_NODE_H
#define KW_RAFT_STORE_NODE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <uv.h>

#include "base/metrics/histogram.h"
#include "raft/state/lock.h"
#include "raft/state/state.h"
#include "raft/store/address.h"

struct kw_raft_node;

/* Encoded; larger ones are refused. Well below the 8 MB of a log segment. */
enum { KW_RAFT_NODE_RECORD_MAX = 6 * 1024 * 1024, KW_RAFT_NODE_GUARD_RULES = 11 };

enum kw_raft_node_role { KW_ROLE_FOLLOWER, KW_ROLE_CANDIDATE, KW_ROLE_LEADER, KW_ROLE_STOPPED };

struct kw_raft_node_options {
    uint64_t id;                    /* never 0, never reused for another data folder */
    struct kw_meta_address address; /* as the others reach it */
    const char *bind;               /* addresses to listen on, blank separated */
    const char *dir;
    const char *secret;
    const char *secret_also; /* borrowed; see handshake.h */
    const char *cluster;     /* name */
    const struct kw_meta_peer
        *peers; /* the first members, this one among them; used by an empty folder only. None: waits to be added */
    unsigned peer_count;
    bool join;                 /* an empty folder that is added to a running cluster: never bootstraps */
    unsigned heartbeat_ms;     /* 0: 50 */
    unsigned election_ms;      /* 0: 300 */
    unsigned disk_timeout_ms;  /* an append that takes longer ends the process; 0: 5000 */
    unsigned snapshot_entries; /* entries between snapshots; 0: 8192 */
    unsigned queue_max;        /* records waiting or under way, and as many reads; 0: 16384 */
    size_t queue_bytes_max;    /* 0: 64 MiB */
    /* After entries were applied (once a turn at most), and after a snapshot was loaded. Never inline from a call of
     * this header. */
    void (*on_applied)(void *ctx);
    /* Role, term or leader changed. */
    void (*on_role)(void *ctx);
    /* Cannot go on; `why` is for people. The process must end. KW_EINVALID: this folder must not be used again, as from
     * kw_raft_node_new; any other error: something failed. */
    void (*on_fatal)(void *ctx, int code, const char *why);
    void *ctx;
};

/*
 * Opens the folder, checks it (disk.h), starts libraft and the transport. 0; or an error with what is wrong and what to
 * do in `why`: KW_EINVALID, KW_EPROTOCOL and KW_ELIMIT of kw_disk_open (the folder is refused), KW_EIO (nothing to
 * listen on, libraft will not start). Options are copied. A start that fails late runs the loop until all is closed.
 */
int kw_raft_node_new(struct kw_raft_node **out, uv_loop_t *loop, const struct kw_raft_node_options *options, char *why,
                     size_t why_size);
/* Answers everything that waits with KW_ECLOSED before it returns, then closes; `closed` runs from the loop, `replica`
 * is gone then. */
void kw_raft_node_close(struct kw_raft_node *node, void (*closed)(void *ctx), void *ctx);

/*
 * The outcome of a submission: 0 and the state machine's result; KW_ENOTLEADER (nothing happened, kw_raft_node_leader
 * may know who is), KW_ELIMIT (no room on the disks of a majority, nothing happened), KW_EINDOUBT (leadership was lost
 * meanwhile: it may or may not come to pass; the same request id makes a retry safe), KW_ECLOSED. `result` is NULL
 * unless the code is 0 and it was a submission; borrowed for the call.
 */
typedef void kw_raft_node_done(void *ctx, int code, const struct kw_meta_result *result);

/* `record` is copied; `done` may be NULL. 0: `done` runs once, later. Otherwise it never runs: KW_ENOTLEADER, KW_ELIMIT
 * (queue full), KW_EINVALID (larger than KW_RAFT_NODE_RECORD_MAX), KW_EOLDMEMBER (it needs a higher format level than
 * the one in force: not all members can read it). */
int kw_raft_node_submit(struct kw_raft_node *node, const struct kw_record *record, kw_raft_node_done *done, void *ctx);

/* Runs `done` once the state holds everything that was acknowledged anywhere before this call. Errors as for submit,
 * but never KW_EINDOUBT. */
int kw_raft_node_read(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx);

/* The state as this node has it: on a leader between turns everything applied. Borrowed. */
const struct kw_meta_state *kw_raft_node_state(const struct kw_raft_node *node);

/* Who is told what happens to locks (raft/state/lock.h): from within this replica's work, so it notes the event and
 * acts later, in on_applied at the earliest. One listener; NULL: none. */
void kw_raft_node_listen(struct kw_raft_node *node, kw_lock_event_fn *fn, void *ctx);
/* For that listener: whether the entry that is being applied was submitted here. Otherwise another leader may have
 * answered its requests. */
bool kw_raft_node_applies_own(const struct kw_raft_node *node);

/* The format level in force, as this node knows it (raft/state/level.h). */
unsigned kw_raft_node_level(const struct kw_raft_node *node);

/* The leader that this node knows: its id, with its address in `out` (may be NULL); 0: none is known. Cheap. */
uint64_t kw_raft_node_leader(const struct kw_raft_node *node, struct kw_meta_address *out);
enum kw_raft_node_role kw_raft_node_role(const struct kw_raft_node *node);
const char *kw_raft_node_role_name(enum kw_raft_node_role role);

struct kw_raft_node_member {
    struct kw_meta_peer peer;
    bool voter;
    uint64_t match_index; /* as leader; 0 unknown */
    unsigned level;       /* format level that it reads; 0: not connected with this node */
};

struct kw_raft_node_facts {
    uint64_t id, leader_id; /* 0: no leader known */
    struct kw_meta_address leader;
    enum kw_raft_node_role role;
    uint64_t term, commit_index, applied_index, last_index, snapshot_index;
    uint64_t submitted, rejected, entries, reads, barriers, rounds, snapshots, elections;
    uint64_t queue_records, queue_bytes;
    uint64_t disk_free_bytes;
    uint64_t guard[KW_RAFT_NODE_GUARD_RULES]; /* how often each rule of the guard acted */
    uint64_t refused_peers;
    struct kw_histogram commit_times; /* of the entries that this node has made */
    uint64_t longest_turn_us;         /* longest stall of the loop since kw_raft_node_turn_reset */
    uint64_t longest_turn_cpu_us;     /* the same in processor time: without what the machine did meanwhile */
    unsigned member_count;
    struct kw_raft_node_member members[KW_META_PEERS_MAX];
};
void kw_raft_node_facts(struct kw_raft_node *node, struct kw_raft_node_facts *out);
void kw_raft_node_turn_reset(struct kw_raft_node *node);

/*
 * Membership, one change at a time (KW_ELIMIT while one is under way). Add: a new id; it gets the log as a spare first,
 * and is made a voter when it has caught up. Remove: any but the last voter; a voter is made a standby first, which
 * tells it that it is leaving: it ends itself. Transfer: leadership to `id`, 0: any. `done` gets 0, KW_ENOTLEADER,
 * KW_EINVALID (id or address known, unknown id), KW_ETIMEOUT (did not catch up: taken out again; leadership stayed),
 * KW_EINDOUBT. A call that returns an error never runs `done`.
 */
int kw_raft_node_add(struct kw_raft_node *node, const struct kw_meta_peer *peer, kw_raft_node_done *done, void *ctx);
int kw_raft_node_remove(struct kw_raft_node *node, uint64_t id, kw_raft_node_done *done, void *ctx);
int kw_raft_node_transfer(struct kw_raft_node *node, uint64_t id, kw_raft_node_done *done, void *ctx);

/* An image of the state now, to be written out as a backup; own. */
struct kw_meta_image *kw_raft_node_backup(struct kw_raft_node *node);

#endif
