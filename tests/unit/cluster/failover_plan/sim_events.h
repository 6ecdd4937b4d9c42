/* The simulator's event loop, used by the test and the process models. */
#pragma once

#include "sim.h"

void sim_run(uint64_t duration_ms);
/* Delivers the process's deferred events in order. */
void sim_thaw(int process);
void sim_clear_events(void);
