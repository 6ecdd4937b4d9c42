/* Loads the module, dispatches server events, and wraps calls of server commands. */
#include "module/module.h"

#include <stdio.h>
#include <string.h>

#include "base/module_version.h"

enum { API_VERSION = 1 };

rm_api rm;
rm_context *kw_context;

bool kw_call_succeeded(rm_reply *reply, const char *action) {
    size_t length = 0;
    bool ok = reply && rm.CallReplyType(reply) != RM_REPLY_ERROR;
    const char *text = reply ? rm.CallReplyStringPtr(reply, &length) : "";
    if (!ok) rm.Log(kw_context, "warning", "Cannot %s: %.*s", action, (int)length, text);
    if (reply) rm.FreeCallReply(reply);
    return ok;
}

kw_text kw_setting_get(const char *name, char value[KW_SETTING_SIZE]) {
    kw_text text = {"", 0};
    rm_reply *reply = rm.Call(kw_context, "CONFIG", "cc", "GET", name);
    rm_reply *element = reply ? rm.CallReplyArrayElement(reply, 1) : NULL;
    if (element) text.bytes = rm.CallReplyStringPtr(element, &text.length);
    snprintf(value, KW_SETTING_SIZE, "%.*s", (int)text.length, text.bytes);
    if (reply) rm.FreeCallReply(reply);
    return (kw_text){value, strlen(value)};
}

void kw_mark_events(rm_context *context, kw_text marker) {
    static const char channel_name[] = "__keyway__:events";
    if (!rm.PublishMessage || !rm.GetMyClusterID) return;
    if ((rm.GetContextFlags(context) & (RM_IS_CLUSTER | RM_IS_REPLICA | RM_IS_LOADING)) != RM_IS_CLUSTER) return;
    kw_arena arena = {0};
    marker = kw_arena_join(&arena, KW_LIST((kw_text){rm.GetMyClusterID(), KW_RULE_ID_LEN}, KW_TEXT(" "), marker));
    rm_string *channel = rm.CreateString(NULL, channel_name, sizeof channel_name - 1);
    rm_string *payload = rm.CreateString(NULL, marker.bytes, marker.length);
    rm.PublishMessage(context, channel, payload);
    rm.FreeString(NULL, channel);
    rm.FreeString(NULL, payload);
    kw_arena_clear(&arena);
}

/*
 * Shows the proxies which keyspace notifications come from an import. Only the server knows the exact point at which it
 * takes over the slots.
 */
static void publish_import(rm_context *context, bool completed, int first_slot, int last_slot) {
    char text[48];
    int length = snprintf(text, sizeof text, "%s %d-%d", completed ? "imported" : "import", first_slot, last_slot);
    kw_mark_events(context, (kw_text){text, (size_t)length});
}

static void on_redis_migration(rm_context *context, rm_event event, uint64_t phase, void *data) {
    (void)event;
    static const kw_job_event events[] = {KW_JOB_IMPORTING, KW_JOB_FAILED, KW_JOB_COMPLETED,
                                          KW_JOB_EXPORTING, KW_JOB_FAILED, KW_JOB_COMPLETED}; /* by phase */
    const rm_redis_migration_info *info = data;
    if (phase >= sizeof events / sizeof *events || info->slots->count == 0) return;
    bool guarded = kw_handover_on_job(events[phase], info->task_id, info->slots->ranges[0].first);
    for (int32_t i = 0; i < info->slots->count; i++) {
        int first = info->slots->ranges[i].first, last = info->slots->ranges[i].last;
        if (guarded) kw_handover_add_slots(first, last);
        if (phase == RM_IMPORT_STARTED || phase == RM_REDIS_IMPORT_COMPLETED)
            publish_import(context, phase != RM_IMPORT_STARTED, first, last);
    }
}

