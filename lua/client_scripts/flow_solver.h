/* Solves the constraints of a library's flow graph. Thread-safe. */
#pragma once

#include "lua/client_scripts/flow_graph.h"

/* Fills in the nodes, the callbacks, and each event's findings. Only code that can run contributes to them. */
void kw_flow_solver_run(struct kw_flow_graph *graph);
