/* Applies a source's changes to the target. Main thread. */
#pragma once

#include "cli/import/state/job.h"

/* Replays a command of the stream, or queues the keys that it changes. Arguments end with NUL. */
void kw_import_replay_command(struct kw_import_source *source, const struct kw_arg *argv, size_t argc);
