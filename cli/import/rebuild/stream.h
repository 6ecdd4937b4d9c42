/* Copies a stream and its consumer groups with ordinary commands. Main thread. */
#pragma once

#include "cli/import/rebuild/rebuild.h"

/* Prepares the first read of a stream that is not copied with DUMP. */
void kw_rebuild_stream_start(struct kw_rebuild *job);
void kw_rebuild_stream_free(struct kw_rebuild_stream *stream); /* NULL is allowed */

/* Handles the reply to XINFO GROUPS. */
kw_rebuild_handler kw_rebuild_stream_on_groups;
