/* Sends the commands of a key family move (mover.h) to all primaries, one round at a time. Loop thread only. */
#pragma once

#include <hiredis/hiredis.h>

#include "meta/failover/failover.h"
#include "meta/leader/node_command.h"
#include "meta/leader/task.h"

/* A node's reply to KW.MOVE SET and NEXT. */
struct kw_family_progress {
    bool is_done;   /* it has found or deleted all keys, or its round has the last changes */
    bool is_busy;   /* a command that has started may still use one of them */
    bool is_copied; /* it has only changes left to send */
    uint64_t keys, copies, bytes;
    uint64_t largest;  /* the bytes of a key that cannot be read in parts */
    uint64_t pause_us; /* the estimated time to send what must wait for the pause */
};

struct kw_family_shard {
    struct kw_family_round *round;
    struct kw_map_node primary;
    struct kw_control_link *link; /* owned */
    struct kw_family_progress progress;
    uint64_t incoming_bytes;                    /* of the keys that move to it, among those found so far */
    long long used_memory;                      /* after the last command that was sent with `confirms` */
    struct kw_replication_position unconfirmed; /* that its in-sync replicas must reach */
    uint64_t unconfirmed_ms;                    /* when the primary reported that position */
    /* Its latest round (module/mover/transfer.h). The strings are owned. */
    struct kw_str round_id, targets; /* the second has a '1' for each shard that gets a part */
    struct kw_str ack, next_ack;     /* of the last round that all targets have applied, and of this one so far */
    unsigned unapplied;
    bool has_failed; /* a command; the mover clears it */
};

/* The subcommands of KW.MOVE (module/families/family_move.c). */
enum kw_family_round_command {
    KW_ROUND_SET,   /* gives the nodes a phase */
    KW_ROUND_START, /* starts the copy; it follows a SET without waiting for its replies */
    KW_ROUND_NEXT,  /* has them scan, send or delete some keys */
    KW_ROUND_APPLY, /* has them apply the keys that NEXT has sent */
};

struct kw_family_round {
    enum kw_family_round_command command; /* the last one of a change, which the replies belong to */
    struct kw_task *task;                 /* borrowed; scheduled when a link comes up or the last reply arrives */
    struct kw_failover *failover;         /* borrowed */
    struct kw_family_shard *shards;       /* owned */
    unsigned count, waiting;              /* shards, and replies that are outstanding */
    unsigned gap_ms;                      /* between the last reply and the next step; applies once */
    char conflict[256];                   /* a clause about a key that is in the way, or "" */
    char error[384];                      /* the first failure, or "" */
    bool is_lost;                         /* after that failure, the copy cannot continue */
};

/*
 * Connects to the primaries of the slot map, or disconnects if `wanted` is false. Returns true if that has replaced
 * the shards, which discards their outstanding replies.
 */
bool kw_family_round_connect(struct kw_family_round *round, bool wanted);
/* Returns true if the connections to all shards are up. */
bool kw_family_round_is_connected(const struct kw_family_round *round);
/* Clears `error` and `is_lost`, and stops waiting for the replicas to confirm the last round. */
void kw_family_round_forget_failure(struct kw_family_round *round);

/*
 * Sends a command, and frees `call`. With `confirms`, kw_family_round_is_confirmed() waits for its effects. A failure
 * sets `error`. `fn` replaces the default handling of the reply unless it is NULL, and must call
 * kw_family_round_accept().
 */
void kw_family_round_send(struct kw_family_shard *shard, struct kw_node_command *call, bool confirms,
                          kw_control_link_reply_fn *fn);
/* Counts a reply. Returns false if it is a failure. */
bool kw_family_round_accept(struct kw_family_shard *shard, const redisReply *reply);

/*
 * Returns true if the in-sync replicas have the writes that were sent with `confirms`. Otherwise, asks them again, or
 * sets `error` if they can never confirm them.
 */
bool kw_family_round_is_confirmed(struct kw_family_round *round);

/* Returns the progress of all shards together. */
struct kw_family_progress kw_family_round_progress(const struct kw_family_round *round);

/* Appends the arguments of KW.MOVE START. */
void kw_family_round_append_owners(const struct kw_family_round *round, struct kw_node_command *call);
/* Has the shards apply each other's rounds. `prefix` has the first arguments of KW.MOVE APPLY. */
void kw_family_round_apply(struct kw_family_round *round, const struct kw_node_command *prefix);
/* Returns true if all of those rounds have been applied without a failure. */
bool kw_family_round_is_applied(const struct kw_family_round *round);
