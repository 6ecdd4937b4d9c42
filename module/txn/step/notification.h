/* Keeps a step's own commands out of the keyspace notifications that clients receive. Main thread only. */
#pragma once

#include "module/txn/step/server_table.h"

#define KW_NOTIFICATION_CHANNEL KW_TEXT("__keyway__:events") /* of the markers */

/*
 * Tells the proxies how to treat the next notifications. lua/scripts/event_markers.h lists the markers. Returns true if
 * the marker "end" must follow.
 */
bool kw_txn_notification_mark(const struct kw_step_server *server, struct kw_arena *arena, struct kw_text marker);
