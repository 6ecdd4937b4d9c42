/* Completes, requeues and expires calls. A callback may send a command, so calls are unlinked before it runs. */
#include "raft/client/meta_calls.h"

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/str.h"

struct kw_meta_call *kw_meta_calls_pop(struct kw_meta_call_list *list) {
    struct kw_meta_call *call = TAILQ_FIRST(list);
    if (call) TAILQ_REMOVE(list, call, entry);
    return call;
}

/* Runs the caller's callback at most once. */
static void invoke_callback(struct kw_meta_calls *calls, struct kw_meta_call *call, int err, const char *reply,
                            size_t len) {
    kw_meta_client_reply_fn *fn = call->fn;
    if (!fn) return;
    call->fn = NULL;
    KW_ASSERT(calls->outstanding > 0);
    calls->outstanding--;
    fn(call->ctx, err, reply, len);
}

void kw_meta_call_finish(struct kw_meta_calls *calls, struct kw_meta_call *call, int err, const char *reply,
                         size_t len) {
    invoke_callback(calls, call, err, reply, len);
    kw_str_deinit(&call->frame);
    kw_free(call);
}

/* Fails the calls in `list` whose deadline is at or before `due_ms`: with `in_doubt` if they may have run. */
static void fail_calls(struct kw_meta_calls *calls, struct kw_meta_call_list *list, uint64_t due_ms, int in_doubt) {
    struct kw_meta_call_list failed = TAILQ_HEAD_INITIALIZER(failed);
    struct kw_meta_call *call, *next;
    for (call = TAILQ_FIRST(list); call; call = next) {
        next = TAILQ_NEXT(call, entry);
        if (call->deadline_ms > due_ms) continue;
        TAILQ_REMOVE(list, call, entry);
        TAILQ_INSERT_TAIL(&failed, call, entry);
    }
    while ((call = kw_meta_calls_pop(&failed))) {
        kw_meta_call_finish(calls, call, call->may_have_run ? in_doubt : KW_EUNREACHABLE, NULL, 0);
    }
}

void kw_meta_calls_lost(struct kw_meta_calls *calls) {
    struct kw_meta_call_list failed = TAILQ_HEAD_INITIALIZER(failed);
    struct kw_meta_call *call;
    /* Backward, so that the retries keep their order and precede the calls that were never sent. */
    while ((call = TAILQ_LAST(&calls->sent, kw_meta_call_list))) {
        struct kw_meta_call_list *to = call->fn && call->idempotent ? &calls->waiting : &failed;
        call->may_have_run = true;
        TAILQ_REMOVE(&calls->sent, call, entry);
        TAILQ_INSERT_HEAD(to, call, entry);
    }
    fail_calls(calls, &failed, UINT64_MAX, KW_ELINKLOST);
}

void kw_meta_calls_fail_waiting(struct kw_meta_calls *calls) {
    fail_calls(calls, &calls->waiting, UINT64_MAX, KW_ELINKLOST);
}

void kw_meta_calls_abandon(struct kw_meta_calls *calls) {
    for (struct kw_meta_call *call = TAILQ_FIRST(&calls->sent); call; call = TAILQ_NEXT(call, entry)) {
        invoke_callback(calls, call, KW_ELINKLOST, NULL, 0);
    }
    kw_meta_calls_fail_waiting(calls);
}

void kw_meta_calls_expire(struct kw_meta_calls *calls, uint64_t now_ms) {
    for (struct kw_meta_call *call = TAILQ_FIRST(&calls->sent); call; call = TAILQ_NEXT(call, entry)) {
        if (now_ms >= call->deadline_ms) invoke_callback(calls, call, KW_ETIMEOUT, NULL, 0);
    }
    fail_calls(calls, &calls->waiting, now_ms, KW_ETIMEOUT);
}

static uint64_t earliest_deadline(const struct kw_meta_call_list *list, uint64_t due) {
    for (const struct kw_meta_call *call = TAILQ_FIRST(list); call; call = TAILQ_NEXT(call, entry)) {
        if (call->fn && call->deadline_ms < due) due = call->deadline_ms;
    }
    return due;
}

uint64_t kw_meta_calls_due_ms(const struct kw_meta_calls *calls) {
    return earliest_deadline(&calls->waiting, earliest_deadline(&calls->sent, UINT64_MAX));
}

bool kw_meta_calls_awaited(const struct kw_meta_calls *calls) {
    const struct kw_meta_call *call;
    TAILQ_FOREACH(call, &calls->sent, entry) {
        if (call->fn && !call->periodic) return true;
    }
    return false;
}
