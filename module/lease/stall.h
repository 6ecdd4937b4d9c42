/* Which writes a stalled primary had not acknowledged. */
#ifndef KW_MODULE_LEASE_STALL_H
#define KW_MODULE_LEASE_STALL_H

#include "module/server/api.h"

void kw_stall_on_loop(bool after_sleep);
void kw_stall_print_info(rm_info_context *info);

#endif
