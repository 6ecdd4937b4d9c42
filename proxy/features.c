/* Plugs the features into the request path (core/features.h), and orders those that share an event. */
#include "proxy/core/features.h"
#include "proxy/acl/auth.h"
#include "proxy/acl/enforcement.h"

#include "proxy/acl/permission.h"
#include "proxy/batch/forming.h"
#include "proxy/batch/scheduler.h"
#include "proxy/clients/pause.h"
#include "proxy/commands/monitor.h"
#include "proxy/commands/wait.h"
#include "proxy/dispatch/admission.h"
#include "proxy/drain/clients.h"
#include "proxy/drain/notification.h"
#include "proxy/families/mapping.h"
#include "proxy/families/replay.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/locks/relay.h"
#include "proxy/locks/token_gate.h"
#include "proxy/multi/multi.h"
#include "proxy/multi/non_atomic.h"
#include "proxy/pubsub/publish_count.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/scripting/libraries.h"
#include "proxy/scripting/registry.h"
#include "proxy/scripting/rewrite.h"
#include "proxy/scripting/scripting.h"
#include "proxy/scripting/waiters.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/blocking/wait.h"
#include "proxy/txn/cross_slot.h"
#include "proxy/txn/pipeline.h"
#include "proxy/txn/scheduler.h"
#include "proxy/txn/steps/handover.h"

/* FENCED has a LOCAL row so that it is not sent to a node. It may have to wait, so a stage runs it. */
#define kw_no_handler NULL

static kw_command_handler *const handlers[] = {
#define LOCAL(name, id, function, when, traits) [KW_HANDLER_##id] = function,
#include "cluster/catalog/serve_table.inc"
};

static bool allows(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                   struct kw_str *error) {
    if (kw_permission_allows(session, cmd, argv, argc, error)) return true;
    kw_scripting_registry_reset(session); /* the command may have waited for a script */
    return false;
}

static bool run_alert(struct kw_call *call) {
    struct kw_session *session = call->session;
    if (kw_monitor_rejects(session, call->cmd))
        return kw_admission_fail(session, call->cmd, "ERR Replica can't interact with the keyspace");
    if (kw_alert_flags(session->worker->alert) & KW_ALERT_BUSY && kw_scripting_is_busy_for(call))
        return kw_scripting_reject_busy(call);
    if (!kw_admission_is_in_exec(session) && kw_client_pause_defer(call)) return false;
    if (kw_alert_flags(session->worker->alert) & KW_ALERT_LAST_LOCKS && kw_lock_relay_defer_new_holder(call))
        return false;
    return kw_monitor_run(call);
}

static bool defers_stream(struct kw_call *call, const struct kw_request_parser *parse) {
    kw_monitor_show_streamed(call->session, call->cmd, parse);
    return kw_client_pause_defer(call);
}

static bool run_unplannable(const struct kw_call *call, const struct kw_plan *plan) {
    if (kw_keyspace_copy_leaves_database(call->session, call->cmd, call->argv, call->argc))
        return kw_keyspace_copy_run(call);
    return kw_cross_slot_run_or_reject(call, plan);
}

static void topology_changed(struct kw_worker *worker) {
    kw_pubsub_on_topology(worker);
    kw_txn_handover_update(worker);
}

static void closing(struct kw_session *session) {
    kw_lock_relay_on_disconnect(session);
    kw_scripting_waiters_cancel(session);
    kw_monitor_stop(session);
    kw_pubsub_leave(session);
    kw_tracking_stop(session);
    kw_tracking_redirect_remove_target(session);
}

static bool try_broadcast(const struct kw_call *call) {
    return kw_scripting_libraries_try_run(call) || kw_keyspace_database_try_run(call);
}

static size_t listener_bytes(const struct kw_session *session) {
    return kw_pubsub_bytes(session) + kw_tracking_bytes(session);
}

const struct kw_features kw_features = {
    .renew_users = kw_enforcement_renew,

    .login_default = kw_auth_login_default,
    .allows = allows,
    .allows_stream = kw_permission_allows_stream,
    .rejects_state = kw_drain_notification_rejects_state,
    .begin_tracked = kw_tracking_next_command,
    .keep_caching = kw_tracking_set_caching,

    .run_script = kw_scripting_run,
    .run_alert = run_alert,
    .defers_stream = defers_stream,
    .replace_script = kw_scripting_rewrite_restricted,
    .run_copy = kw_keyspace_copy_run_renamed,
    .map_family = kw_family_mapping_apply,
    .map_script = kw_scripting_rewrite_keys,
    .run_fenced = kw_multi_run_fenced,
    .queue = kw_multi_queue,

    .widens_watch = kw_cross_slot_record_watch,
    .run_watch = kw_cross_slot_run_watch,
    .may_leave_slot = kw_cross_slot_may_leave_slot,
    .run_leaving_slot = kw_cross_slot_run_leaving,
    .run_unplannable = run_unplannable,
    .try_broadcast = try_broadcast,

    .run_exec_in_steps = kw_multi_exec_in_steps,
    .handlers = handlers,

    .start_txn = kw_txn_pipeline_start,
    .free_txn = kw_txn_pipeline_free_queued,
    .join_batch = kw_batch_forming_join,
    .route_publish = kw_pubsub_lane_route,
    .may_publish = kw_pubsub_home_may_publish,
    .publishing = kw_publish_count_query,
    .tracking_route = kw_tracking_reads_route,
    .tracking_send = kw_tracking_reads_on_send,

    .published = kw_publish_count_correct,
    .check_token = kw_token_gate_check_reply,
    .unwrap_fenced = kw_token_gate_unwrap_reply,
    .resume_script = kw_cross_slot_resume_script,
    .forget_script = kw_scripting_registry_forget,
    .resume_wait = kw_txn_wait_parser_resume,
    .tracking_reply = kw_tracking_reads_on_reply,
    .script_reply = kw_scripting_rewrite_reply,

    .non_atomic_bytes = kw_non_atomic_bytes,
    .listener_bytes = listener_bytes,

    .replay = kw_family_replay_withdrawn,
    .free_non_atomic = kw_non_atomic_free,
    .closing = closing,

    .handed_over = kw_pubsub_home_on_new_owner,
    .slots_moved = kw_tracking_flush_all,
    .needs_leaving_node = kw_batch_scheduler_needs_leaving_node,
    .topology_changed = topology_changed,
    .writes_lost = kw_wait_on_writes_lost,
};
