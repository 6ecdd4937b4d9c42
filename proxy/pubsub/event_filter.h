/*
 * Removes the notifications that Keyway's own commands and slot migrations cause from one node's stream.
 *
 * The filter has two inputs besides the notifications, and receives both in stream order: markers (see
 * lua/scripts/event_markers.h), and the node's replies to CLUSTER NODES. The replies identify the writes of an atomic
 * slot migration, which a node applies to slots that it does not serve yet.
 *
 * A notification that cannot be classified yet is queued, and so are all later ones, to preserve their order. If its
 * input never arrives, the caller is told. Worker thread only.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "cluster/slot_set.h"
#include "proxy/pubsub/notification.h"

struct kw_topology_view;

/* Initialize with zeros. */
struct kw_event_filter {
    struct kw_notification *head, *tail; /* owned queue */
    struct kw_slot_set foreign;          /* the slots that the node neither owned nor imported at its last reply */
    bool needs_slots;                    /* a queued notification waits for kw_event_filter_set_slots() */
    bool muted;
    bool is_tentative;              /* a "tentative" marker is in effect */
    bool has_tentative_expirations; /* it applies to expirations too */
    bool is_replica;                /* its notifications repeat those of its primary */
    char alias[16];                 /* the EVENT of an "as" marker, or "" */
    struct kw_str deferred;         /* owned; the KEY of a "defer" marker, or empty */
    uint64_t end_deadline_us;       /* when `muted`, `alias` and `deferred` lapse */
    uint64_t tentative_deadline_us; /* when `is_tentative` does */
    uint64_t hold_deadline_us;      /* 0 unless a "hold" marker is in effect */
};

/* Frees the queued notifications. */
void kw_event_filter_deinit(struct kw_event_filter *filter);

/* Takes ownership of a notification, and either drops or queues it. */
void kw_event_filter_add(struct kw_event_filter *filter, struct kw_notification *notification);

/* Applies a marker of this node, without its node ID. Ignores unknown markers. */
void kw_event_filter_mark(struct kw_event_filter *filter, const struct kw_arg *marker, uint64_t now_us);

/* Applies the node's reply to CLUSTER NODES. If `view` is NULL, the node is assumed to serve all slots. */
void kw_event_filter_set_slots(struct kw_event_filter *filter, const struct kw_topology_view *view);

/*
 * Cancels markers whose counterpart is overdue, because their sender has failed. Returns false if some notifications
 * will now be delivered although they may come from a migration.
 */
bool kw_event_filter_tick(struct kw_event_filter *filter, uint64_t now_us);

/* Returns the next notification to deliver, or NULL. The caller frees it. */
struct kw_notification *kw_event_filter_next(struct kw_event_filter *filter);
