/*
 * keyway.so, the server module. This file loads it, and passes the server's events to each feature. See
 * docs/internals/module.md.
 *
 * Everything except the watchdogs in progress.c and txn/hang_log.c runs on the server's main thread. The server's
 * allocator aborts when memory runs out, so allocations are not checked.
 */
#include <string.h>

#include "base/module_version.h"
#include "module/batch/node/key_ages.h"
#include "module/batch/server/part_server.h"
#include "module/commands.h"
#include "module/families/families.h"
#include "module/families/family_move.h"
#include "module/filter/filter.h"
#include "module/health/disk_space.h"
#include "module/health/output_delay.h"
#include "module/health/progress.h"
#include "module/health/startup_check.h"
#include "module/keyspace/creation_log.h"
#include "module/keyspace/empty_listpacks.h"
#include "module/keyspace/field_expiry.h"
#include "module/keyspace/listing.h"
#include "module/lease/fence.h"
#include "module/lease/identity.h"
#include "module/lease/idle.h"
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/lease/stall.h"
#include "module/lease/yield_guard.h"
#include "module/marks/batches.h"
#include "module/marks/delivery.h"
#include "module/marks/marks.h"
#include "module/marks/pop_waiters.h"
#include "module/marks/seal_primary.h"
#include "module/marks/seal_replica.h"
#include "module/migration/migrate_ticket.h"
#include "module/mover/draft_sources.h"
#include "module/mover/followed_keys.h"
#include "module/mover/slot_copies.h"
#include "module/proxies/broadcasts.h"
#include "module/proxies/library_stamp.h"
#include "module/proxies/rejoin_grace.h"
#include "module/proxies/shard_messages.h"
#include "module/proxies/subscribers.h"
#include "module/proxies/wait_queue.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/catalog.h"
#include "module/server/client.h"
#include "module/server/event_markers.h"
#include "module/server/info.h"
#include "module/server/key_index.h"
#include "module/server/last_primary.h"
#include "module/server/pause.h"
#include "module/server/replication.h"
#include "module/server/safety.h"
#include "module/server/settings.h"
#include "module/server/stable_slots.h"
#include "module/streams/group_positions.h"
#include "module/streams/stream_peek.h"
#include "module/streams/stream_versions.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/node/pending_commands.h"
#include "module/txn/server/step_server.h"

enum { API_VERSION = 1 };

/* The server calls this before and after each sleep. */
static void on_loop(rm_context *context, bool after_sleep) {
    kw_filter_settle();
    kw_yield_guard_release();
    kw_startup_check_allow_replay();
    kw_lease_on_loop();
    if (after_sleep) {
        kw_progress_on_loop();
        kw_step_server_check_script();
        kw_server_pause_on_loop();
        kw_filter_on_loop();
    }
    kw_part_server_on_loop(context);
    bool has_all_locks = kw_step_server_run_guard(context, false);
    kw_stall_on_loop(after_sleep);
    kw_output_delay_on_loop(after_sleep);
    if (has_all_locks) kw_lock_index_verify();
    kw_subscribers_tick();
    kw_broadcasts_on_loop(context);
    if (!after_sleep) kw_delivery_before_sleep(kw_subscribers_are_spread());
    kw_module_marks_on_loop();
    kw_pop_waiters_on_loop(after_sleep);
    kw_module_families_on_loop(after_sleep);
    (void)kw_server_catalog_load(); /* each step reports a failure */
    if (!after_sleep) kw_part_server_before_sleep(context);
}

static void forget_copies(void) {
    kw_family_move_reset();
    kw_followed_keys_stop();
    kw_draft_sources_forget();
    kw_transfer_forget(KW_TEXT(""));
}

/* Keys may have disappeared without a keyspace event. */
static void recheck_keys(bool are_replaced) {
    if (kw_lock_index_slot_count > 0) kw_lock_index_invalidate();
    if (are_replaced) forget_copies();
    kw_module_wait_queue_expire_versions(are_replaced);
    kw_group_positions_expire(are_replaced);
    if (are_replaced) kw_stream_versions_reset();
    kw_module_wait_queue_tick();
    kw_rejoin_grace_tick();
}

