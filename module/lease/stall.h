/* Which writes a stalled primary had not acknowledged. */
#pragma once

#include "module/server/api.h"

void kw_stall_on_loop(bool after_sleep);
void kw_stall_print_info(rm_info_context *info);
