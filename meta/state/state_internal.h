/* The definition of the replicated state, for the code that changes it: meta/machine/ and the features' state/. */
#pragma once

#include "base/str.h"
#include "meta/state/dedup.h"
#include "meta/state/state.h"
#include "meta/state/user_log.h"

/* Snapshots with higher counters are rejected, so that no counter can overflow. */
#define KW_META_NUMBER_MAX (UINT64_MAX / 4)

struct kw_lock_event;

struct kw_meta_state {
    struct kw_pages_table *tables[KW_META_TABLE_COUNT];
    struct kw_pages_table *parts; /* backup being restored: u32 part number -> bytes */
    uint64_t parts_total;         /* bytes of that backup */
    struct kw_dedup requests;
    struct kw_map *map;
    uint64_t index;
    uint64_t recovery_epoch;
    uint64_t clock; /* last version issued */
    unsigned level; /* format level of later records and of snapshots */
    bool touched;   /* a write has ruled out a restore */
    /* Not replicated. */
    struct kw_user_log user_log;
    void (*listener)(void *ctx, const struct kw_lock_event *event); /* NULL: none */
    void *listener_ctx;
    uint64_t entry_ms;         /* the leader's wall clock, as stored in the entry being applied */
    uint64_t lock_op;          /* the request being applied, for the listener */
    struct kw_str scratch;     /* buffer for encoding a value */
    struct kw_str dirty_locks; /* locks that lost a claim (wait_queue.c); empty between requests */
};

/* Issues the version of the next write. */
static inline uint64_t kw_meta_state_next_version(struct kw_meta_state *state) {
    state->clock = state->clock + 1 > state->index ? state->clock + 1 : state->index;
    return state->clock;
}

/*
 * Returns a version above all that an earlier service can have issued: the current entry's time in microseconds since
 * 1970. That holds if the clocks agree and a service averages fewer than a million versions per second.
 */
uint64_t kw_meta_state_version_floor(const struct kw_meta_state *state);