static void on_valkey_migration(rm_context *context, rm_event event, uint64_t phase, void *data) {
    (void)event;
    static const kw_job_event events[] = {KW_JOB_IMPORTING, KW_JOB_EXPORTING, KW_JOB_FAILED,
                                          KW_JOB_FAILED,    KW_JOB_COMPLETED, KW_JOB_COMPLETED}; /* by phase */
    const rm_migration_info *info = data;
    if (phase >= sizeof events / sizeof *events || info->range_count == 0) return;
    bool guarded = kw_handover_on_job(events[phase], info->job_name, info->ranges[0].first);
    for (uint32_t i = 0; guarded && i < info->range_count; i++)
        kw_handover_add_slots(info->ranges[i].first, info->ranges[i].last);
    /* Only a running primary receives an import stream. A promoted replica does not resume the import. */
    bool started = phase == RM_IMPORT_STARTED && !(rm.GetContextFlags(context) & (RM_IS_REPLICA | RM_IS_LOADING));
    if (!started && phase != RM_IMPORT_ABORTED && phase != RM_IMPORT_COMPLETED) return;
    for (uint32_t i = 0; i < info->range_count; i++) {
        kw_locks_set_importing(info->ranges[i].first, info->ranges[i].last, started);
        if (phase != RM_IMPORT_ABORTED) publish_import(context, !started, info->ranges[i].first, info->ranges[i].last);
    }
}

/* A node that loads its data reads the cluster bus, but does not run its event loop. */
static void update_lease(uint64_t event, uint64_t phase) {
    if (event == RM_EVENT_ROLE) kw_lease_on_role_change();
    if (event == RM_EVENT_ROLE || event == RM_EVENT_CONFIG) kw_identity_invalidate();
    if (event == RM_EVENT_LOOP || event == RM_EVENT_LOADING) kw_lease_enforce();
    if (event == RM_EVENT_LOOP) kw_fence_close_links();
    if (event == RM_EVENT_LOADING) kw_fence_recheck();
    if (event == RM_EVENT_CRON) kw_divergence_tick();
    if (event == RM_EVENT_LOADING) kw_divergence_on_loading(phase);
    if (event == RM_EVENT_SHUTDOWN) (void)kw_divergence_check();
    if (event == RM_EVENT_LOOP) kw_identity_announce();
    if (event == RM_EVENT_LOADING) kw_aof_on_loading(phase == RM_LOADING_ENDED);
    if (event == RM_EVENT_SHUTDOWN) kw_aof_on_shutdown();
    if (event == RM_EVENT_CRON) kw_aof_invalidate();
    if (event == RM_EVENT_LOOP) kw_aof_update();
}

static void on_server_event(rm_context *context, rm_event event, uint64_t phase, void *data) {
    (void)context;
    if (event.id == RM_EVENT_LOOP) kw_filter_settle();
    if (event.id == RM_EVENT_LOOP || event.id == RM_EVENT_CRON) kw_handover_tick(event.id == RM_EVENT_CRON);
    if (event.id == RM_EVENT_ROLE) kw_handover_reset();
    if (event.id == RM_EVENT_ROLE || event.id == RM_EVENT_LOADING) {
        kw_server_on_new_term();
        kw_families_reset_search();
        kw_families_are_stale = true;
    }
    if (event.id == RM_EVENT_LOADING || event.id == RM_EVENT_LOOP) kw_startup_allow_replay();
    update_lease(event.id, phase);
    switch (event.id) {
    case RM_EVENT_LOOP:
        if (phase == RM_LOOP_AFTER_SLEEP) kw_filter_on_loop();
        kw_stall_on_loop(phase == RM_LOOP_AFTER_SLEEP);
        kw_locks_verify();
        kw_channels_tick();
        kw_families_reload();
        (void)kw_catalog_load(); /* each step reports a failure */
        break;
    case RM_EVENT_CLIENT:
        if (phase != RM_CLIENT_DISCONNECTED) break;
        kw_client_forget(((const rm_client_info *)data)->id);
        kw_queues_forget_client(((const rm_client_info *)data)->id);
        kw_channels_forget_client(((const rm_client_info *)data)->id);
        break;
    case RM_EVENT_ROLE:
        kw_locks_set_importing(0, KW_SLOTS - 1, false);
        kw_imports_revoke();
        kw_channels_on_role_change();
        break;
    case RM_EVENT_MODULE: kw_catalog_forget(); break;
    case RM_EVENT_CONFIG: kw_commands_on_config_change(); break;
    default: /* a flush, a load, or the periodic timer */
        if (kw_locked_slots > 0) kw_locks_invalidate();
        kw_queues_expire_versions(event.id != RM_EVENT_CRON);
        kw_queues_tick();
    }
}

