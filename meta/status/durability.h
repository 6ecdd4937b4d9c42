/* Where could a failure lose an acknowledged write? Runs on the event loop's thread. */
#pragma once

#include "meta/api/api.h"

/* Writes an array with a map for each exception to the default guarantee, with its `kind` and a `text` for operators.
 */
void kw_status_durability_write_gaps(const struct kw_api *api, struct kw_str *out, int resp);
