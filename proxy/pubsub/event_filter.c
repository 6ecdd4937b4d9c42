/* Queues, drops or renames a node's keyspace notifications by marker and slot ownership. Markers expire after 5 s. */
#include "proxy/pubsub/event_filter.h"

#include <string.h>

#include "base/alloc.h"
#include "base/table.h"
#include "cluster/slot.h"
#include "cluster/topology/topology.h"

enum { MARKER_TIMEOUT_US = 5 * 1000 * 1000 };

/* Any command can trigger these by looking up a key or using memory, so "mute" does not apply. */
static bool is_expiration_or_eviction(const struct kw_arg *event) {
    return kw_arg_equals(*event, "expired") || kw_arg_equals(*event, "hexpired") || kw_arg_equals(*event, "evicted");
}

static unsigned slot_of(const struct kw_notification *notification) {
    return kw_slot_of_key(notification->key.data, notification->key.len);
}

void kw_event_filter_deinit(struct kw_event_filter *filter) {
    kw_str_deinit(&filter->deferred);
    while (filter->head) {
        struct kw_notification *next = filter->head->next;
        kw_free(filter->head);
        filter->head = next;
    }
}

void kw_event_filter_add(struct kw_event_filter *filter, struct kw_notification *notification) {
    KW_ASSERT(!notification->next);
    const struct kw_arg *event = &notification->event;
    struct kw_arg deferred = {filter->deferred.data, filter->deferred.len};
    if (filter->is_replica || (deferred.len && kw_arg_same(deferred, notification->key)) ||
        (filter->muted && !is_expiration_or_eviction(event))) {
        kw_free(notification);
        return;
    }
    bool restores = kw_arg_equals(*event, "restore");
    if (filter->alias[0] && (restores || kw_arg_equals(*event, "del"))) {
        memcpy(notification->alias, filter->alias, sizeof(notification->alias));
    }
    notification->awaits_release = filter->hold_deadline_us && (restores || kw_arg_equals(*event, "new"));
    notification->awaits_slots = kw_slot_set_has(&filter->foreign, slot_of(notification));
    notification->is_tentative =
        filter->is_tentative && (filter->has_tentative_expirations || !is_expiration_or_eviction(event));
    filter->needs_slots |= notification->awaits_slots;
    if (filter->head) {
        filter->tail->next = notification;
    } else {
        filter->head = notification;
    }
    filter->tail = notification;
}

/*
 * A key has no real events on the target before it arrives, because clients use it on the source until then. So the
 * first "new" and the first "restore" of each migrated key are the migration's. A node sends one copy per subscription
 * and channel, and each copy has a different frame.
 */
static void release(struct kw_event_filter *filter, struct kw_arg keys) {
    struct kw_table migrated = {0}, frames = {0};
    size_t count = 0, used = 0;
    struct kw_arg key;
    for (struct kw_arg rest = keys; kw_notification_take_counted(&rest, &key);) count++;
    for (const struct kw_notification *queued = filter->head; queued; queued = queued->next) count++;
    struct kw_table_node *nodes = kw_calloc(count + 1, sizeof(*nodes));
    while (kw_notification_take_counted(&keys, &key)) {
        if (!kw_table_find(&migrated, key.data, key.len)) kw_table_add(&migrated, &nodes[used++], key.data, key.len);
    }
    for (struct kw_notification *queued = filter->head; queued; queued = queued->next) {
        if (queued->awaits_release && kw_table_find(&migrated, queued->key.data, queued->key.len) &&
            !kw_table_find(&frames, queued->frame, queued->frame_len)) {
            kw_table_add(&frames, &nodes[used++], queued->frame, queued->frame_len);
            queued->dropped = true;
        }
        queued->awaits_release = false;
    }
    kw_table_deinit(&migrated);
    kw_table_deinit(&frames);
    kw_free(nodes);
    filter->hold_deadline_us = 0;
}

static void end_tentative(struct kw_event_filter *filter, bool is_undone) {
    for (struct kw_notification *queued = filter->head; filter->is_tentative && queued; queued = queued->next) {
        queued->dropped |= queued->is_tentative && is_undone;
        queued->is_tentative = false;
    }
    filter->is_tentative = filter->has_tentative_expirations = false;
}

static void end_marker(struct kw_event_filter *filter) {
    filter->muted = false;
    kw_str_deinit(&filter->deferred);
    memset(filter->alias, 0, sizeof(filter->alias));
}

