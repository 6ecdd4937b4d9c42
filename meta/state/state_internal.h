/* The private definition of the state machine, shared by the apply, snapshot and restore code. */
#ifndef KW_META_STATE_STATE_INTERNAL_H
#define KW_META_STATE_STATE_INTERNAL_H

#include <stdbool.h>

#include "base/str.h"
#include "meta/locks/lock.h"
#include "meta/state/requests.h"
#include "meta/state/state.h"

/* Snapshots with higher counters are rejected, so that no counter can overflow. */
#define KW_META_NUMBER_MAX (UINT64_MAX / 4)

struct kw_meta_state {
    struct kw_ptable *tables[KW_META_TABLE_COUNT];
    struct kw_ptable *parts; /* backup being restored: u32 part number -> bytes */
    uint64_t parts_total;    /* bytes of that backup */
    struct kw_requests requests;
    struct kw_map *map;
    uint64_t index;
    uint64_t recovery_epoch;
    uint64_t clock; /* last version issued */
    unsigned level; /* format level of later records and of snapshots */
    bool touched;   /* a write has ruled out a restore */
    /* Not replicated. */
    kw_lock_event_fn *listener; /* NULL: none */
    void *listener_ctx;
    struct kw_ptable *emulation_usage; /* user name -> u64 bytes on the lock prefix; derived from the keys */
    uint64_t entry_work;               /* work units that the current entry has used */
    uint64_t entry_ms;                 /* the leader's wall clock, as stored in the entry being applied */
    uint64_t lock_op;                  /* the request being applied, for the listener */
    struct kw_str scratch;             /* buffer for encoding a value */
    struct kw_str dirty_locks;         /* locks that lost a claim (lock_queue.c); empty between requests */
};

void kw_meta_state_init(struct kw_meta_state *state);
void kw_meta_state_deinit(struct kw_meta_state *state);
/* Moves `fresh` into `state`, keeping the listener. `fresh` must not be used afterward. */
void kw_meta_state_replace(struct kw_meta_state *state, struct kw_meta_state *fresh);

/* Issues the version of the next write. */
static inline uint64_t kw_meta_next_version(struct kw_meta_state *state) {
    state->clock = state->clock + 1 > state->index ? state->clock + 1 : state->index;
    return state->clock;
}

/*
 * Returns a version above all that an earlier service can have issued: the current entry's time in microseconds since
 * 1970. That holds if the clocks agree and a service averages fewer than a million versions per second.
 */
uint64_t kw_meta_version_floor(const struct kw_meta_state *state);

/* Applies a RESTORE or MERGE record. */
void kw_meta_apply_restore(struct kw_meta_state *state, const struct kw_record *record, struct kw_meta_result *result);
/* Returns true if the backup parts in a loaded snapshot are consistent. */
bool kw_meta_parts_valid(const struct kw_meta_state *state);
/* Drops the parts of an incomplete backup. */
void kw_meta_drop_parts(struct kw_meta_state *state);

/* Applies a LOCK record. */
void kw_lock_apply(struct kw_meta_state *state, const struct kw_record *record, struct kw_meta_result *result);
/* Handles a record whose request ID is cached. `result` holds the cached result, and is updated to what the owner has
 * now. Returns false if the request was rejected or withdrawn, and must be applied again. */
bool kw_lock_apply_retry(struct kw_meta_state *state, const struct kw_record *record, struct kw_meta_result *result);
/* Adds `delta` to the token and the version of every claim. The state's clock must have advanced by as much. */
void kw_lock_reissue_tokens(struct kw_meta_state *state, uint64_t delta);
/* Notifies the listener that another state was loaded. */
void kw_lock_notify_replaced(const struct kw_meta_state *state);
/* Validates the lock state of a loaded snapshot. */
bool kw_lock_state_valid(const struct kw_meta_state *state);

/* Apply an emulation record, and validate the emulation tables of a loaded snapshot. */
void kw_emulation_apply(struct kw_meta_state *state, const struct kw_record *record, struct kw_meta_result *result);
bool kw_emulation_state_valid(const struct kw_meta_state *state);
/* Returns true if an emulation record must be skipped because the current entry has reached its work limit. */
bool kw_emulation_must_wait(const struct kw_meta_state *state, const struct kw_record *record);
/* Fills the empty `emulation_usage` of a state that was just loaded and validated. */
void kw_emulation_usage_rebuild(struct kw_meta_state *state);

#endif
