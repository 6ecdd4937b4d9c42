/* The steps that run a program with scripts, or with commands that span slots. */
#pragma once

#include "module/txn/step/step.h"

/*
 * These return true if the hop has paused, and has replied to hop.lua. Otherwise, the step has its reply or its error.
 */
bool kw_hop_steps_start(struct kw_step *s);
/* `args` is what hop.lua has passed after the secret. */
bool kw_hop_steps_resume(struct kw_hop *h, struct kw_text_list args);
