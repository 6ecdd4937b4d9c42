/* Each waiting command polls the migration's record, and marks it as canceled whenever it is not. */
#include "meta/api/preemption.h"

#include "base/alloc.h"
#include "base/clock.h"
#include "meta/api/call.h"
#include "meta/state/operations.h"

enum {
    POLL_MS = 20,
    WAIT_MS = 2000, /* less than a proxy or keyway-cli waits, so that the outcome is not in doubt */
};

struct waiter {
    uv_timer_t timer; /* stopped while a record is in flight */
    struct kw_api_pending *pending;
    uint64_t deadline_ms;
};

static void on_poll(uv_timer_t *timer);

static void on_closed(uv_handle_t *timer) {
    kw_free(timer->data);
}

/* A failure needs no handling, because the next poll tries again. */
static void on_canceled(void *ctx, int code KW_UNUSED, const struct kw_meta_record_result *result KW_UNUSED) {
    struct waiter *waiter = ctx;
    uv_timer_start(&waiter->timer, on_poll, POLL_MS, POLL_MS);
}

static void cancel_migration(struct waiter *waiter) {
    struct kw_api *api = waiter->pending->api;
    struct kw_migration_op op = {0};
    if (kw_operations_read_migration(&op, kw_api_state(api)) && !op.cancelled) {
        KW_ASSERT(op.reason != KW_MIGRATION_REQUESTED);
        struct kw_str text = {0};
        op.cancelled = true;
        kw_migration_op_print(&text, &op);
        uint64_t version = kw_meta_state_version(kw_api_state(api), KW_META_OPERATIONS, KW_MIGRATION_KEY);
        struct kw_meta_record record =
            kw_meta_record_set(KW_META_OPERATIONS, KW_MIGRATION_KEY, text.data, text.len, version);

        uv_timer_stop(&waiter->timer);
        int err = kw_raft_node_requests_submit(api->raft_node, &record, on_canceled, waiter);
        if (err) on_canceled(waiter, err, NULL);
        kw_str_deinit(&text);
    }
    kw_migration_op_deinit(&op);
}

static bool must_wait(const struct kw_api_pending *pending) {
    if (!pending->session) return false; /* after a shutdown, the API is gone too */
    if (!pending->api->raft_node || !pending->api->leading) return false;
    return kw_operations_is_migrating_automatically(kw_api_state(pending->api));
}

static void on_poll(uv_timer_t *timer) {
    struct waiter *waiter = timer->data;
    struct kw_api_pending *pending = waiter->pending;
    bool is_blocked = must_wait(pending);
    if (is_blocked && kw_clock_ms() < waiter->deadline_ms) {
        cancel_migration(waiter);
        return;
    }

    uv_close((uv_handle_t *)timer, on_closed);
    if (!is_blocked) {
        kw_api_call_rerun(pending);
        return;
    }
    kw_str_resp_error(&pending->reply, "TRYAGAIN " KW_MIGRATION_STOPPING ", so the command has not run. Try again. If "
                                       "this persists, run `keyway-cli ops` for the cause");
    kw_api_pending_done(pending);
}

bool kw_api_preemption_start(struct kw_api_call *call) {
    KW_ASSERT(call->command->flags & KW_API_RERUN);
    if (!kw_operations_is_migrating_automatically(kw_api_state(call->api))) return false;

    struct waiter *waiter = kw_malloc(sizeof(*waiter));
    *waiter = (struct waiter){.pending = kw_api_call_defer(call), .deadline_ms = kw_clock_ms() + WAIT_MS};
    uv_timer_init(call->api->loop, &waiter->timer);
    waiter->timer.data = waiter;
    uv_timer_start(&waiter->timer, on_poll, POLL_MS, POLL_MS);
    cancel_migration(waiter);
    return true;
}