/* A reply to CLUSTER NODES that follows the takeover cannot classify the notifications that precede it. */
static void mark_import(struct kw_event_filter *filter, struct kw_arg range, bool completed) {
    struct kw_slot_set slots;
    if (!kw_slot_set_parse(&slots, range.data, range.data + range.len)) return;
    for (unsigned slot = kw_slot_set_next(&slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(&slots, slot + 1))
        (completed ? kw_slot_set_remove : kw_slot_set_add)(&filter->foreign, slot);
    for (struct kw_notification *queued = filter->head; completed && queued; queued = queued->next)
        queued->dropped |= queued->awaits_slots && kw_slot_set_has(&slots, slot_of(queued));
}

void kw_event_filter_mark(struct kw_event_filter *filter, const struct kw_arg *marker, uint64_t now_us) {
    struct kw_arg operand = *marker;
    struct kw_arg verb = kw_arg_cut(&operand, ' ');
    if (kw_arg_equals(verb, "hold") || kw_arg_equals(verb, "release")) {
        release(filter, operand);
        if (kw_arg_equals(verb, "hold")) filter->hold_deadline_us = now_us + MARKER_TIMEOUT_US;
        return;
    }
    if (kw_arg_equals(verb, "import") || kw_arg_equals(verb, "imported")) {
        mark_import(filter, operand, kw_arg_equals(verb, "imported"));
        return;
    }
    if (kw_arg_equals(verb, "tentative") || kw_arg_equals(verb, "final") || kw_arg_equals(verb, "undone")) {
        end_tentative(filter, kw_arg_equals(verb, "undone"));
        filter->is_tentative = kw_arg_equals(verb, "tentative");
        filter->tentative_deadline_us = now_us + MARKER_TIMEOUT_US;
        return;
    }
    if (kw_arg_equals(verb, "expirations")) {
        filter->has_tentative_expirations = kw_arg_equals(operand, "tentative");
        return;
    }
    if (kw_arg_equals(verb, "role")) {
        filter->is_replica = kw_arg_equals(operand, "replica");
        filter->foreign = (struct kw_slot_set){0}; /* it must not count as a node without slots */
        filter->needs_slots = true;
        return;
    }
    filter->end_deadline_us = now_us + MARKER_TIMEOUT_US;
    if (kw_arg_equals(verb, "defer")) { /* it can occur inside a "mute" or an "as" */
        kw_str_set(&filter->deferred, operand.data, operand.len);
        return;
    }
    end_marker(filter);
    filter->muted = kw_arg_equals(verb, "mute");
    if (kw_arg_equals(verb, "as") && operand.len < sizeof(filter->alias))
        memcpy(filter->alias, operand.data, operand.len);
}

/*
 * A notification is dropped only if the node served its slot neither before nor after it. If the node gained the slot
 * in between, the notification may be a client's.
 */
void kw_event_filter_set_slots(struct kw_event_filter *filter, const struct kw_topology_view *view) {
    filter->foreign = (struct kw_slot_set){0};
    for (unsigned slot = 0; view && slot < KW_SLOT_COUNT; slot++) {
        if (!kw_topology_view_self_serves(view, slot)) kw_slot_set_add(&filter->foreign, slot);
    }
    for (struct kw_notification *queued = filter->head; queued; queued = queued->next) {
        queued->dropped |= queued->awaits_slots && kw_slot_set_has(&filter->foreign, slot_of(queued));
        queued->awaits_slots = false;
    }
    filter->needs_slots = false;
}

bool kw_event_filter_tick(struct kw_event_filter *filter, uint64_t now_us) {
    if (now_us >= filter->end_deadline_us) end_marker(filter);
    if (now_us >= filter->tentative_deadline_us) end_tentative(filter, false);
    /* A hold that delays nothing may last, because a frozen node restores its batch when it resumes. */
    if (filter->hold_deadline_us && !filter->head) filter->hold_deadline_us = now_us + MARKER_TIMEOUT_US;
    if (!filter->hold_deadline_us || now_us < filter->hold_deadline_us) return true;
    release(filter, (struct kw_arg){"", 0});
    return false;
}

struct kw_notification *kw_event_filter_next(struct kw_event_filter *filter) {
    while (filter->head && !filter->head->awaits_release && !filter->head->awaits_slots &&
           !filter->head->is_tentative) {
        struct kw_notification *first = filter->head;
        filter->head = first->next;
        if (!first->dropped) return first;
        kw_free(first);
    }
    return NULL;
}
