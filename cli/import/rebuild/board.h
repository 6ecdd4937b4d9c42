/* Copies a large sorted set that is being trimmed, such as a leaderboard, in parts. Main thread. */
#pragma once

#include "cli/import/rebuild/rebuild.h"

/* Prepares the first read. */
void kw_rebuild_board_start(struct kw_rebuild *job);
void kw_rebuild_board_free(struct kw_rebuild_board *board); /* NULL is allowed */
