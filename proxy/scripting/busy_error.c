/* The stage that scripting commands pass before they are planned, and the BUSY error while a script is overdue. */
#include "base/server_dialect.h"
#include "cluster/keyspace/key_name_positions.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/admission.h"
#include "proxy/dispatch/run.h"
#include "proxy/scripting/registry.h"
#include "proxy/scripting/scripting.h"
#include "proxy/tracking/tracking.h"
#include "proxy/upstream/long_scripts.h"

bool kw_script_is_in_the_way(const struct kw_call *call) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    struct kw_worker *worker = session->worker;
    if (cmd->flags & KW_CMD_ALLOW_BUSY || cmd->origin == KW_COMMAND_OWN || kw_command_is_in_exec(session)) return false;
    if (cmd->serving->handler == KW_HANDLER_select && !session->transaction) return false;
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    bool has_shard = !session->transaction && kw_command_keys(cmd, call->argv, call->argc, &keys) > 0;
    kw_key_positions_deinit(&keys);
    if (has_shard) return false;
    kw_long_scripts_publish(worker); /* the script may have just finished */
    return kw_alert_flags(worker->alert) & KW_ALERT_BUSY;
}

bool kw_script_reject_busy(struct kw_call *call) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    if (kw_command_awaits_earlier(session)) return false;
    kw_script_registry_reset(session);
    kw_str_clear(&worker->scratch);
    kw_str_resp_error(&worker->scratch,
                      "BUSY %s is busy running a script. You can only call %s KILL or SHUTDOWN NOSAVE.",
                      kw_dialect_has(KW_DIALECT_REDIS_BRAND) ? "Redis" : "Valkey",
                      kw_long_scripts_get(worker->server) & KW_LONG_OVERDUE_FUNCTION ? "FUNCTION" : "SCRIPT");
    kw_command_reject(session, call->cmd, &worker->scratch);
    return true;
}

static bool may_use_undeclared_keys(const struct kw_call *call) {
    return kw_command_runs_script(call->cmd) &&
           (!call->script || call->plan.flags & KW_SCRIPT_UNDECLARED_KEYS || call->plan.may_leave_slot);
}

bool kw_script_run(struct kw_call *call) {
    struct kw_session *session = call->session;
    struct kw_alert *alert = session->worker->alert;
    /* Preparing SCRIPT LOAD or SCRIPT FLUSH already has effects. */
    if (KW_UNLIKELY(kw_alert_flags(alert) & KW_ALERT_BUSY) && kw_script_is_in_the_way(call))
        return kw_script_reject_busy(call);
    enum kw_script_readiness status = kw_script_registry_prepare(call);
    if (status != KW_SCRIPT_READY) return status == KW_SCRIPT_REJECTED;
    if (KW_UNLIKELY(session->pipeline.tracking) && may_use_undeclared_keys(call)) kw_tracking_expect_any_key(session);
    bool taken = KW_UNLIKELY(kw_alert_flags(alert)) ? kw_features.run_alert(call) : kw_command_continue(call);
    if (taken) kw_script_registry_reset(session);
    return taken;
}
