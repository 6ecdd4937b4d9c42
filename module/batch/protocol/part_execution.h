/* Runs the entries of a committed part. */
#pragma once

#include "module/batch/protocol/part_node.h"

/* Serves APPLY for a record that has its turn. It replies or blocks, and may free the part. */
void kw_part_execution_apply(struct kw_part_node *node, struct kw_queued_part *part, uint64_t attempt);
/*
 * Does the same for a record with KW_BATCH_AT_ONCE that was admitted in this command. It is not stored, and need not be
 * locked unless it has scripts or a client is blocked in one of its slots.
 */
void kw_part_execution_apply_at_once(struct kw_part_node *node, struct kw_queued_part *part);
/* Runs the next stage of each part that has one. Call it from a timer, which may write. */
void kw_part_execution_run_stages(struct kw_part_node *node);