static bool subscribe(rm_context *context) {
    static const uint64_t events[] = {RM_EVENT_ROLE,   RM_EVENT_LOOP,     RM_EVENT_CLIENT,
                                      RM_EVENT_CONFIG, RM_EVENT_FLUSH,    RM_EVENT_LOADING,
                                      RM_EVENT_CRON,   RM_EVENT_SHUTDOWN, RM_EVENT_MODULE};
    for (size_t i = 0; i < sizeof events / sizeof *events; i++)
        if (rm.SubscribeToServerEvent(context, (rm_event){events[i], 1}, on_server_event) != RM_OK) return false;
    int types = RM_ON_GENERIC | RM_ON_HASH | RM_ON_EXPIRED | RM_ON_EVICTED | RM_ON_LOADED;
    return rm.SubscribeToKeyspaceEvents(context, types, kw_locks_on_key_event) == RM_OK;
}

/* MODULE LOAD needs a client, and there is none yet when the server reads its configuration. */
static bool server_is_starting(void) {
    rm_info *info = rm.GetServerInfo(NULL, "clients");
    const char *clients = rm.ServerInfoGetFieldC(info, "connected_clients");
    bool starting = clients && strcmp(clients, "0") == 0;
    rm.FreeServerInfo(NULL, info);
    return starting;
}

int RedisModule_OnLoad(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    if (kw_context) return RM_ERROR; /* already loaded */
    int (*look_up)(const char *, void *);
    memcpy(&look_up, context, sizeof look_up); /* every context starts with this function */
    bool complete = true;
#define REQUIRE(result, name, ...) complete &= look_up("RedisModule_" #name, &rm.name) == RM_OK;
#define REQUEST(result, name, ...) look_up("RedisModule_" #name, &rm.name);
    RM_REQUIRED_API(REQUIRE)
    RM_OPTIONAL_API(REQUEST)
    if (!complete) return RM_ERROR;

    rm.SetModuleAttribs(context, "keyway", KW_MODULE_VERSION, API_VERSION);
    if (!server_is_starting()) {
        rm.Log(context, "warning",
               "Cannot load into a running server, because existing locks and blocked clients would be missed. "
               "Add a loadmodule directive to the configuration and restart the server.");
        return RM_ERROR;
    }
    /* The numbers of this option and this event are specific to Valkey. */
    void *function;
    bool valkey_migration =
        look_up("ValkeyModule_GetModuleOptionsAll", &function) == RM_OK && rm.GetModuleOptionsAll &&
        (rm.GetModuleOptionsAll() & RM_OPTION_VALKEY_MIGRATION) &&
        rm.SubscribeToServerEvent(context, (rm_event){RM_EVENT_VALKEY_MIGRATION, 1}, on_valkey_migration) == RM_OK;
    if (!valkey_migration && rm.ClusterCanAccessKeysInSlot)
        rm.SubscribeToServerEvent(context, (rm_event){RM_EVENT_REDIS_MIGRATION, 1}, on_redis_migration);
    /* Without the implicit signal, suspending an expiration leaves WATCH and client tracking alone. */
    rm.SetModuleOptions(context, RM_OPTION_NO_IMPLICIT_SIGNAL | RM_OPTION_ASYNC_LOAD |
                                     (valkey_migration ? RM_OPTION_VALKEY_MIGRATION : 0));

    kw_context = rm.GetDetachedThreadSafeContext(context);
    kw_startup_init();
    kw_lease_init(context);
    kw_clients_init();
    kw_channels_init(context);
    kw_filter_init();
    kw_server_init();
    if (!kw_handover_init(context, valkey_migration)) return RM_ERROR;
    bool ready = kw_commands_register(context) && subscribe(context) && rm.RegisterCommandFilter(context, kw_filter, 0);
    return ready ? RM_OK : RM_ERROR;
}

/* Unloading would silently lift every lock. */
int RedisModule_OnUnload(rm_context *context) {
    (void)context;
    return RM_ERROR;
}
