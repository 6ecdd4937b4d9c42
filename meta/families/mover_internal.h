/* The state and functions that the files of the family mover share. mover.c has the overview. */
#pragma once

#include <sys/queue.h>

#include "cluster/keyspace/families.h"
#include "meta/families/mover.h"
#include "meta/families/round.h"

enum {
    KW_MOVER_RETRY_MS = 20,
    KW_MOVER_BRIEF_WAIT_MS = 3000,
    KW_MOVER_PATIENCE_MS = 15 * 1000, /* with a node that keeps failing, while no client waits */
    KW_MOVER_ALARM_MS = 3000,         /* before a failing or unresponsive node is reported */
};

/*
 * The states of the mover. mover_state.c has their transitions, and what each one means for the Raft log and the nodes.
 * In a RECORDING state, the mover waits until its record is committed, and only then tells the nodes. It also returns
 * to that state, without another write, to start the stage over.
 */
enum kw_mover_state {
    KW_MOVER_IDLE,
    KW_MOVER_ADOPTING, /* reads and records the families of a node that has newer ones */

    /* The normal path, in order. */
    KW_MOVER_CONNECTING, /* to all primaries */
    KW_MOVER_RECORDING_PREPARE,
    KW_MOVER_SCANNING, /* the nodes find the keys that move */
    KW_MOVER_HIDING,   /* they reject the new names, and wait for running commands that may still use them */
    KW_MOVER_RECORDING_COPY,
    KW_MOVER_COPYING,         /* they copy the keys while clients use the originals */
    KW_MOVER_DRAINING,        /* the pause begins: only scripts and transactions that have started can use them */
    KW_MOVER_FROZEN,          /* nothing can use them, and the nodes send the last changes */
    KW_MOVER_RECORDING_CLEAN, /* this record activates the new families */
    KW_MOVER_CLEANING,        /* the pause has ended, and the nodes delete the originals */
    KW_MOVER_RECORDING_MOVED, /* deletes the change record */
    KW_MOVER_SETTLING,        /* gives the nodes the resulting families */

    /* From HIDING to RECORDING_CLEAN, if a forced change has found keys that already have the new names. */
    KW_MOVER_FORCED_DRAINING,
    KW_MOVER_FORCED_FROZEN,
    KW_MOVER_RECORDING_MOVE,
    KW_MOVER_FORCED_COPYING, /* the whole copy happens while the keys are frozen */

    /* The way to SETTLING for a change that moves no keys. */
    KW_MOVER_RECORDING_DISCARD,
    KW_MOVER_DISCARDING,        /* the nodes delete the copies */
    KW_MOVER_RECORDING_UNMOVED, /* the old families after a failure, or new ones that change no stored name */

    KW_MOVER_STATE_COUNT,
};

/* What the change record tells a new leader. It is derived from the state. */
enum kw_mover_stage {
    KW_STAGE_NONE,    /* there is no change record */
    KW_STAGE_PREPARE, /* nothing has been copied, so it abandons the change */
    KW_STAGE_COPY,    /* it abandons the change, and discards the copies */
    KW_STAGE_MOVE,    /* the keys are frozen, and it copies them again. Discarding would delete older keys too. */
    KW_STAGE_CLEAN,   /* the new families are active, and it deletes the originals */
    KW_STAGE_DISCARD, /* it continues to discard the copies */
};

struct kw_mover_request {
    STAILQ_ENTRY(kw_mover_request) link;
    struct kw_family_request fields;
    unsigned restarts; /* after a node has lost its part of the copy */
};

struct kw_family_mover {
    struct kw_task task;
    struct kw_api *api; /* borrowed */
    struct kw_family_round round;
    STAILQ_HEAD(, kw_mover_request) queue;
    enum kw_mover_state state; /* only kw_family_mover_state_enter() changes it */
    bool is_recording;         /* a write to the Raft log is in flight */
    bool has_caught_up;        /* the last such write has succeeded, so the records that this node reads are current */
    uint64_t sent_states;      /* counts KW.MOVE SET, which orders the nodes' states that have the same serial */
    uint64_t recorded_ms;      /* when the last write ended */
    uint64_t sent_ms;          /* when the last round of SET or NEXT began */

    /* The current change. */
    struct kw_mover_request *request; /* owned; NULL if the change was resumed, or the request has its reply */
    struct kw_families *from, *to;    /* owned; NULL while there is no change */
    struct kw_str description;
    bool cancels;         /* an operator has canceled it */
    bool restarts;        /* the request gets another attempt once this one is undone */
    uint64_t deadline_ms; /* of the current wait, or 0 */
    uint64_t paused_ms;   /* when the current pause of the keys began, or 0 */
    uint64_t resumed_ms;  /* when the last pause was given up */
    uint64_t failing_ms;  /* when the current series of failures began, or 0 */
    uint64_t ended_ms;    /* when the previous change ended; 0: there was none */
    unsigned pauses;
    uint64_t largest; /* the bytes of the largest key that is copied whole */
    struct kw_family_outcome outcome;
    char error[512], alarm[384];
};

static inline const struct kw_meta_state *kw_family_mover_metadata(const struct kw_family_mover *mover) {
    return kw_raft_node_state(mover->task.raft_node);
}

/* ---- mover.c */

/* Completes the request, if there still is one, with the current outcome. The change continues. */
void kw_family_mover_complete_request(struct kw_family_mover *mover);
/* Completes or requeues the request, and makes the mover idle. */
void kw_family_mover_end_change(struct kw_family_mover *mover);

/* ---- mover_state.c */

