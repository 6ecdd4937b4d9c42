/*
 * Lets a long script continue where this node has suspended it, instead of replaying its journal. The script is a
 * coroutine in lua/scripts/txn/runner.lua. A request with the flag `resumable` has come through that function.
 */
#pragma once

#include "module/lib/builder.h"
#include "module/txn/step/step.h"

enum { KW_COROUTINE_FIELDS = 4 }; /* that kw_coroutine_describe() adds */

/* It is all zeros in a hop that is not resumable. */
struct kw_coroutine {
    struct kw_text previous; /* the stamp of the run that this hop continues; empty if it replays the script */
    struct kw_text stamp;    /* of this run */
    size_t call_start;       /* the journal's position before the script's current call */
    size_t skipped_bytes;    /* of the segments that the request omits */
    long long time_us;       /* the last reply to TIME in the previous run */
    bool is_in_database_0;   /* likewise; the request omits the script's keys and arguments */
    bool has_overrun;        /* the script has made another call after it was suspended */
};

static inline bool kw_coroutine_is_resumed(const struct kw_coroutine *coroutine) {
    return coroutine->previous.len > 0;
}

/* Reads the arguments that end a resumable request. Sets the step's `is_malformed` if they are invalid. */
void kw_coroutine_read_request(struct kw_hop *h);
/* Restores what the replay would have left behind. Call it once the request's segments are loaded. */
void kw_coroutine_restore(struct kw_hop *h);
/* Adds what the runner needs to find and to keep the coroutine. */
void kw_coroutine_describe(struct kw_hop *h, struct kw_builder *message);
/* Call this before each call of the script. */
void kw_coroutine_note_call(struct kw_hop *h);
/* Takes the runner's report about the script that has just stopped. */
void kw_coroutine_finish_run(struct kw_hop *h, struct kw_text report);
