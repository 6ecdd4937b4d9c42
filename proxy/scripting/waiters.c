/* A waiting command stays in its session's input, and is dispatched again when the session resumes. */
#include "proxy/scripting/waiters.h"

#include "proxy/core/worker.h"
#include "proxy/session/session.h"

void kw_scripting_waiters_add(struct kw_scripting_waiters *waiters, struct kw_session *session) {
    struct kw_session_cold *cold = kw_session_cold(session);
    KW_ASSERT(!cold->script_waiters);
    cold->script_waiters = waiters;
    cold->script_next = waiters->first;
    waiters->first = session;
    session->wait_script = true;
}

void kw_scripting_waiters_resume(struct kw_scripting_waiters *waiters, bool is_done, const char *error) {
    /* This may run from a timer, so keep the loop from blocking until the next event. */
    if (waiters->first) kw_worker_wake(waiters->first->worker);
    while (waiters->first) {
        struct kw_session *session = waiters->first;
        waiters->first = session->cold->script_next;
        session->cold->script_waiters = NULL;
        session->cold->script_query_done = is_done;
        session->cold->script_error = error;
        session->wait_script = false;
        kw_session_resume(session);
    }
}

void kw_scripting_waiters_cancel(struct kw_session *session) {
    struct kw_session_cold *cold = session->cold;
    if (!cold || !cold->script_waiters) return;
    struct kw_session **at = &cold->script_waiters->first;
    while (*at != session) at = &(*at)->cold->script_next;
    *at = cold->script_next;
    cold->script_waiters = NULL;
}
