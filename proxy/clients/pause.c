/*
 * CLIENT PAUSE and CLIENT UNPAUSE. Each proxy has its own state (struct kw_alert). A worker with paused commands arms
 * its own expiry timer and rechecks when it fires, because the pause may have been extended. The first worker to notice
 * the expiry clears the state.
 */
#include "proxy/clients/pause.h"

#include <limits.h>

#include "base/clock.h"
#include "base/str.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/shebang.h"
#include "proxy/core/alert.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/peer_task.h"
#include "proxy/request/send/send.h"
#include "proxy/session/intake.h"
#include "proxy/session/transaction.h"

static uint64_t remaining_us(const struct kw_alert *alert) {
    uint64_t end_us = atomic_load(&alert->pause_end_us);
    uint64_t now_us = kw_clock_us();
    return end_us > now_us ? end_us - now_us : 0;
}

/* The caller holds the lock. */
static void clear_pause(struct kw_alert *alert) {
    atomic_fetch_and(&alert->flags, ~(uint32_t)KW_ALERT_PAUSE);
    atomic_store(&alert->pause_end_us, 0);
}

/* Starts a pause. If one is already active, the later deadline and the stricter mode apply. */
static void start_pause(struct kw_alert *alert, uint64_t timeout_ms, bool all) {
    uv_mutex_lock(&alert->lock);
    if (remaining_us(alert) == 0) clear_pause(alert);
    uint64_t end_us = kw_clock_us() + timeout_ms * 1000;
    if (end_us > atomic_load(&alert->pause_end_us)) atomic_store(&alert->pause_end_us, end_us);
    atomic_fetch_or(&alert->flags, all ? KW_ALERT_PAUSE_ALL : KW_ALERT_PAUSE_WRITE);
    uv_mutex_unlock(&alert->lock);
}

/* Resumes the session. Dispatches an upload that has not started yet, and reprocesses any other command. */
static void resume_session(struct kw_session *session) {
    KW_ASSERT(session->wait_unpause);
    struct kw_request *stream = session->intake ? session->intake->upload.request : NULL;
    session->wait_unpause = false;
    if (stream && stream->state == KW_REQ_NEW) {
        stream->start_us = kw_worker_now_us(session->worker);
        kw_request_send(&session->pipeline, stream, NULL, 0);
    } else {
        kw_session_resume(session);
    }
}

static void resume_sessions(struct kw_worker *worker) {
    bool any = false;
    struct kw_session *next;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (!session->wait_unpause) continue;
        resume_session(session);
        any = true;
    }
    /* This may run from a timer, so wake the loop to send the requests without waiting for another event. */
    if (any) kw_worker_wake(worker);
}

static void on_timer(uv_timer_t *timer);

static void arm_timer(struct kw_worker *worker, uint64_t us) {
    uv_update_time(&worker->loop);
    uv_timer_start(&worker->unpause, on_timer, (us + 999) / 1000, 0);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_worker *worker = timer->data;
    uint64_t us = remaining_us(worker->alert);
    if (us > 0 && kw_alert_flags(worker->alert) & KW_ALERT_PAUSE) {
        arm_timer(worker, us);
    } else {
        resume_sessions(worker);
    }
}

static void on_recheck(struct kw_worker *worker, void *ctx KW_UNUSED) {
    if (worker->stopping) return;
    uv_timer_stop(&worker->unpause);
    resume_sessions(worker);
}

/* Returns true if EVAL or EVALSHA runs a script declared read-only. */
static bool script_is_read_only(const struct kw_script *script) {
    return script && script->text.data && !script->is_function &&
           kw_shebang_declares_no_writes(script->text.data, script->text.len);
}

bool kw_client_pause_may_write(const struct kw_call *call) {
    if (call->cmd->traits & KW_TRAIT_EXEC)
        return kw_transaction_length(call->session) > 0 && call->session->queued_write;
    if (!(call->cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE))) return false;
    return !call->is_read_only_function && !script_is_read_only(call->script);
}

bool kw_client_pause_defer(const struct kw_call *call) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    struct kw_alert *alert = worker->alert;
    uint32_t kind = kw_alert_flags(alert) & KW_ALERT_PAUSE;
    /* A monitor is not paused, as in Redis. */
    if (!kind || session->monitor) return false;
    if (!(kind & KW_ALERT_PAUSE_ALL) && !kw_client_pause_may_write(call)) return false;
    uint64_t us = remaining_us(alert);
    if (us == 0) {
        uv_mutex_lock(&alert->lock);
        if (remaining_us(alert) == 0) clear_pause(alert);
        uv_mutex_unlock(&alert->lock);
        return false;
    }
    session->wait_unpause = true;
    if (!uv_is_active((uv_handle_t *)&worker->unpause)) arm_timer(worker, us);
    return true;
}

/* ---- Command handlers ---- */

static bool start_pausing(struct kw_peer_task *task, struct kw_str *error) {
    KW_ASSERT(task->args.argc >= 3);
    const struct kw_arg *argv = task->args.argv;
    bool all = task->args.argc < 4 || kw_arg_is(&argv[3], "all");
    long long timeout_ms;
    if (!all && !kw_arg_is(&argv[3], "write")) {
        kw_str_resp_error(error, "ERR CLIENT PAUSE mode must be WRITE or ALL");
    } else if (!kw_arg_int(&argv[2], &timeout_ms)) {
        kw_str_resp_error(error, "ERR timeout is not an integer or out of range");
    } else if (timeout_ms < 0) {
        kw_str_resp_error(error, "ERR timeout is negative");
    } else {
        /* As in Redis, a timeout that overflows the clock expires immediately. */
        bool in_range = timeout_ms <= (LLONG_MAX - (long long)(kw_clock_wall_us() / 1000)) / 1000;
        if (in_range) start_pause(task->home->alert, (uint64_t)timeout_ms, all);
        kw_mailbox_call(&task->home->mailbox, kw_peer_task_done, task);
    }
    return error->len == 0;
}

static bool start_unpausing(struct kw_peer_task *task, struct kw_str *error KW_UNUSED) {
    struct kw_server *server = task->home->server;
    uv_mutex_lock(&server->alert.lock);
    clear_pause(&server->alert);
    uv_mutex_unlock(&server->alert.lock);
    kw_server_broadcast(server, on_recheck, NULL); /* every worker reevaluates its paused commands */
    kw_mailbox_call(&task->home->mailbox, kw_peer_task_done, task);
    return true;
}

static void reply_ok(const struct kw_peer_task *task KW_UNUSED, int resp KW_UNUSED, struct kw_str *out) {
    kw_str_resp_simple(out, "OK");
}

const struct kw_peer_command kw_client_pause_command = {start_pausing, reply_ok, .changes = true};
const struct kw_peer_command kw_client_unpause_command = {start_unpausing, reply_ok, .changes = true};

void kw_client_pause_cmd(struct kw_command_call *call) {
    if (!kw_handler_too_many_args(call, 4)) kw_peer_task_run(call, &kw_client_pause_command);
}

void kw_client_pause_cmd_unpause(struct kw_command_call *call) {
    kw_peer_task_run(call, &kw_client_unpause_command);
}
