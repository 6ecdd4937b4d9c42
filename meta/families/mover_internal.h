/* The state and functions that the files of the family mover share. */
#pragma once

#include <sys/queue.h>

#include "cluster/keyspace/families.h"
#include "meta/families/mover.h"
#include "meta/families/round.h"

enum { KW_MOVER_RETRY_MS = 20 };

/* The step whose replies the mover is waiting for. */
enum kw_mover_step {
    KW_MOVER_IDLE,
    KW_MOVER_ADOPTING,   /* reads the families of a node that has newer ones */
    KW_MOVER_CONNECTING, /* to all primaries */
    KW_MOVER_RECORDING,  /* writes the change record, and then waits for the proxies */
    KW_MOVER_ENTERING,   /* gives the nodes their phase */
    KW_MOVER_WORKING,    /* they scan, send a round, or delete keys */
    KW_MOVER_APPLYING,   /* that round */
    KW_MOVER_FINISHING,  /* replaces the record with the resulting families */
    KW_MOVER_SETTLING,
};

/* What the change record tells a new leader. */
enum kw_mover_stage {
    KW_STAGE_PREPARE, /* nothing has been copied, so it abandons the change */
    KW_STAGE_COPY,    /* it discards the copies */
    KW_STAGE_MOVE,    /* the keys are frozen, and it copies them again. Discarding would delete older keys too. */
    KW_STAGE_CLEAN,   /* the new families are active, and it deletes the originals */
    KW_STAGE_DISCARD,
};

/* The phase of the nodes; see module/families.h. */
enum kw_mover_phase {
    KW_NODES_SETTLED,
    KW_NODES_SCANNING,
    KW_NODES_COPYING,
    KW_NODES_DRAINING,
    KW_NODES_FROZEN,
    KW_NODES_CLEANING,
    KW_NODES_DISCARDING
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
    struct kw_mover_request *request; /* owned; NULL if the change was resumed */
    enum kw_mover_step step;
    enum kw_mover_stage stage;
    enum kw_mover_phase phase;
    bool is_recording, is_entering_stage, has_caught_up, cancels, restarts;
    struct kw_families *from, *to; /* owned; NULL while there is no change */
    struct kw_str description;
    uint64_t sent_states;                        /* orders the states that have the same serial */
    uint64_t deadline_ms, paused_ms, failing_ms; /* 0 unless it has one, is pausing the keys, or is failing */
    uint64_t recorded_ms, sent_ms, resumed_ms;   /* when it last wrote a record, sent a command, or gave up a pause */
    unsigned pauses;
    uint64_t largest; /* the bytes of the largest key that is copied whole */
    struct kw_family_outcome outcome;
    char error[512], alarm[384];
};

static inline const struct kw_meta_state *kw_family_mover_state(const struct kw_family_mover *mover) {
    return kw_raft_node_state(mover->task.raft_node);
}

/* ---- mover.c */

/* Completes the request with the current outcome, and makes the mover idle. */
void kw_family_mover_end_change(struct kw_family_mover *mover);
void kw_family_mover_send_state(struct kw_family_mover *mover, struct kw_family_shard *shard, enum kw_mover_phase phase,
                                const struct kw_families *to);

/* ---- mover_record.c */

/* These read a record of the families table. One that does not exist is empty, and has version 0. */
uint64_t kw_family_mover_record_version(const struct kw_family_mover *mover, const char *key);
struct kw_arg kw_family_mover_record_value(const struct kw_family_mover *mover, const char *key);
void kw_family_mover_record_submit(struct kw_family_mover *mover, const struct kw_meta_record *record);
/* Writes the event and the active families, unless their data is NULL, and writes or deletes the change record. */
void kw_family_mover_record_write(struct kw_family_mover *mover, enum kw_mover_step step, struct kw_arg event,
                                  struct kw_arg active, struct kw_arg change);
void kw_family_mover_record_change(struct kw_family_mover *mover, enum kw_mover_stage stage);
/* Ends the change with the new families, or with the old ones if it has failed. */
void kw_family_mover_record_result(struct kw_family_mover *mover);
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

/* Stores the families on the primaries that lack them. Returns true if the service must adopt theirs instead, or cannot
 * tell yet whether its change record is older than those. */
bool kw_family_mover_nodes_reconcile(struct kw_family_mover *mover);
