/* Which writes a stalled primary had not acknowledged. */
#pragma once

#include "module/server/api.h"

/* The filter sets it for every command except those with which a client waits for replicas. */
extern bool kw_stall_may_have_written;

void kw_stall_on_loop(bool after_sleep);
void kw_stall_print_info(rm_info_context *info);
/* Returns true if the latest kw_stall_on_loop() has found this primary at the end of a stall. */
bool kw_stall_has_just_ended(void);
