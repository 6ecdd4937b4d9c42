/* Finds the MIGRATING and IMPORTING marks that no migration needs, and clears or reports them. Loop thread only. */
#pragma once

#include "meta/migration/migrator.h"

struct kw_mark_sweep;

/* Starts to sweep whenever this node is the leader. `migrator` is borrowed until the sweep is closed. */
struct kw_mark_sweep *kw_mark_sweep_new(uv_loop_t *loop, struct kw_migrator *migrator);
/* The memory is freed from the loop. */
void kw_mark_sweep_close(struct kw_mark_sweep *sweep);
