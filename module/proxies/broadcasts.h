/* Tells the proxies when messages that use the cluster bus can be lost, or have been. Main thread only. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

void kw_broadcasts_init(rm_context *context);
/* Call it for each PUBLISH that may run. */
void kw_broadcasts_note(struct kw_text channel);
/* Call it before and after each sleep. */
void kw_broadcasts_on_loop(rm_context *context);
/* Call it from the server's periodic timer. */
void kw_broadcasts_tick(void);
