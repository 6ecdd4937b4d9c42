/*
 * What a backup log has of each shard after some record. The writer and the readers derive it with the same rules, and
 * every segment starts with a copy. No I/O. It is a JSON object:
 *
 *   shards     by shard number:
 *     replid, end   the stream continues at this offset of this replication ID
 *     migrations    the primary's count of atomic migration events
 *     base          the head of the base from which the stream is complete, if there is one. `path` is added to it: the
 *                   replication IDs that have ended since, each with its last offset.
 *   metadata   the number of the segment with the current metadata image, if there is one
 *   point      the time of the last restore point
 *   gap        when the writer last had to skip a part of a stream
 */
#pragma once

#include "base/json.h"

json_t *kw_positions_new(void);

/* Returns a copy without the bases and the metadata, for a reader that lacks the earlier segments. */
json_t *kw_positions_adopt(const json_t *positions);

/* Updates the positions with the head of the next record, which is in the segment with this number. */
void kw_positions_apply(json_t *positions, const json_t *head, int64_t segment);

/* These return NULL if there is no such member. */
json_t *kw_positions_shard(const json_t *positions, const char *shard);
json_t *kw_positions_base(const json_t *positions, const char *shard);

/* Returns true if the log has everything that this "point" record needs. */
bool kw_positions_can_restore(const json_t *positions, const json_t *point);

/* Returns the first segment that later restore points need, or 0 if a base or the metadata is still to come. */
int64_t kw_positions_first_needed(const json_t *positions);
