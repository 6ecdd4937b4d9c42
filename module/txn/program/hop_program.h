/* Runs the commands of a hop's program, in order. */
#pragma once

#include "module/txn/hop/hop.h"

/*
 * Runs commands until the program ends, one is suspended, or the step fails. Returns true if it has instead reached a
 * script, and has replied to hop.lua. The step must then pause until that has run the script.
 */
bool kw_hop_program_run(struct kw_hop *h);
/* Call this when hop.lua has run that script. Continues, and returns like kw_hop_program_run(). */
bool kw_hop_program_resume(struct kw_hop *h);
