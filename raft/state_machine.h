/*
 * What a Raft node needs from the state machine that it replicates. A record is one command, and a log entry is a batch
 * of records. The node never looks inside records, results, entries or snapshots. All functions run on the loop thread,
 * except where noted.
 */
#pragma once

#include "base/str.h"
#include "raft/pages/table.h"

/* The state machine defines these. */
struct kw_meta_record;
struct kw_meta_record_result;
struct kw_meta_state;
struct kw_meta_snapshot;

/* Receives the result of each record of an entry, in order. */
typedef void kw_meta_record_result_fn(void *ctx, unsigned nth, const struct kw_meta_record_result *result);

struct kw_raft_state_machine {
    struct kw_meta_state *(*create)(void);
    void (*destroy)(struct kw_meta_state *state); /* accepts NULL */

    /* Building an entry. `time_ms` is the leader's wall clock. A finished entry is a multiple of 8 bytes long. */
    void (*begin_entry)(struct kw_str *entry, uint64_t time_ms);
    void (*add_record)(struct kw_str *entry, const struct kw_meta_record *record);
    void (*end_entry)(struct kw_str *entry, unsigned record_count);
    size_t (*record_size)(const struct kw_meta_record *record); /* an upper bound on its encoded size */
    size_t result_size;                                         /* of struct kw_meta_record_result */
    const struct kw_meta_record *nop;                           /* a new leader's first record */

    /*
     * These apply an entry and replace the state with a snapshot. An error stops the node, which then takes no
     * more snapshots. KW_EUNKNOWN means that the data needs another version, and `why` then has the fix. `load`
     * explains every error.
     */
    int (*apply)(struct kw_meta_state *state, uint64_t index, const void *entry, size_t len,
                 kw_meta_record_result_fn *fn, void *ctx, char *why, size_t why_size);
    int (*load)(struct kw_meta_state *state, const void *bytes, size_t len, char *why, size_t why_size);

    /* Returns an immutable image of the state. Its pieces are the snapshot, and are borrowed from the image. */
    struct kw_meta_snapshot *(*freeze)(struct kw_meta_state *state);
    const struct kw_image_piece *(*image_pieces)(const struct kw_meta_snapshot *image, size_t *count);
    void (*free_image)(struct kw_meta_snapshot *image); /* any thread */

    /* Format levels, which let members of different versions work together (node_level.c). */
    unsigned (*supported_level)(void);
    unsigned (*active_level)(const struct kw_meta_state *state);
    const struct kw_meta_record *(*level_record)(unsigned level); /* activates a level; valid until the next call */
};
