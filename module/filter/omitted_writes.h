/* Detects the writes that the stream of an atomic slot migration lacks. */
#pragma once

#include "module/filter/request.h"

/* Call it for each command inside MULTI and for each EXEC, even while no slot migrates. */
void kw_omitted_writes_check_transaction(const struct kw_filter_request *r);
/* Call it for every command while kw_handover_guard_is_source is set, including the module's own calls. */
void kw_omitted_writes_check_command(rm_command *command);
