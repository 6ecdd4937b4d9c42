/*
 * Markers that keep Keyway's own commands out of the keyspace notifications that clients receive.
 *
 * A script publishes a marker on the node that it runs on, so a subscribed connection receives it in order with that
 * node's notifications. The cluster bus also forwards it to the other nodes, so the payload starts with the node's ID
 * ("-" without cluster mode) and a space. One of these follows:
 *
 *   mute           Notifications are internal until "end", except for expirations and evictions.
 *   as EVENT       Until "end", clients receive "restore" and "del" as EVENT.
 *   end
 *   hold           A MIGRATE is about to restore keys on this node. Other clients' commands can run in between.
 *   release KEYS   The MIGRATE has finished. KEYS are the keys that it restored, each as LENGTH:NAME.
 *
 * The server module publishes these:
 *
 *   defer KEY             Until the next marker, notifications for KEY are internal. Some are announced later.
 *   tentative             The next notifications come from a step that may be undone. One of these two follows:
 *   final                 Its writes remain.
 *   undone                They do not, so its notifications are internal, except for expirations and evictions.
 *   expirations STATE     With "tentative", that step causes the next expirations, so they can be undone too. With
 *                         "real", it no longer does.
 *   import FIRST-LAST     Notifications for these slots now come from the migration.
 *   imported FIRST-LAST   The node has taken over the slots, so later ones come from clients.
 *   role ROLE             The node is now a "primary" or a "replica".
 *   families SERIAL HASH  The node serves moved keys under the names of these key families from now on.
 *   unsure                The notification of a moved key may have been missed or repeated.
 *
 * Most markers are sent only if their channel has a subscriber. Every worker with subscribers needs the next two, so
 * they use KW_BUS_CHANNEL instead:
 *
 *   broadcasts            Clients have published on this node, so its crash may lose messages.
 *   unlinked              This node may have missed broadcasts, because a link of the cluster bus was broken.
 *
 * The proxies use KW_EVENTS_CHANNEL for markers of their own; see cut.h and home.c in
 * proxy/pubsub/.
 *
 * lua/scripts/events.lua publishes the markers, and proxy/pubsub/event_filter.h describes the receiving side.
 */
#pragma once

#include "base/arg.h"

#define KW_EVENTS_CHANNEL "__keyway__:events"
#define KW_BUS_CHANNEL    KW_EVENTS_CHANNEL ":bus"

static inline bool kw_event_markers_is_channel(struct kw_arg name) {
    return kw_arg_equals(name, KW_EVENTS_CHANNEL) || kw_arg_equals(name, KW_BUS_CHANNEL);
}
