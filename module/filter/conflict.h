/* Rejects the commands that conflict with a lock or with the fence. */
#pragma once

#include "module/filter/request.h"

/* Returns true if it has rejected the command. */
bool kw_filter_conflict_reject(struct kw_filter_request *r);
