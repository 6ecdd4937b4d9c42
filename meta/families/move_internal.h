/* The state and functions that the files of the family mover share. */
#pragma once

#include <sys/queue.h>

#include "cluster/keyspace/family.h"
#include "meta/families/move.h"
#include "meta/families/move_connections.h"

enum { KW_MOVER_RETRY_MS = 20 };

/* The step whose replies the mover is waiting for. */
enum kw_mover_step {
    KW_MOVER_IDLE,
    KW_MOVER_ADOPTING,   /* reads the families of a node that has newer ones */
    KW_MOVER_CONNECTING, /* to all primaries */
    KW_MOVER_PREPARING,  /* writes the first record */
    KW_MOVER_SCANNING,
    KW_MOVER_DRAINING,
    KW_MOVER_FREEZING,
    KW_MOVER_DECIDING, /* writes the second record; the change can no longer fail */
    KW_MOVER_FETCHING, /* a batch */
    KW_MOVER_RESTORING,
    KW_MOVER_DELETING,
    KW_MOVER_FINISHING, /* replaces the record with the resulting families */
    KW_MOVER_PUBLISHING,
    KW_MOVER_SETTLING,
};

struct kw_mover_request {
    STAILQ_ENTRY(kw_mover_request) link;
    struct kw_family_request fields;
};

struct kw_family_mover {
    struct kw_task task;
    struct kw_family_mover_options options;
    struct kw_family_round round;
    STAILQ_HEAD(, kw_mover_request) queue;
    struct kw_mover_request *request; /* owned; NULL if the change was resumed */
    enum kw_mover_step step;
    bool is_recording, has_caught_up, cancels;
    struct kw_families *from, *to; /* owned; NULL while there is no change */
    struct kw_families *original;  /* owned; the result of a reversal, unless it was resumed */
    struct kw_str description;
    uint64_t sent_states; /* orders the states that have the same serial */
    uint64_t deadline_ms, paused_ms, failing_ms, largest;
    struct kw_family_outcome outcome;
    char error[512];
};

/* ---- move_keys.c */

/* Completes the request with the current outcome, and makes the mover idle. */
void kw_mover_end_change(struct kw_family_mover *mover);
void kw_mover_send_state(struct kw_family_mover *mover, struct kw_family_shard *shard, const char *phase,
                         const struct kw_families *from, const struct kw_families *to);

/* ---- move_record.c */

const struct kw_meta_state *kw_mover_state(const struct kw_family_mover *mover);
/* These read a record of the families table. One that does not exist is empty, and has version 0. */
uint64_t kw_mover_version(const struct kw_family_mover *mover, const char *key);
struct kw_arg kw_mover_value(const struct kw_family_mover *mover, const char *key);
void kw_mover_submit(struct kw_family_mover *mover, const struct kw_record *record);
/* Writes the event and the active families, unless their data is NULL, and writes or deletes the change record. */
void kw_mover_record(struct kw_family_mover *mover, enum kw_mover_step step, struct kw_arg event, struct kw_arg active,
                     struct kw_arg change);
void kw_mover_record_change(struct kw_family_mover *mover, enum kw_mover_step step);
/* Activates the new families, or the old ones again if the change has failed. */
void kw_mover_record_result(struct kw_family_mover *mover);
/* Loads a change record. Returns false if a newer version wrote it. */
bool kw_mover_load_change(struct kw_family_mover *mover, struct kw_arg rest, bool *is_decided);
/* Continues from the change record of an earlier leader. */
void kw_mover_resume(struct kw_family_mover *mover, struct kw_arg change);

/* ---- move_checks.c */

/* Sets the outcome to a failure, and returns false. A check that returns false has called it. */
bool kw_mover_reject(struct kw_family_mover *mover, enum kw_family_status status, const char *text, ...)
    KW_PRINTF(3, 4);
/* Returns 0, for no limit, if the change is forced, resumed or reversed. */
uint64_t kw_mover_pause_limit_ms(const struct kw_family_mover *mover);
uint64_t kw_mover_key_limit_us(const struct kw_family_mover *mover);
bool kw_mover_check_cluster(struct kw_family_mover *mover);
/* Checks whether the change is worth making, by the request's own measure. */
bool kw_mover_check_purpose(struct kw_family_mover *mover, const struct kw_family_progress *found);
/* Checks that the targets have memory for the current batch. */
bool kw_mover_check_batch(struct kw_family_mover *mover);
bool kw_mover_check_largest_key(struct kw_family_mover *mover, const struct kw_family_progress *found);
bool kw_mover_check_keys(struct kw_family_mover *mover, const struct kw_family_progress *found);
/*
 * Returns false at the last moment at which the keys can move back within the limit, unless finishing is faster. A
 * failure is expected to last as long again. The keys are the cause only if even the best pace is too slow.
 */
bool kw_mover_check_pause(struct kw_family_mover *mover, const struct kw_family_progress *left);

/* ---- node_copies.c */

/* Stores the families on the primaries that lack them. Returns true if the service must adopt theirs instead. */
bool kw_mover_reconcile(struct kw_family_mover *mover);
