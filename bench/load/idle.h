/* The idle workload: connections that send one request and then stay open. */
#pragma once

#include "bench/load/run.h"

/* Sends one request per client, prints `ready`, and waits for EOF on standard input. */
void load_idle(struct load_run *run);
