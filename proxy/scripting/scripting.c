/* The stage that scripting commands pass before they are planned, and the BUSY error while a script is overdue. */
#include "proxy/scripting/scripting.h"

#include "base/dialect.h"
#include "cluster/keyspace/name_rule.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/admission.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/dispatch/reserved_keys.h"
#include "proxy/order/gate.h"
#include "proxy/scripting/registry.h"
#include "proxy/tracking/tracking.h"
#include "proxy/upstream/long_scripts.h"

bool kw_scripting_is_busy_for(const struct kw_call *call) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    struct kw_worker *worker = session->worker;
    if (cmd->flags & KW_CMD_ALLOW_BUSY || cmd->origin == KW_COMMAND_OWN || kw_admission_is_in_exec(session))
        return false;
    if (cmd->serving->handler == KW_HANDLER_select && !session->transaction) return false;
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    bool has_shard = !session->transaction && kw_command_keys(cmd, call->argv, call->argc, &keys) > 0;
    kw_command_keys_deinit(&keys);
    if (has_shard) return false;
    kw_long_scripts_publish(worker); /* the script may have just finished */
    return kw_alert_flags(worker->alert) & KW_ALERT_BUSY;
}

bool kw_scripting_reject_busy(struct kw_call *call) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    if (kw_order_gate_awaits_earlier(&session->pipeline)) return false;
    kw_scripting_registry_reset(session);
    kw_str_clear(&worker->scratch);
    kw_str_resp_error(&worker->scratch,
                      "BUSY %s is busy running a script. You can only call %s KILL or SHUTDOWN NOSAVE.",
                      kw_dialect_has(KW_DIALECT_REDIS_BRAND) ? "Redis" : "Valkey",
                      kw_long_scripts_get(worker->server) & KW_LONG_OVERDUE_FUNCTION ? "FUNCTION" : "SCRIPT");
    kw_admission_reject(session, call->cmd, &worker->scratch);
    return true;
}

static bool may_use_undeclared_keys(const struct kw_call *call) {
    return kw_command_runs_script(call->cmd) &&
           (!call->script || call->plan.flags & KW_SCRIPT_UNDECLARED_KEYS || call->plan.may_leave_slot);
}

/* Returns true if a script that publishes has the reserved channel in its text or in an argument. */
static bool may_publish_marker(const struct kw_call *call) {
    if (KW_LIKELY(!(call->plan.flags & (KW_SCRIPT_NAMES_PUBLISH | KW_SCRIPT_COMPUTED_CALLS)))) return false;
    bool names_channel = call->plan.flags & KW_SCRIPT_NAMES_EVENTS_CHANNEL;
    for (size_t i = 3; i < call->argc && !names_channel; i++)
        names_channel = kw_reserved_keys_is_events_channel(&call->argv[i]);
    return names_channel;
}

bool kw_scripting_run(struct kw_call *call) {
    struct kw_session *session = call->session;
    struct kw_alert *alert = session->worker->alert;
    /* Preparing SCRIPT LOAD or SCRIPT FLUSH already has effects. */
    if (KW_UNLIKELY(kw_alert_flags(alert) & KW_ALERT_BUSY) && kw_scripting_is_busy_for(call))
        return kw_scripting_reject_busy(call);
    enum kw_script_readiness status = kw_scripting_registry_prepare(call);
    if (status != KW_SCRIPT_READY) return status == KW_SCRIPT_REJECTED;
    if (may_publish_marker(call)) {
        kw_scripting_registry_reset(session);
        return kw_admission_fail(session, call->cmd, KW_RESERVED_CHANNEL_ERROR);
    }
    if (KW_UNLIKELY(session->pipeline.tracking) && may_use_undeclared_keys(call)) kw_tracking_expect_any_key(session);
    bool taken = KW_UNLIKELY(kw_alert_flags(alert)) ? kw_features.run_alert(call) : kw_dispatch_continue(call);
    if (taken) kw_scripting_registry_reset(session);
    return taken;
}
