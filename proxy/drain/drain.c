/* The phases of a drain, on the main thread, and KEYWAY DRAIN, which starts, reports and cancels one. */
#include "proxy/drain/drain.h"

#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/sm.h"
#include "cluster/proxies/proxy_watch.h"
#include "proxy/core/worker.h"
#include "proxy/drain/clients.h"
#include "proxy/meta/sync.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/flow_control.h"

enum {
    /* drain-delay defaults to 0 to keep SIGTERM fast, but a load balancer needs a few health checks to react. */
    COMMAND_DELAY_MIN_S = 5,
    HOLDER_POLL_MS = 50,
    FIRST_POLL_MS = 2, /* usually there is no holder, and the shutdown should not wait to find that out */
};

/* The last two are the waiting and closing phases of the final drain. */
enum state { SERVING, WAITING, CLOSING, EXIT_PENDING, EXITING };

struct kw_drain {
    enum state state;
    struct kw_server *server;           /* borrowed */
    const struct kw_settings *settings; /* borrowed */
    uv_timer_t delay;                   /* ends the waiting phase */
    uint64_t began_ms;                  /* when /readyz started to fail */
    uint64_t closing_ms;                /* when the waiting phase ends */
    struct kw_drain_plan plan;          /* for the closing phase */
    enum kw_drain_exit how;             /* of the final drain */
    atomic_uint searching_workers;      /* those that have yet to look for lock holders */
    atomic_bool may_have_holders;       /* their result */
    struct kw_drain_callbacks callbacks;
};

static void check_state(const void *object) {
    const struct kw_drain *drain = object;
    KW_ASSERT(drain->plan.exits == (drain->state == EXIT_PENDING || drain->state == EXITING));
    KW_ASSERT(!uv_is_active((const uv_handle_t *)&drain->delay) || drain->state == WAITING ||
              drain->state == EXIT_PENDING);
}

/* Changes the state, and shows its phase to the other threads. */
static void move(struct kw_drain *drain, enum state to) {
    enum { ANY = KW_SM_BIT(EXITING + 1) - 1 };
    static const struct kw_sm sm = {
        .next = {[SERVING] = ANY, [WAITING] = ANY, [CLOSING] = ANY, [EXIT_PENDING] = KW_SM_BIT(EXITING)},
        .invariant = check_state,
    };
    static const enum kw_drain_phase phases[] = {KW_DRAIN_OFF, KW_DRAIN_WAITING, KW_DRAIN_CLOSING, KW_DRAIN_WAITING,
                                                 KW_DRAIN_CLOSING};
    KW_SM_MOVE(&sm, drain, state, to);
    atomic_store(&drain->server->drain_phase, phases[to]);
}

static void announce(struct kw_drain *drain, bool draining) {
    struct kw_meta_sync *sync = drain->server->meta_sync;
    if (sync) kw_meta_watch_set_draining(kw_meta_sync_watch(sync), draining);
}

static void begin_closing(uv_timer_t *timer) {
    struct kw_drain *drain = timer->data;
    struct kw_server *server = drain->server;
    uv_timer_stop(timer);
    if (drain->plan.exits) drain->callbacks.stop_accepting(drain->callbacks.ctx, drain->how);
    drain->plan.sequence++;
    for (unsigned i = 0; i < server->worker_count; i++) kw_drain_clients_post_plan(&server->workers[i], &drain->plan);
    /* Set afterward, so that DRAIN STATUS cannot visit a worker that lacks the plan and report it as drained. */
    move(drain, drain->plan.exits ? EXITING : CLOSING);
    if (drain->plan.exits) {
        drain->callbacks.stop_serving(drain->callbacks.ctx, drain->how);
    } else {
        kw_log(KW_LOG_NOTICE, "Draining: closing the client connections.");
    }
}

/* Runs on each worker. */
static void find_lock_holders(struct kw_worker *worker, void *ctx) {
    struct kw_drain *drain = ctx;
    for (const struct kw_session *session = worker->sessions; session; session = session->next) {
        if (kw_flow_control_holds_locks(session)) drain->may_have_holders = true;
    }
    drain->searching_workers--;
}

static void search_workers(struct kw_drain *drain) {
    drain->may_have_holders = false;
    drain->searching_workers = drain->server->worker_count;
    kw_server_broadcast(drain->server, find_lock_holders, drain);
}

static void poll_lock_holders(uv_timer_t *timer) {
    struct kw_drain *drain = timer->data;
    bool has_result = drain->searching_workers == 0;
    bool are_released = has_result && !drain->may_have_holders;
    if (are_released || kw_clock_ms() >= drain->plan.locks_until_ms) {
        drain->closing_ms = kw_clock_ms();
        begin_closing(timer);
    } else if (has_result) {
        search_workers(drain);
    }
}

