/*
 * Markers that tell the proxies how to treat the next keyspace notifications (lua/scripts/event_markers.h). The server
 * delivers them in order with those notifications.
 */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

#define KW_MARKER_CHANNEL     "__keyway__:events"
#define KW_BUS_MARKER_CHANNEL KW_MARKER_CHANNEL ":bus"

/* Publishes a marker, on a primary in cluster mode. Calls no command. */
void kw_event_markers_publish(rm_context *context, struct kw_text marker);
/* Does the same on either channel, and on a replica too. */
void kw_event_markers_publish_on(rm_context *context, struct kw_text name, struct kw_text marker);
