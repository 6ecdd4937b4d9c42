/* What drives the world, for the test and for the processes' own files. */
#ifndef KW_TESTS_FAILOVER_EVENTS_H
#define KW_TESTS_FAILOVER_EVENTS_H

#include "sim.h"

void sim_run(uint64_t for_ms);
/* What has waited comes now, in order; where `late` is called it comes later by that much. */
void sim_thaw(int process, event_fn *late, unsigned late_ms);
void sim_forget(void);

#endif