/* Checks the conditions of the pops and stream reads that a proxy sends for its waiting clients. */
static bool admit_call(struct kw_text_list *argv) {
    return kw_module_wait_queue_admit_call(argv) && kw_stream_peek_admit_call(argv);
}

/* Retries the failed safety steps that nothing else repeats, and clears those whose danger is over. */
static void review_safety_steps(void) {
    kw_safety_report(KW_SAFETY_LEASE_FILE, kw_lease_file_is_unsaved());
    if (kw_safety_has_failed(KW_SAFETY_CHANGE_HISTORY))
        kw_safety_report(KW_SAFETY_CHANGE_HISTORY, kw_replication_has_abandoned_history());
    if (!kw_context_is_replica()) kw_safety_report(KW_SAFETY_LEAVE_HISTORY, false);
    if (!kw_fence_is_rejecting) kw_safety_report(KW_SAFETY_CLUSTER_BUS, false);
    if (!kw_fence_is_rejecting) kw_safety_report(KW_SAFETY_NODE_TABLE, false);
    if (!kw_lease->enabled) kw_safety_report(KW_SAFETY_ELECTIONS, false);
    if (kw_safety_has_failed(KW_SAFETY_ELECTIONS)) kw_server_settings_prevent_elections();
    if (kw_safety_has_failed(KW_SAFETY_IDENTITY)) kw_identity_invalidate();
}

static void on_timer(rm_context *context) {
    review_safety_steps();
    kw_yield_guard_release();
    kw_lease_on_cron();
    kw_step_server_on_cron();
    (void)kw_step_server_run_guard(context, true);
    kw_part_server_on_cron(context);
    kw_field_expiry_tick(context);
    kw_listing_tick();
    kw_followed_keys_tick();
    kw_draft_sources_tick();
    kw_broadcasts_tick();
    recheck_keys(false);
    kw_stable_slots_tick();
}

/* The node has another role, or other data. */
static void start_term(void) {
    kw_step_server_on_new_term();
    kw_part_server_on_new_term();
    kw_stable_slots_forget();
    forget_copies();
    kw_module_families_are_stale = true;
    kw_library_stamp_invalidate();
    kw_identity_invalidate();
}

static void on_role_change(rm_context *context) {
    kw_lease_on_role_change();
    kw_seal_primary_on_role_change();
    kw_seal_replica_on_role_change();
    start_term();
    kw_atomic_migration_on_role_change();
    kw_migrate_ticket_revoke_all();
    kw_subscribers_on_role_change();
    if (!kw_context_is_replica()) kw_rejoin_grace_on_promotion();
    kw_event_markers_publish_on(context, KW_TEXT(KW_MARKER_CHANNEL),
                                kw_context_is_replica() ? KW_TEXT("role replica") : KW_TEXT("role primary"));
    kw_step_server_review_guard(context);
    kw_part_server_on_loop(context); /* the next command could evict a record */
}

static void on_loading(uint64_t phase) {
    start_term();
    kw_startup_check_allow_replay();
    kw_lease_on_loading(phase);
    kw_module_marks_on_loading(phase);
    kw_seal_primary_on_loading();
    kw_seal_replica_on_loading();
    kw_creation_log_restart();
    if (phase == RM_LOADING_FROM_PRIMARY) { /* the data that these steps should have protected is gone */
        kw_safety_report(KW_SAFETY_LEAVE_HISTORY, false);
        kw_safety_report(KW_SAFETY_REPLAY, false);
    }
    recheck_keys(true);
}

static void on_primary_link(bool is_up) {
    kw_lease_on_primary_link(is_up);
    if (!is_up) return;
    kw_last_primary_update();
    kw_seal_primary_on_primary_link();
}

