/*
 * Finishes the transactions, scripts and batches that a restore point has caught in flight. Their records refer to the
 * shards of that time, so they cannot be loaded into others. Instead, a temporary local cluster gets the slots that
 * they can touch, all on one shard, and its proxy recovers them as after a crash. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "base/json.h"
#include "cluster/slot_set.h"

/* Start with zeros. */
struct kw_in_flight {
    struct kw_slot_set slots; /* that a recovery can read or write; empty if there is nothing to finish */

    /* Private. */
    struct kw_str commands; /* owned; they store the records and the locks */
    size_t command_count;
    unsigned replicas; /* that the steps wait for */
};

void kw_in_flight_deinit(struct kw_in_flight *in_flight);

/* ---- These return false after reporting an error. */

/* Adds what a replayed shard has in these slots. */
bool kw_in_flight_collect(struct kw_in_flight *in_flight, redisContext *shard, const struct kw_slot_set *slots);

struct kw_in_flight_options {
    const char *backup;           /* a directory with the metadata, and the keys of `slots` */
    const json_t *fixed_settings; /* of that backup */
    const char *program;          /* the Redis server */
    const char *result;           /* the RDB file to write */
    unsigned timeout_s;
    bool accepts_parked;
};

bool kw_in_flight_finish(const struct kw_in_flight *in_flight, const struct kw_in_flight_options *options);