static void await_lock_holders(struct kw_drain *drain) {
    /* A client that took a lock now would not get the whole drain-timeout. */
    atomic_fetch_or(&drain->server->alert.flags, KW_ALERT_LAST_LOCKS);
    search_workers(drain);
    drain->plan.locks_until_ms = kw_clock_ms() + (uint64_t)drain->plan.grace_s * 1000;
    drain->closing_ms = drain->plan.locks_until_ms;
    if (drain->state != EXIT_PENDING) move(drain, EXIT_PENDING);
    uv_timer_start(&drain->delay, poll_lock_holders, FIRST_POLL_MS, HOLDER_POLL_MS);
}

static void end_delay(uv_timer_t *timer) {
    struct kw_drain *drain = timer->data;
    bool stops_gracefully = drain->plan.exits && drain->how == KW_DRAIN_GRACEFUL;
    if (stops_gracefully) {
        await_lock_holders(drain);
    } else {
        begin_closing(timer);
    }
}

/* Returns the part of `delay_s` that has not passed yet, in milliseconds. An earlier drain counts toward it. */
static uint64_t remaining_ms(struct kw_drain *drain, long long delay_s) {
    uint64_t now_ms = kw_clock_ms();
    if (drain->state == SERVING) drain->began_ms = now_ms;
    uint64_t due_ms = drain->began_ms + (uint64_t)delay_s * 1000;
    return due_ms > now_ms ? due_ms - now_ms : 0;
}

static void begin(struct kw_drain *drain, uint64_t delay_ms) {
    drain->plan.timeout_s = (unsigned)drain->settings->shutdown_timeout_s;
    drain->closing_ms = kw_clock_ms() + delay_ms;
    if (!delay_ms) {
        end_delay(&drain->delay);
        return;
    }
    move(drain, drain->plan.exits ? EXIT_PENDING : WAITING);
    uv_timer_start(&drain->delay, end_delay, delay_ms, 0);
}

static void set_redirect(struct kw_drain *drain, struct kw_arg address) {
    if (!kw_settings_parse_redirect(address, &drain->plan.redirect)) drain->plan.redirect.host[0] = '\0';
}

void kw_drain_and_exit(struct kw_drain *drain, enum kw_drain_exit how, const char *reason) {
    const struct kw_settings *settings = drain->settings;
    KW_ASSERT(!drain->plan.exits);
    uint64_t delay_ms = how == KW_DRAIN_GRACEFUL ? remaining_ms(drain, settings->drain_delay_s) : 0;
    /* A drain that is already running keeps its own target. */
    if (how != KW_DRAIN_GRACEFUL) {
        set_redirect(drain, kw_arg_of(""));
    } else if (drain->state == SERVING) {
        set_redirect(drain, kw_arg_of(settings->drain_redirect));
    }
    drain->how = how;
    drain->plan.exits = true;
    drain->plan.grace_s = how == KW_DRAIN_IMMEDIATE ? 0 : (unsigned)settings->drain_timeout_s;
    if (how != KW_DRAIN_REPLACED) announce(drain, true);
    if (delay_ms) {
        kw_log(KW_LOG_NOTICE, "%s. Reporting not ready for %.1fs before closing the client connections.", reason,
               (double)delay_ms / 1000);
    } else {
        kw_log(KW_LOG_NOTICE, "%s. Waiting up to %llds for in-flight requests.", reason, settings->shutdown_timeout_s);
    }
    begin(drain, delay_ms);
}

uint64_t kw_drain_closing_ms(const struct kw_drain *drain) {
    return drain->state == SERVING ? 0 : drain->closing_ms;
}

bool kw_drain_is_final(const struct kw_drain *drain) {
    return drain->plan.exits;
}

struct kw_drain *kw_drain_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                              struct kw_drain_callbacks callbacks) {
    KW_ASSERT(callbacks.stop_accepting && callbacks.stop_serving);
    struct kw_drain *drain = kw_malloc(sizeof(*drain));
    *drain = (struct kw_drain){.server = server, .settings = settings, .callbacks = callbacks};
    uv_timer_init(loop, &drain->delay);
    drain->delay.data = drain;
    return drain;
}

void kw_drain_close(struct kw_drain *drain) {
    uv_close((uv_handle_t *)&drain->delay, kw_server_free_handle_data);
}

/* ---- KEYWAY DRAIN START and CANCEL */

/* Returns true after writing an error. The new process of a hot restart would not continue a drain. */
static bool rejects_change(const struct kw_drain *drain, struct kw_str *out) {
    if (drain->plan.exits) {
        kw_str_resp_error(out, "ERR The proxy is already shutting down.");
    } else if (drain->server->handing_over) {
        kw_str_resp_error(out, "ERR A hot restart is in progress. Reconnect and try again.");
    }
    return out->len > 0;
}