static void on_disconnect(const rm_client_info *client) {
    kw_pending_commands_forget(client->id);
    kw_module_wait_queue_forget_client(client->id);
    kw_subscribers_forget_client(client->id);
    kw_progress_forget_client(client->id);
    kw_pop_waiters_on_disconnect(client);
    kw_module_marks_forget_client(client->id);
    kw_batches_forget_client(client->id);
    kw_seal_replica_forget_client(client->id);
    kw_delivery_forget_client(client->id);
}

static void on_server_event(rm_context *context, rm_event event, uint64_t phase, void *data) {
    kw_idle_on_event(event.id);
    switch (event.id) {
    case RM_EVENT_LOOP: on_loop(context, phase == RM_LOOP_AFTER_SLEEP); break;
    case RM_EVENT_CRON: on_timer(context); break;
    case RM_EVENT_ROLE: on_role_change(context); break;
    case RM_EVENT_PRIMARY_LINK: on_primary_link(phase == RM_LINK_UP); break;
    case RM_EVENT_REPLICA:
        if (phase == RM_REPLICA_ONLINE) kw_module_marks_on_replica_online();
        if (phase == RM_REPLICA_ONLINE) kw_pop_waiters_on_replica_online();
        break;
    case RM_EVENT_LOADING: on_loading(phase); break;
    case RM_EVENT_FLUSH:
        kw_filter_on_flush();
        kw_step_server_on_flush();
        kw_part_server_on_flush();
        kw_key_index_clear();
        kw_module_marks_on_flush();
        kw_seal_replica_on_flush();
        recheck_keys(true);
        break;
    case RM_EVENT_MODULE: kw_server_catalog_forget(); break;
    case RM_EVENT_CLIENT:
        if (phase == RM_CLIENT_DISCONNECTED) on_disconnect(data);
        break;
    case RM_EVENT_CONFIG:
        kw_identity_invalidate();
        kw_lock_index_on_config_change();
        kw_step_server_review_guard(context);
        break;
    case RM_EVENT_SHUTDOWN: kw_lease_on_shutdown(); break;
    default: break;
    }
}

static void print_state(rm_info_context *info) {
    kw_lease_print_info(info);
    kw_module_families_print_info(info);
    if (kw_startup_check_aof_is_unsaved()) rm.InfoAddFieldLongLong(info, "appendonly_unsaved", 1);
    kw_subscribers_print_info(info);
    rm.InfoAddFieldLongLong(info, "parked_slots", kw_lock_index_count_parked());
    kw_module_marks_print_info(info);
    kw_seal_primary_print_info(info);
    kw_disk_space_print_info(info);
    rm.InfoAddFieldLongLong(info, "info_reads", kw_server_info_read_count());
    rm.InfoAddFieldLongLong(info, "deadlines", 1);
    rm.InfoAddFieldLongLong(info, "flush_holds", 1);
}

/* INFO keyway, on a cluster node. Adding a section fails unless the client has requested it. */
static void print_info(rm_info_context *info, int for_crash_report) {
    if (for_crash_report) return;
    if (rm.InfoAddSection(info, "") == RM_OK) print_state(info);
    kw_listing_print_info(info, kw_module_families_phase >= KW_MOVE_COPYING ? kw_family_move_count_hidden() : -1);
}

static int on_key_event(rm_context *context, int type, const char *event, rm_string *key) {
    kw_idle_interrupt(); /* expiration and eviction need no command */
    if (type == RM_ON_GENERIC && strcmp(event, "del") == 0) kw_lease_on_deletion();
    kw_listing_on_key_event(context, type, event, key);
    kw_field_expiry_on_key_event(context, event, key);
    if (type == RM_ON_EVICTED) kw_slot_copies_on_eviction(kw_text_of(key));
    kw_part_server_on_key_event(context, type, event, kw_text_of(key));
    if (kw_step_server_on_key_event(context, type, event, kw_text_of(key))) return RM_OK; /* its slot stays locked */
    return kw_lock_index_on_key_event(context, type, event, key);
}

