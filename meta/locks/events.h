/* Pushes lock events to their subscribers. Loop thread only. */
#pragma once

#include "meta/api/api.h"
#include "meta/locks/state/lock.h"

/* The listener that feeds KEYWAY EVENTS. Its context is the API. */
kw_lock_event_fn kw_lock_events_push;
