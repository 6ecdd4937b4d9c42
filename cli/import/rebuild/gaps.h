/*
 * The replication stream does not say which element LMOVE has moved. If it comes from a list that is not copied yet,
 * the destination's copy gets a *gap* at that end, instead of being copied again. Later pushes there widen the gap, and
 * pops narrow it. The list stays tracked, and is queued for a repair that reads only its ends. Main thread.
 */
#pragma once

#include "cli/import/state/job.h"

/* Returns the gaps of the key's copy, or NULL if it has none. They are borrowed until the next write to the target. */
struct kw_import_gaps *kw_import_gaps_find(const struct kw_import_key *key);

/* Records the push of an unknown element to a tracked list. */
void kw_import_gaps_add(struct kw_import_key *list, bool at_head);

enum kw_import_gap_effect {
    KW_GAP_UNAFFECTED, /* the command must be replayed as usual */
    KW_GAP_ABSORBED,   /* it has changed only a gap */
    KW_GAP_UNKNOWN,    /* the list must be copied again */
};

/* Applies a command of the stream to open gaps. For half of a list move, a push has no element. */
enum kw_import_gap_effect kw_import_gaps_follow(struct kw_import_gaps *gaps, const struct kw_arg *argv, size_t argc);

/* Makes the job fill the gaps in one round. It queues the list again if they are too wide for that. */
void kw_import_gaps_start_repair(struct kw_rebuild *job);
