/* Sends the commands of a key family move (move.h) to all primaries, one round at a time. Loop thread only. */
#pragma once

#include <hiredis/hiredis.h>

#include "meta/failover/failover.h"
#include "meta/leader/node_command.h"
#include "meta/leader/task.h"

/* A node's reply to KW.MOVE SET and NEXT. */
struct kw_family_progress {
    bool is_scanned; /* it has found all keys that move */
    bool is_busy;    /* a command that has started may still use one of them */
    uint64_t keys, bytes, largest;
    uint64_t cost_us, highest_cost_us; /* the estimated time to move the remaining keys, and the most costly key */
};

struct kw_family_shard {
    struct kw_family_round *round;
    struct kw_map_node primary;
    struct kw_control_link *link; /* owned */
    struct kw_family_progress progress;
    uint64_t incoming_bytes;                    /* of the keys that move to it, among those found so far */
    long long used_memory, maxmemory;           /* after the last command that was sent with `confirms` */
    struct kw_replication_position unconfirmed; /* that its in-sync replicas must reach */
    struct kw_node_command restores, deletes;   /* its part of the current batch */
};

/* The speed of the batches. Set the first two members before the first batch. */
struct kw_family_pace {
    uint64_t cost_us, start_ms; /* the cost is that of all keys */
    uint64_t batches, batch_start_ms, fastest_batch_ms;
};

struct kw_family_forecast {
    uint64_t finish_ms, back_ms; /* to move the remaining keys, and the others, at the average pace */
    uint64_t best_total_ms;      /* to move all keys at the pace of the fastest batch; 0 if there were too few */
};

struct kw_family_round {
    struct kw_task *task;           /* borrowed; scheduled when a link comes up or the last reply arrives */
    struct kw_failover *failover;   /* borrowed */
    struct kw_family_shard *shards; /* owned */
    unsigned count, waiting;        /* shards, and replies that are outstanding */
    unsigned gap_ms;                /* between the last reply and the next step; applies once */
    uint64_t batch_keys;            /* in the current batch */
    struct kw_family_pace pace;
    char conflict[256]; /* a clause about a key that is in the way, or "" */
    char error[384];    /* the first failure, or "" */
};

/*
 * Connects to the primaries of the slot map, or disconnects if `wanted` is false. Returns true if that has replaced
 * the shards, which discards their outstanding replies.
 */
bool kw_family_round_connect(struct kw_family_round *round, bool wanted);

/*
 * Sends a command, and frees `call`. With `confirms`, kw_family_round_is_confirmed() waits for its effects. A failure
 * sets `error`. `fn` replaces the default handling of the reply unless it is NULL, and must call
 * kw_family_round_accept().
 */
void kw_family_round_send(struct kw_family_shard *shard, struct kw_node_command *call, bool confirms,
                          kw_control_link_reply_fn *fn);
/* Counts a reply. Returns false if it is a failure. */
bool kw_family_round_accept(struct kw_family_shard *shard, const redisReply *reply);

/* Returns true if the in-sync replicas have the writes that were sent with `confirms`. Otherwise, asks them again. */
bool kw_family_round_is_confirmed(struct kw_family_round *round);

/* Returns the progress of all shards together. */
struct kw_family_progress kw_family_round_progress(const struct kw_family_round *round);

/* Ends the current batch, which may be empty, and starts timing the next. Returns the number of its keys. */
uint64_t kw_family_round_end_batch(struct kw_family_round *round);
/* Call it after the replies to NEXT. */
struct kw_family_forecast kw_family_round_forecast(const struct kw_family_round *round);