/* Asserts that the transition is allowed, and checks the invariant. Update the other fields first. */
void kw_family_mover_state_enter(struct kw_family_mover *mover, enum kw_mover_state state);
/* Returns the stage that the change record has in this state, once any write in flight is committed. */
enum kw_mover_stage kw_family_mover_state_stage(enum kw_mover_state state);
/* Returns the RECORDING state with which a stage starts. */
enum kw_mover_state kw_family_mover_state_first_of(enum kw_mover_stage stage);
/* Returns the phase that the nodes get in this state (module/families/families.h), or NULL if they keep the one they
 * have. */
const char *kw_family_mover_state_phase(enum kw_mover_state state);
/* Returns true from CONNECTING until the mover starts to record the result. */
bool kw_family_mover_state_is_changing(enum kw_mover_state state);
/* Returns true if the nodes are working on a change, one round after another. */
bool kw_family_mover_state_runs_rounds(enum kw_mover_state state);
/* Returns true if those rounds carry keys. */
bool kw_family_mover_state_sends_keys(enum kw_mover_state state);
/* Returns true if the in-sync replicas must confirm SET and NEXT. They always confirm APPLY. */
bool kw_family_mover_state_needs_replicas(enum kw_mover_state state);
/* Returns true if a failure can still make the mover abandon the change. */
bool kw_family_mover_state_is_revocable(enum kw_mover_state state);
/* Returns true if the change can only end with the new families, once any write in flight is committed. */
bool kw_family_mover_state_must_complete(enum kw_mover_state state);
/* Returns true if the outcome is decided, and only the originals or the copies remain to be deleted. */
bool kw_family_mover_state_is_deleting(enum kw_mover_state state);

/* ---- mover_advance.c */

/* Takes the next step. The mover must not be idle, and the last round must be complete and confirmed. */
void kw_family_mover_advance(struct kw_family_mover *mover);

/* ---- mover_failure.c */

extern const struct kw_family_outcome kw_family_mover_failure_canceled;

/* Checks a running change. Returns true if it has found a failure and dealt with it, so the mover must not advance. */
bool kw_family_mover_failure_handle(struct kw_family_mover *mover, bool has_new_shards);
/* Returns how long a change that pauses no keys waits for a failure to pass. */
uint64_t kw_family_mover_failure_patience_ms(const struct kw_family_mover *mover);

/* ---- mover_record.c. If a write fails, these end the change, possibly before they return. */

/* These read a record of the families table. One that does not exist is empty, and has version 0. */
uint64_t kw_family_mover_record_version(const struct kw_family_mover *mover, const char *key);
struct kw_arg kw_family_mover_record_value(const struct kw_family_mover *mover, const char *key);
/* Returns the serial of the nodes' state: the version of the change record, or else that of the active families. */
uint64_t kw_family_mover_record_serial(const struct kw_family_mover *mover);
void kw_family_mover_record_submit(struct kw_family_mover *mover, const struct kw_meta_record *record);
/* Writes the event and the active families, unless their data is NULL, and writes or deletes the change record. */
void kw_family_mover_record_write(struct kw_family_mover *mover, struct kw_arg event, struct kw_arg active,
                                  struct kw_arg change);
/* Enters `state`, which is the first of its stage, and writes the change record. */
void kw_family_mover_record_change(struct kw_family_mover *mover, enum kw_mover_state state);
/* Ends the change with the new families, or with the old ones if it has failed. */
void kw_family_mover_record_result(struct kw_family_mover *mover);
/* Starts to undo a recorded change that has failed. */
void kw_family_mover_record_failure(struct kw_family_mover *mover);
/* Continues from the change record of an earlier leader. */
void kw_family_mover_record_resume(struct kw_family_mover *mover, struct kw_arg change);

/* ---- mover_check.c */

/* Sets the outcome to a failure, and returns false. A check that returns false has called it. */
bool kw_family_mover_check_fail(struct kw_family_mover *mover, enum kw_family_status status, const char *text, ...)
    KW_PRINTF(3, 4);
/* Returns 0, for no limit, if the change is forced or resumed. */
uint64_t kw_family_mover_check_pause_limit_ms(const struct kw_family_mover *mover);
bool kw_family_mover_check_cluster(struct kw_family_mover *mover);
/* Checks for conflicts, the memory of the shards, and the expected pause. */
bool kw_family_mover_check_keys(struct kw_family_mover *mover, const struct kw_family_progress *found);
/* Returns true if the copy has taken so long that it is unlikely to catch up with the writes. */
bool kw_family_mover_check_overdue(const struct kw_family_mover *mover, const struct kw_family_progress *found);
/* Sets the outcome for a step that has missed its deadline. */
void kw_family_mover_check_fail_late(struct kw_family_mover *mover);

/* ---- mover_nodes.c */

/* Enters `state`, and sends its phase to all primaries. */
void kw_family_mover_nodes_enter(struct kw_family_mover *mover, enum kw_mover_state state);
/* These send KW.MOVE START, NEXT and APPLY. `gap_ms` is the delay between the last reply and the next step. */
void kw_family_mover_nodes_start(struct kw_family_mover *mover);
void kw_family_mover_nodes_next(struct kw_family_mover *mover, unsigned gap_ms);
void kw_family_mover_nodes_apply(struct kw_family_mover *mover, unsigned gap_ms);
/* Sends the phase of the current state to one primary. `to` is the new families, or the only ones if it settles. */
void kw_family_mover_nodes_set(struct kw_family_mover *mover, struct kw_family_shard *shard,
                               const struct kw_families *to);

/* ---- mover_reconcile.c */

/*
 * Stores the families on the primaries that lack them. Returns true if no change may begin or resume yet: the service
 * must adopt their families instead, or cannot tell whether its change record is older than those, or a slot migration
 * needs the update first. The mover must be idle.
 */
bool kw_family_mover_reconcile(struct kw_family_mover *mover);
