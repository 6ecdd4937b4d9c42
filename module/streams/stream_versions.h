/*
 * Tells whether the entries or the groups of a stream may have changed between two moments. A delivery to a group is no
 * such change, because it has no keyspace event. Main thread only.
 */
#pragma once

#include "module/lib/text.h"

/* Starts to count the changes, unless it has already. Returns false if it cannot. */
bool kw_stream_versions_start(void);

/*
 * Returns the version of a stream, which need not exist. A change gives it another one, and so may a change of another
 * key. No other node returns the same version.
 */
uint64_t kw_stream_versions_get(struct kw_text key);

/* Changes all versions. Call it if keys may have been replaced without a keyspace event. */
void kw_stream_versions_reset(void);
