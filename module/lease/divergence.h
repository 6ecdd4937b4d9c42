/* A replica that has rejected a command of its primary. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* Looks for new rejections. Returns true if the node is a replica that has diverged. */
bool kw_divergence_check(void);
/* Keeps a diverged replica from replying to its primary's request for an acknowledgment. */
void kw_divergence_on_replconf(rm_command *replconf);
/* Call it from the server's timer, after that has queued its own acknowledgment and before it is sent. */
void kw_divergence_tick(void);
void kw_divergence_on_loading(uint64_t phase);
/* Returns the newest release that a diverged replica may copy now, or 0. The primary checks it with the next one. */
int kw_divergence_newest_source(void);
bool kw_divergence_may_copy(kw_text newest_source);
