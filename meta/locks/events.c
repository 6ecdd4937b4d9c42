/* Tells the subscribers of KEYWAY EVENTS when a lock is granted, released, lost or expired. */
#include "meta/locks/events.h"

static const char *lock_event_name(const struct kw_lock_event *event) {
    const struct kw_claim *claim = event->claim;
    if (!claim || claim->token == 0) return NULL;
    /* otherwise renewed */
    if (event->kind == KW_CLAIM_HOLDS) return claim->token == claim->version ? "granted" : NULL;
    if (event->kind != KW_CLAIM_REMOVED) return NULL;
    if (event->op == KW_LOCK_END) return "expired";
    return event->op == KW_LOCK_FORCE ? "lost" : "released";
}

/* Events occur in the middle of a state change, where no connection may be closed. They are sent after the change. */
void kw_lock_events_push(void *ctx, const struct kw_lock_event *event) {
    struct kw_str *pushes = kw_api_watch_lock_events(ctx);
    const char *event_name = pushes ? lock_event_name(event) : NULL;
    if (!event_name) return;
    struct kw_str text = {0};
    kw_str_printf(&text, "%s %llu ", event_name, (unsigned long long)event->claim->token);
    kw_str_append(&text, event->claim->owner, event->claim->owner_len);
    kw_str_resp_push(pushes, 3, 4);
    kw_str_resp_named_text(pushes, "keyway", "lock");
    kw_str_resp_bulk(pushes, event->claim->name, event->claim->name_len);
    kw_str_resp_bulk(pushes, text.data, text.len);
    kw_str_deinit(&text);
}
