/*
 * Rates a request for cluster/catalog/repeat_rule.h, from its commands and from this worker's record of their earlier
 * calls. Only a lost link needs it, so it may parse the request again. Worker thread only.
 */
#pragma once

#include "cluster/catalog/repeat_rule.h"
#include "proxy/core/request.h"

enum kw_repeat_risk kw_repeat_risk_of_request(struct kw_worker *worker, const struct kw_request *req);
/* Returns the highest risk of a sequence of commands in RESP, as a client or core/client_command.h has them. */
enum kw_repeat_risk kw_repeat_risk_of_commands(struct kw_worker *worker, struct kw_arg commands);
