/*
 * KW.LIBRARIES returns a number that changes whenever a function library may have been replaced or deleted. A proxy
 * renews its copy of the libraries with it, instead of listing them (proxy/scripting/function_list.h). Main thread
 * only.
 */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

/* Call it for each FUNCTION command that the filter sees, before it runs. */
void kw_library_stamp_on_command(rm_string *const *argv, int argc);
/* Call it when the node has loaded other data. */
void kw_library_stamp_invalidate(void);

int kw_library_stamp_command(rm_context *context, rm_string **argv, int argc);
