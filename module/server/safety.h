/* Records which safety steps have failed on this node, for as long as their danger lasts. */
#pragma once

#include "base/safety_steps.h"
#include "module/server/api.h"

/* Records a failure, or that the danger is over. It logs only a change, so a step may be retried at any rate. */
void kw_safety_report(enum kw_safety_step step, bool has_failed);
/* Frees the result of rm.Call(). If that is an error, reports the step and returns false. A success clears nothing. */
bool kw_safety_check_call(enum kw_safety_step step, rm_reply *reply);
bool kw_safety_has_failed(enum kw_safety_step step);
void kw_safety_print_info(rm_info_context *info);