/* Parses [DELAY seconds] [REDIRECT host[:port]]. Returns false after writing an error. */
static bool parse_start(const struct kw_arg *argv, size_t argc, long long *delay_s, struct kw_arg *redirect,
                        struct kw_str *out) {
    struct kw_seed seed;
    for (size_t i = 0; i < argc && !out->len; i += 2) {
        const struct kw_arg *value = i + 1 < argc ? &argv[i + 1] : NULL;
        if (value && kw_arg_is(&argv[i], "delay")) {
            if (!kw_arg_int(value, delay_s) || *delay_s < 0 || *delay_s > KW_DRAIN_MAX_S)
                kw_str_resp_error(out, "ERR DELAY must be from 0 to %d seconds", KW_DRAIN_MAX_S);
        } else if (value && kw_arg_is(&argv[i], "redirect")) {
            *redirect = *value;
            if (value->len && !kw_settings_parse_redirect(*value, &seed))
                kw_str_resp_error(out, "ERR the redirect address must be " KW_REDIRECT_SYNTAX);
        } else {
            kw_str_resp_error(out, "ERR syntax error");
        }
    }
    return !out->len;
}

static void run_start(struct kw_server *server, const struct kw_arg *argv, size_t argc, int resp KW_UNUSED,
                      struct kw_str *out) {
    struct kw_drain *drain = server->drain;
    const struct kw_settings *settings = drain->settings;
    long long delay_s = settings->drain_delay_s > COMMAND_DELAY_MIN_S ? settings->drain_delay_s : COMMAND_DELAY_MIN_S;
    struct kw_arg redirect = kw_arg_of(settings->drain_redirect);
    if (!parse_start(argv, argc, &delay_s, &redirect, out) || rejects_change(drain, out)) return;
    uint64_t delay_ms = remaining_ms(drain, delay_s);
    set_redirect(drain, redirect);
    drain->plan.grace_s = (unsigned)settings->drain_timeout_s;
    announce(drain, true);
    kw_log(KW_LOG_NOTICE, "Draining: reporting not ready for %.1fs before closing the client connections.",
           (double)delay_ms / 1000);
    begin(drain, delay_ms);
    kw_str_resp_simple(out, "OK");
}

/* Connections that the workers have already selected are still closed. */
static void run_cancel(struct kw_server *server, const struct kw_arg *argv KW_UNUSED, size_t argc KW_UNUSED,
                       int resp KW_UNUSED, struct kw_str *out) {
    struct kw_drain *drain = server->drain;
    if (rejects_change(drain, out)) return;
    uv_timer_stop(&drain->delay);
    bool was_draining = drain->state != SERVING;
    move(drain, SERVING);
    if (was_draining) kw_log(KW_LOG_NOTICE, "The drain was canceled. This proxy reports ready again.");
    announce(drain, false);
    kw_str_resp_simple(out, "OK");
}

static void submit(struct kw_command_call *call, kw_async_job_fn *run) {
    struct kw_session *session = call->session;
    kw_async_job_start(session->worker, kw_request_enqueue_async(&session->pipeline, call->cmd), call->argv + 3,
                       call->argc - 3, run);
}

void kw_drain_cmd_start(struct kw_command_call *call) {
    call->session->controls_drain = true;
    submit(call, run_start);
}

void kw_drain_cmd_cancel(struct kw_command_call *call) {
    submit(call, run_cancel);
}

/* ---- KEYWAY DRAIN STATUS */

struct census {
    enum kw_drain_phase phase;
    uint64_t caller_id;
    long long selected, others;
};

static bool is_other_proxy(const struct kw_session *session) {
    return session->cold && session->cold->name && strcmp(session->cold->name, KW_PROXY_WATCH_CLIENT) == 0;
}

static void count_clients(struct kw_worker *worker, void *context) {
    struct census *census = context;
    for (const struct kw_session *session = worker->sessions; session; session = session->next) {
        if (is_other_proxy(session)) continue;
        census->selected += session->drain_selected;
        census->others += !session->drain_selected && session->pipeline.id != census->caller_id;
    }
}

static void finish_status(struct kw_worker *worker KW_UNUSED, void *context, int resp, struct kw_str *out) {
    static const char *const names[] = {
        [KW_DRAIN_OFF] = "serving", [KW_DRAIN_WAITING] = "waiting", [KW_DRAIN_CLOSING] = "closing"};
    const struct census *census = context;
    bool drained = census->phase == KW_DRAIN_CLOSING && !census->selected;
    kw_str_resp_map(out, resp, 3);
    kw_str_resp_named_text(out, "state", drained ? "drained" : names[census->phase]);
    kw_str_resp_named_int(out, "clients", census->selected + census->others);
    kw_str_resp_named_int(out, "closing", census->selected);
}

void kw_drain_cmd_status(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    struct census *census = kw_malloc(sizeof(*census));
    *census = (struct census){atomic_load(&session->worker->server->drain_phase), session->pipeline.id, 0, 0};
    struct kw_async_visit visit = {count_clients, finish_status, kw_free, census};
    kw_async_visit_start(session->worker, kw_request_enqueue_async(&session->pipeline, call->cmd), &visit);
}
