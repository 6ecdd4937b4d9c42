/* Counts the calls of scripts and functions. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/* Records a completed call of a script or function. */
void kw_script_call_count(struct kw_worker *worker, const struct kw_request *req);