static int on_new_key(rm_context *context, int type KW_UNUSED, const char *event KW_UNUSED, rm_string *key) {
    kw_creation_log_add(key);
    if (rm.GetSelectedDb(context) == 0) kw_key_index_add(kw_text_of(key));
    kw_step_server_on_new_key(key);
    kw_part_server_on_new_key(context, kw_text_of(key));
    return RM_OK;
}

static void on_atomic_import(int first_slot, int last_slot) {
    kw_shard_messages_on_atomic_import(first_slot, last_slot);
    kw_key_ages_reset_all();
}

static bool subscribe(rm_context *context) {
    static const uint64_t events[] = {RM_EVENT_ROLE,   RM_EVENT_LOOP,    RM_EVENT_CLIENT,      RM_EVENT_CONFIG,
                                      RM_EVENT_FLUSH,  RM_EVENT_LOADING, RM_EVENT_CRON,        RM_EVENT_SHUTDOWN,
                                      RM_EVENT_MODULE, RM_EVENT_REPLICA, RM_EVENT_PRIMARY_LINK};
    for (size_t i = 0; i < KW_ARRAY_LEN(events); i++)
        if (rm.SubscribeToServerEvent(context, (rm_event){events[i], 1}, on_server_event) != RM_OK) return false;
    if (rm.GetContextFlags(context) & RM_IS_CLUSTER && rm.RegisterInfoFunc) rm.RegisterInfoFunc(context, print_info);
    int types = RM_ON_GENERIC | RM_ON_HASH | RM_ON_EXPIRED | RM_ON_EVICTED | RM_ON_LOADED;
    return rm.SubscribeToKeyspaceEvents(context, types, on_key_event) == RM_OK &&
           rm.SubscribeToKeyspaceEvents(context, RM_ON_NEW, on_new_key) == RM_OK && kw_empty_listpacks_init(context);
}

int RedisModule_OnLoad(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    if (kw_context) return RM_ERROR; /* already loaded */
    if (!kw_server_api_load(context)) return RM_ERROR;

    rm.SetModuleAttribs(context, "keyway", KW_MODULE_VERSION, API_VERSION);
    if (!kw_server_info_is_starting()) {
        rm.Log(context, "warning",
               "Cannot load into a running server, because existing locks and blocked clients would be missed. "
               "Add a loadmodule directive to the configuration and restart the server.");
        return RM_ERROR;
    }
    kw_context = rm.GetDetachedThreadSafeContext(context);
    kw_startup_check_init();
    kw_lease_init(context);
    kw_seal_primary_init(context);
    kw_pending_commands_init();
    kw_subscribers_init(context);
    kw_broadcasts_init(context);
    kw_delivery_init(context);
    kw_transfer_init(context);
    kw_field_expiry_init(context);
    kw_creation_log_restart();
    kw_listing_init(kw_module_families_hide, kw_family_move_count_hidden);
    kw_filter_init();
    kw_step_server_init(&(struct kw_step_features){
        kw_module_families_block, kw_module_families_hide, kw_module_families_update, kw_module_families_client_name,
        kw_module_families_patterns, admit_call, kw_module_wait_queue_exists, kw_module_wait_queue_owes_element,
        kw_subscribers_count_missing, kw_subscribers_count_beyond_numsub});
    /* Without the implicit signal, suspending an expiration leaves WATCH and client tracking alone. */
    int options = RM_OPTION_NO_IMPLICIT_SIGNAL | RM_OPTION_ASYNC_LOAD;
    options |= kw_atomic_migration_init(context, on_atomic_import);
    rm.SetModuleOptions(context, options);
    bool ready = kw_module_commands_register(context) && kw_yield_guard_init(context) && subscribe(context) &&
                 rm.RegisterCommandFilter(context, kw_filter_run, 0);
    return ready ? RM_OK : RM_ERROR;
}

/* Unloading would silently lift every lock. */
int RedisModule_OnUnload(rm_context *context KW_UNUSED) {
    return RM_ERROR;
}
