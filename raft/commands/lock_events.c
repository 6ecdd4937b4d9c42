/*
 * Tells tagged connections that have said KEYWAY EVENTS what becomes of locks. An event comes in the middle of a change
 * of the state, where no connection may be closed: so it is written down, and sent when the change is complete.
 */
#include "base/base.h"
#include "raft/api/api_internal.h"

static const char *name_of(const struct kw_lock_event *event) {
    const struct kw_claim *claim = event->claim;
    if (!claim || claim->token == 0) return NULL;
    if (event->kind == KW_CLAIM_HOLDS) return claim->token == claim->version ? "granted" : NULL; /* else: renewed */
    if (event->kind != KW_CLAIM_ENDED) return NULL;
    if (event->op == KW_LOCK_END) return "expired";
    return event->op == KW_LOCK_FORCE ? "lost" : "released";
}

void kw_api_lock_event(void *ctx, const struct kw_lock_event *event) {
    struct kw_api *api = ctx;
    const char *what = api->hearers ? name_of(event) : NULL;
    if (!what) return;
    struct kw_str text = {0};
    kw_str_printf(&text, "%s %llu ", what, (unsigned long long)event->claim->token);
    kw_str_append(&text, event->claim->owner, event->claim->owner_len);
    kw_str_resp_push(&api->lock_news, 3, 4);
    kw_str_resp_text(&api->lock_news, "keyway");
    kw_str_resp_text(&api->lock_news, "lock");
    kw_str_resp_bulk(&api->lock_news, event->claim->name, event->claim->name_len);
    kw_str_resp_bulk(&api->lock_news, text.data, text.len);
    kw_str_deinit(&text);
}

void kw_api_lock_events_send(struct kw_api *api) {
    struct kw_api_session *next;
    if (api->lock_news.len == 0) return;
    struct kw_str news = api->lock_news;
    api->lock_news = (struct kw_str){0};
    for (struct kw_api_session *session = api->watchers; session; session = next) {
        next = session->watch.next;
        if (session->watch.hears_locks) kw_api_send(session, news.data, news.len);
    }
    kw_str_deinit(&news);
}

/* KEYWAY EVENTS */
void kw_api_events(struct kw_api_call *call) {
    struct kw_api_session *session = call->session;
    if (!session->tagged || session->resp < 3) {
        kw_str_resp_error(call->out, "ERR KEYWAY EVENTS requires a tagged RESP3 connection");
        return;
    }
    if (!session->watch.hears_locks) call->api->hearers++;
    session->watch.hears_locks = true;
    kw_str_resp_simple(call->out, "OK");
}
