/* Plugs the features into the request path (core/features.h), and orders those that share an event. */
#include "proxy/core/features.h"

#include "proxy/acl/access.h"
#include "proxy/clients/pause.h"
#include "proxy/commands/commands.h"
#include "proxy/commands/monitor.h"
#include "proxy/commands/wait.h"
#include "proxy/dispatch/admission.h"
#include "proxy/drain/clients.h"
#include "proxy/families/family.h"
#include "proxy/families/remap_requests.h"
#include "proxy/keyspace/database.h"
#include "proxy/locks/fence_gate.h"
#include "proxy/locks/lock.h"
#include "proxy/locks/prefix_emulation.h"
#include "proxy/multi/multi.h"
#include "proxy/multi/non_atomic.h"
#include "proxy/pubsub/count_replies.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/scripting/registry.h"
#include "proxy/scripting/rewrite.h"
#include "proxy/scripting/scripting.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/cross_slot.h"
#include "proxy/txn/handover.h"
#include "proxy/txn/scheduler.h"

/* Commands that share a handler. */
#define kw_cmd_readwrite                     kw_cmd_readonly
#define kw_cmd_asking                        kw_cmd_readonly
#define kw_cmd_cluster_slots                 kw_cmd_cluster_view
#define kw_cmd_cluster_shards                kw_cmd_cluster_view
#define kw_cmd_cluster_nodes                 kw_cmd_cluster_view
#define kw_cmd_cluster_info                  kw_cmd_cluster_view
#define kw_cmd_cluster_myid                  kw_cmd_cluster_view
#define kw_cmd_cluster_myshardid             kw_cmd_cluster_view
#define kw_cmd_cluster_replicas              kw_cmd_cluster_view
#define kw_cmd_cluster_slaves                kw_cmd_cluster_view
#define kw_cmd_cluster_count_failure_reports kw_cmd_cluster_view
#define kw_cmd_slaveof                       kw_cmd_replicaof
#define kw_cmd_waitaof                       kw_cmd_wait
#define kw_cmd_memory_malloc_stats           kw_cmd_memory_doctor
#define kw_cmd_latency_doctor                kw_cmd_memory_doctor
#define kw_cmd_session                       kw_cmd_lock
#define kw_cmd_psubscribe                    kw_cmd_subscribe
#define kw_cmd_ssubscribe                    kw_cmd_subscribe
#define kw_cmd_punsubscribe                  kw_cmd_unsubscribe
#define kw_cmd_sunsubscribe                  kw_cmd_unsubscribe
#define kw_cmd_pubsub_shardchannels          kw_cmd_pubsub_channels
#define kw_cmd_pubsub_shardnumsub            kw_cmd_pubsub_numsub
#define kw_cmd_function_kill                 kw_cmd_script_kill

/* FENCED has a LOCAL row so that it is not sent to a node. It may have to wait, so a stage runs it. */
#define kw_cmd_fenced NULL

static kw_command_handler *const handlers[] = {
#define LOCAL(name, function, when, traits) [KW_HANDLER_##function] = kw_cmd_##function,
#include "cluster/catalog/serve_table.inc"
};

static bool allows(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc,
                   struct kw_str *error) {
    if (kw_access_allows(session, cmd, argv, argc, error)) return true;
    kw_script_registry_reset(session); /* the command may have waited for a script */
    return false;
}

static bool run_alert(struct kw_call *call) {
    struct kw_session *session = call->session;
    if (kw_monitor_rejects(session, call->cmd))
        return kw_command_fail(session, call->cmd, "ERR Replica can't interact with the keyspace");
    if (kw_alert_flags(session->worker->alert) & KW_ALERT_BUSY && kw_script_is_in_the_way(call))
        return kw_script_reject_busy(call);
    if (!kw_command_is_in_exec(session) && kw_pause_defer(call)) return false;
    return kw_monitor_run(call);
}

static bool defers_stream(struct kw_call *call, const struct kw_request_parse *parse) {
    kw_monitor_show_streamed(call->session, call->cmd, parse);
    return kw_pause_defer(call);
}

static bool run_unplannable(const struct kw_call *call, const struct kw_plan *plan) {
    if (kw_copy_leaves_database(call->session, call->cmd, call->argv, call->argc)) return kw_copy_run(call);
    return kw_cross_slot_run_or_reject(call, plan);
}

static void topology_changed(struct kw_worker *worker) {
    kw_pubsub_on_topology(worker);
    kw_txn_handover_update(worker);
}

static void closing(struct kw_session *session) {
    kw_lock_on_disconnect(session);
    kw_script_registry_cancel(session);
    kw_monitor_stop(session);
    kw_pubsub_leave(session);
    kw_tracking_stop(session);
    kw_tracking_remove_target(session);
}

const struct kw_features kw_features = {
    .login_default = kw_access_login_default,
    .allows = allows,
    .allows_stream = kw_access_allows_stream,
    .rejects_state = kw_moving_rejects_state,
    .begin_tracked = kw_tracking_next_command,
    .keep_caching = kw_tracking_set_caching,

    .run_script = kw_script_run,
    .run_alert = run_alert,
    .defers_stream = defers_stream,
    .replace_script = kw_restricted_script_begin,
    .is_lock = kw_emulation_applies,
    .run_lock = kw_emulation_dispatch,
    .run_copy = kw_copy_run_renamed,
    .map_family = kw_family_map,
    .map_script = kw_script_map,
    .run_fenced = kw_multi_run_fenced,
    .queue = kw_multi_queue,

    .widens_watch = kw_cross_slot_record_watch,
    .run_watch = kw_cross_slot_run_watch,
    .may_leave_slot = kw_cross_slot_may_leave_slot,
    .run_leaving_slot = kw_cross_slot_run_leaving,
    .run_unplannable = run_unplannable,
    .try_database = kw_database_try_run,

    .run_exec_in_steps = kw_multi_exec_in_steps,
    .handlers = handlers,

    .pass_txn = kw_txn_pass,
    .free_txn = kw_txn_free_queued,
    .route_publish = kw_pubsub_route,
    .may_publish = kw_pubsub_may_publish,
    .publishing = kw_publish_query_counts,
    .tracking_route = kw_tracking_route,
    .tracking_send = kw_tracking_on_send,

    .published = kw_publish_correct_count,
    .check_fence = kw_fence_check_reply,
    .unwrap_fence = kw_fence_unwrap_reply,
    .resume_script = kw_cross_slot_resume_script,
    .tracking_reply = kw_tracking_on_reply,
    .script_reply = kw_restricted_script_reply,

    .replay = kw_replay,
    .free_non_atomic = kw_non_atomic_free,
    .closing = closing,

    .handed_over = kw_pubsub_on_new_owner,
    .slots_moved = kw_tracking_flush_all,
    .topology_changed = topology_changed,
    .steps_are_settled = kw_txn_handover_is_settled,
    .writes_lost = kw_wait_on_writes_lost,
};
