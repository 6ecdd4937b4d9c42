/*
 * Callback tables between the layers of proxy/. Includes only point downward (tests/tools/check_includes.sh), but
 * replies travel upward. So a lower layer declares a table of the functions that it needs, and this file fills it in.
 */
#include "proxy/commands/monitor.h"
#include "proxy/commands/wait.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/mapper.h"
#include "proxy/dispatch/run.h"
#include "proxy/families/family.h"
#include "proxy/families/replay.h"
#include "proxy/locks/lock.h"
#include "proxy/pubsub/publish.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/coalesce.h"
#include "proxy/request/durable.h"
#include "proxy/request/reply.h"
#include "proxy/request/route.h"
#include "proxy/request/wait_queue.h"
#include "proxy/scripting/registry.h"
#include "proxy/scripting/rewrite.h"
#include "proxy/session/backpressure.h"
#include "proxy/session/pop_delivery.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/blocking_wait.h"
#include "proxy/txn/cross_slot.h"
#include "proxy/txn/engine.h"
#include "proxy/upstream/script_load.h"
#include "proxy/upstream/script_timing.h"
#include "proxy/upstream/upstream.h"

const struct kw_link_user kw_link_user = {
    .received = kw_reply_received,
    .release_read_buffer = kw_session_flush_large,
    .lost = kw_reply_link_lost,
    .confirmed = kw_durable_confirmed,
    .writes_lost = kw_wait_on_writes_lost,
    .tick = kw_reply_tick,
    .prepare_script = kw_script_prepare,
    .time_script = kw_long_scripts_check_link,
    .disconnected = kw_script_seed_forget,
};

static void close_client(struct kw_pipeline *pipeline) {
    kw_session_close(kw_session_of(pipeline));
}

static bool client_has_left(const struct kw_pipeline *pipeline) {
    return pipeline->input_closed ||
           kw_session_is_disconnected(KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline));
}

static void resume_client(struct kw_pipeline *pipeline) {
    kw_session_resume(kw_session_of(pipeline));
}

static bool client_is_backlogged(const struct kw_pipeline *pipeline) {
    return kw_flow_is_backlogged(KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline));
}

static const char *client_name(const struct kw_pipeline *pipeline) {
    const struct kw_session *session = KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline);
    return session->cold && session->cold->name ? session->cold->name : "";
}

static union kw_address client_address(const struct kw_pipeline *pipeline) {
    return kw_session_peer_address(KW_CONTAINER_OF(pipeline, const struct kw_session, pipeline));
}

const struct kw_pipeline_client kw_pipeline_client = {
    .close = close_client,
    .cuts_off = kw_session_cuts_off,
    .is_disconnected = client_has_left,
    .resume = resume_client,
    .is_backlogged = client_is_backlogged,
    .tracking_route = kw_tracking_route,
    .tracking_send = kw_tracking_on_send,
    .tracking_reply = kw_tracking_on_reply,
    .blocked_piece = kw_delivery_piece,
    .reclaim_reply = kw_delivery_reclaim,
    .may_publish = kw_pubsub_may_publish,
    .publishing = kw_publish_query_counts,
    .published = kw_publish_correct_count,
    .apply_totals = kw_publish_apply_totals,
    .drop_totals = kw_publish_drop_totals,
    .script_reply = kw_restricted_script_reply,
    .resume_script = kw_cross_slot_resume_script,
    .stop_waiting = kw_wait_queue_leave,
    .free_place = kw_blocked_order_free,
    .send_alone = kw_coalesce_send_alone,
    .name = client_name,
    .address = client_address,
};

static void on_session_closing(struct kw_session *session) {
    kw_lock_on_disconnect(session);
    kw_script_registry_cancel(session);
    kw_monitor_stop(session);
    kw_pubsub_leave(session);
    kw_tracking_stop(session);
    kw_tracking_remove_target(session);
}

const struct kw_session_reader kw_session_reader = {
    .frame = kw_command_request,
    .stream = kw_command_stream,
    .replay = kw_replay,
    .closing = on_session_closing,
    .knows_delivery = kw_delivery_is_known,
    .settle_delivery = kw_delivery_settle,
    .freed = kw_transaction_discard,
};

const struct kw_txn_waiters kw_txn_waiters = {
    .drive = kw_txn_waits_drive,
    .tick = kw_txn_waits_tick,
    .deinit = kw_txn_waits_deinit,
};

const struct kw_mapping_features kw_mapping_features = {
    .map_family = kw_family_map,
    .map_script = kw_script_map,
};

static void topology_changed(struct kw_worker *worker) {
    kw_pubsub_on_topology(worker->pubsub);
}

const struct kw_topology_listener kw_topology_listener = {
    .handed_over = kw_pubsub_on_new_owner,
    .slots_moved = kw_tracking_flush_all,
    .changed = topology_changed,
};
