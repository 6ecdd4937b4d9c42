/* Decides which keys are tracked, and which are queued to be copied again. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Adds the key to its source's `changed`. */
void kw_import_tracking_queue(const struct kw_import_key *key, bool is_late);
/* Does the same, and stops tracking the key, so that all of it is copied. That frees `key` if it is the tracked one. */
void kw_import_tracking_invalidate(const struct kw_import_key *key, bool is_late);
/* Invalidates the keys in `postponed`. The job must do so before it can finish. */
void kw_import_tracking_queue_postponed(struct kw_import_job *job);
/* Starts to track a key as KW_IMPORT_UNWRITTEN, and returns the tracked one. May stop tracking small keys. */
struct kw_import_key *kw_import_tracking_start(const struct kw_import_key *key);
/* Returns the key if it is tracked for this source. It is valid until the next write, flush or read of a stream. */
struct kw_import_key *kw_import_tracking_find_name(struct kw_import_source *source, unsigned database,
                                                   struct kw_arg name);

static inline struct kw_import_key *kw_import_tracking_find(const struct kw_import_key *key) {
    return kw_import_tracking_find_name(key->source, key->database, (struct kw_arg){key->name, key->len});
}

/* Empties all of the source's own sets. The job's `tracked` is not one of them. */
void kw_import_tracking_clear_source(struct kw_import_source *source);

/*
 * Gives the job's keys their names under a new mapping. No write may be in flight. `mapping` identifies the part whose
 * changes can give a name another meaning. If that differs, all keys are copied again.
 */
void kw_import_tracking_remap(struct kw_import_job *job, unsigned long long mapping);
