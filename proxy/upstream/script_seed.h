/* Seeds a node's math.random before a link's first script. Worker thread only. */
#pragma once

#include "proxy/core/request.h"

/* Call before queuing a client's script on the link. `sets_seed` is true if the script may call math.randomseed. */
void kw_script_seed_prepare(struct kw_link *link, bool sets_seed);
