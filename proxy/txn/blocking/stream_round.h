/*
 * Carries out the rounds of a stream read across slots, whose steps cluster/txn/blocking/xread.h chooses. wait.h
 * decides when a round starts. Each reply sets the scheduler's `waits_due`. Call these functions on the worker's
 * thread.
 */
#pragma once

#include <sys/queue.h>

#include "cluster/txn/blocking/xread.h"

struct kw_request;
struct kw_tracked_keys;

/* Set the first five fields, and zero the rest. */
struct kw_stream_round {
    struct kw_tracked_keys *keys; /* borrowed, for its connections */
    struct kw_request *client;    /* borrowed; its frame has the command */
    struct kw_xread *streams;     /* borrowed */
    bool blocks;
    bool may_degrade; /* the client is strict only by default, so a round need not be atomic if it cannot be */

    LIST_HEAD(, kw_stream_peek) peeks; /* in flight */
    unsigned pending;                  /* other queries and transactions in flight */
    uint64_t started_us, paused_until_us;
    uint64_t wake_us; /* if this is in the future, the round continues then even without a reply */
    bool is_atomic;
    bool ran_transaction; /* on all streams */
    bool has_ended;
    bool is_obstructed;    /* with `has_ended`: it could not be atomic, and has delivered nothing */
    enum kw_xread_end end; /* with `has_ended` */
    struct kw_str reply;   /* with KW_XREAD_REPLY; the caller frees it */
};

/* Begins a round. The struct must stay valid until that has ended. See kw_xread_begin_atomic() for `is_last`. */
void kw_stream_round_begin(struct kw_stream_round *round, bool is_atomic, bool is_last);

/* Sends the steps that are due. Returns true once the round has ended. */
bool kw_stream_round_advance(struct kw_stream_round *round);
