/* The sources' replication streams. No connection to a source may have replies pending. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Resumes the stream. If the offset is gone, starts from the current one and sets `needs_rescan`. False on failure. */
bool kw_import_feed_open(struct kw_import_source *source);
/* Returns true if another job, or a similar tool, reads the source's stream. Call it before opening the feed. */
bool kw_import_feed_has_other_reader(struct kw_import_source *source);
/* Applies the commands of all streams for `ms` milliseconds, or only those that have arrived if that is 0. */
void kw_import_feed_follow(struct kw_import_job *job, unsigned ms);
/* Applies the stream up to exactly `offset`. Returns false if the job has failed, or needs a rescan. */
bool kw_import_feed_advance(struct kw_import_source *source, unsigned long long offset);
/* Does that for every source, up to its current offset. */
bool kw_import_feed_catch_up(struct kw_import_job *job);
/* Sends all heartbeats during a long wait. Fails the job and closes a stream that its source would wait for. */
void kw_import_feed_watch_sources(struct kw_import_job *job);
/* Sets `end_offset` and `is_primary` from INFO replication. Returns false after failing the job. */
bool kw_import_feed_read_offset(struct kw_import_source *source);
/* Does the same with the next reply of a pipeline on the key's `from`. Returns the offset. */
unsigned long long kw_import_feed_receive_offset(const struct kw_import_key *key);
