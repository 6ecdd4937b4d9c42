/* Translates between the two servers' protocols and the terms of module/migration/handover_guard.c. */
#include "module/server/atomic_migration.h"

#include <stdio.h>

#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/event_markers.h"
#include "module/server/replication.h"
#include "module/server/stable_slots.h"

static bool is_valkey;
static kw_atomic_migration_job_fn *report_job;
void (*kw_atomic_migration_on_import)(int first_slot, int last_slot);
static struct kw_slot_set importing; /* Valkey only */

/* ---- Events */

/*
 * Shows the proxies which keyspace notifications come from an import. Only the server knows the exact point at which it
 * takes over the slots.
 */
static void publish_import(rm_context *context, bool completed, int first_slot, int last_slot) {
    char text[48];
    int length = snprintf(text, sizeof(text), "%s %d-%d", completed ? "imported" : "import", first_slot, last_slot);
    kw_event_markers_publish(context, (struct kw_text){text, (size_t)length});
    if (!completed) kw_atomic_migration_on_import(first_slot, last_slot);
}

static void on_redis_migration(rm_context *context, rm_event event KW_UNUSED, uint64_t phase, void *data) {
    static const enum kw_atomic_migration_job_event events[] = {
        KW_ATOMIC_MIGRATION_IMPORTING, KW_ATOMIC_MIGRATION_FAILED, KW_ATOMIC_MIGRATION_COMPLETED,
        KW_ATOMIC_MIGRATION_EXPORTING, KW_ATOMIC_MIGRATION_FAILED, KW_ATOMIC_MIGRATION_COMPLETED}; /* by phase */
    const rm_redis_migration_info *info = data;
    if (phase >= KW_ARRAY_LEN(events) || info->slots->count == 0) return;

    struct kw_slot_set slots = {0};
    for (int32_t i = 0; i < info->slots->count; i++)
        kw_slot_set_add_range(&slots, info->slots->ranges[i].first, info->slots->ranges[i].last);
    kw_stable_slots_on_job(&slots, events[phase] == KW_ATOMIC_MIGRATION_EXPORTING);
    report_job(events[phase], info->task_id, info->slots->ranges[0].first, &slots);

    bool completed = phase == RM_REDIS_IMPORT_COMPLETED;
    if (phase != RM_IMPORT_STARTED && !completed) return;
    for (int32_t i = 0; i < info->slots->count; i++)
        publish_import(context, completed, info->slots->ranges[i].first, info->slots->ranges[i].last);
}

static void track_valkey_import(rm_context *context, uint64_t phase, const rm_migration_info *info,
                                const struct kw_slot_set *slots) {
    switch (phase) {
    case RM_IMPORT_STARTED:
        /* Only a running primary receives an import stream. A promoted replica does not resume the import. */
        if (rm.GetContextFlags(context) & (RM_IS_REPLICA | RM_IS_LOADING)) return;
        kw_slot_set_add_all(&importing, slots);
        break;
    case RM_IMPORT_COMPLETED:
    case RM_IMPORT_ABORTED: kw_slot_set_subtract(&importing, slots); break;
    default: return;
    }

    if (phase == RM_IMPORT_ABORTED) return;
    for (uint32_t i = 0; i < info->range_count; i++)
        publish_import(context, phase == RM_IMPORT_COMPLETED, info->ranges[i].first, info->ranges[i].last);
}

static void on_valkey_migration(rm_context *context, rm_event event KW_UNUSED, uint64_t phase, void *data) {
    static const enum kw_atomic_migration_job_event events[] = {
        KW_ATOMIC_MIGRATION_IMPORTING, KW_ATOMIC_MIGRATION_EXPORTING, KW_ATOMIC_MIGRATION_FAILED,
        KW_ATOMIC_MIGRATION_FAILED,    KW_ATOMIC_MIGRATION_COMPLETED, KW_ATOMIC_MIGRATION_COMPLETED}; /* by phase */
    const rm_migration_info *info = data;
    if (phase >= KW_ARRAY_LEN(events) || info->range_count == 0) return;

    struct kw_slot_set slots = {0};
    for (uint32_t i = 0; i < info->range_count; i++)
        kw_slot_set_add_range(&slots, info->ranges[i].first, info->ranges[i].last);

    kw_stable_slots_on_job(&slots, events[phase] == KW_ATOMIC_MIGRATION_EXPORTING);
    report_job(events[phase], info->job_name, info->ranges[0].first, &slots);
    track_valkey_import(context, phase, info, &slots);
}

/* Returns false unless the server is a Valkey with atomic migration. */
static bool subscribe_on_valkey(rm_context *context) {
    /* The numbers of the option and the event are specific to Valkey, so the product is checked first. */
    if (!kw_server_api_has(context, "ValkeyModule_GetModuleOptionsAll")) return false;
    if (!rm.GetModuleOptionsAll) return false;
    if (!(rm.GetModuleOptionsAll() & RM_OPTION_VALKEY_MIGRATION)) return false;

    return rm.SubscribeToServerEvent(context, (rm_event){RM_EVENT_VALKEY_MIGRATION, 1}, on_valkey_migration) == RM_OK;
}

bool kw_atomic_migration_init(rm_context *context, kw_atomic_migration_job_fn *on_job) {
    report_job = on_job;
    is_valkey = subscribe_on_valkey(context);
    if (is_valkey) return true;

    bool has_redis_migration = rm.ClusterCanAccessKeysInSlot != NULL;
    if (has_redis_migration)
        rm.SubscribeToServerEvent(context, (rm_event){RM_EVENT_REDIS_MIGRATION, 1}, on_redis_migration);
    return false;
}

bool kw_atomic_migration_slot_is_served(int slot) {
    if (rm.ClusterCanAccessKeysInSlot) return rm.ClusterCanAccessKeysInSlot(slot);
    return !kw_slot_set_has(&importing, (unsigned)slot);
}

bool kw_atomic_migration_omits_writes_after_script(void) {
    return is_valkey;
}

bool kw_atomic_migration_is_importing(void) {
    return !kw_slot_set_is_empty(&importing);
}

void kw_atomic_migration_on_role_change(void) {
    importing = (struct kw_slot_set){0};
}

/* ---- Messages */

enum kw_atomic_migration_message kw_atomic_migration_read_message(rm_command *command) {
    bool is_syncslots = kw_argument_is(command, 0, "cluster") && kw_argument_is(command, 1, "syncslots");
    if (!is_syncslots) return KW_SYNC_OTHER;

    const char *last_message = is_valkey ? "failover-granted" : "stream-eof";
    if (kw_argument_is(command, 2, last_message)) return KW_SYNC_LAST;
    if (kw_argument_is(command, 2, "request-pause")) return KW_SYNC_PAUSE_REQUEST;
    if (kw_argument_is(command, 2, "ack")) return KW_SYNC_ACK;
    return KW_SYNC_OTHER;
}

/* Redis pauses on an acknowledgment if the target is close enough, and ignores one with an unknown state. */
bool kw_atomic_migration_gate_pause(rm_command *command, bool allows_pause) {
    if (is_valkey) {
        kw_argument_replace(command, 2, allows_pause ? KW_TEXT("REQUEST-PAUSE") : KW_TEXT("ACK"));
        return allows_pause;
    }
    if (allows_pause && kw_argument_is(command, 3, "wait-stream-eof")) return true;
    if (rm.CommandFilterArgsCount(command) > 3) kw_argument_replace(command, 3, KW_TEXT("held"));
    return false;
}

void kw_atomic_migration_void_last_message(rm_command *command) {
    if (is_valkey) {
        kw_argument_replace(command, 2, KW_TEXT("ACK"));
        return;
    }

    kw_argument_replace(command, 2, KW_TEXT("FAIL"));
    rm.CommandFilterArgInsert(command, 3, kw_string_new(KW_TEXT("late")));
}

/* ---- Jobs */

void kw_atomic_migration_cancel_job(void) {
    rm_reply *reply;
    if (is_valkey)
        reply = rm.Call(kw_context, "CLUSTER", "c", "CANCELSLOTMIGRATIONS");
    else
        reply = rm.Call(kw_context, "CLUSTER", "ccc", "MIGRATION", "CANCEL", "ALL");
    (void)kw_server_call_succeeded(reply, NULL);
}

void kw_atomic_migration_cancel_import(void) {
    if (rm.AvoidReplicaTraffic()) return;
    (void)kw_server_call_succeeded(rm.Call(kw_context, "CLIENT", "ccc", "KILL", "FLAGS", "i"), NULL);
}

bool kw_atomic_migration_prevent_takeover(bool on) {
    return kw_server_call_succeeded(
        rm.Call(kw_context, "DEBUG", "ccl", "SLOTMIGRATION", "PREVENT-FAILOVER", (long long)on), NULL);
}

bool kw_atomic_migration_complete_on_replicas(rm_context *context, const char *job, const char *source,
                                              int first_slot) {
    char text[192];
    if (is_valkey) {
        snprintf(text, sizeof(text), "%.40s", job);
        return KW_REPLICATE_KEYLESS(context, "CLUSTER", "Acccccc", "SYNCSLOTS", "FINISH", "STATE", "success", "NAME",
                                    text) == RM_OK;
    }
    snprintf(text, sizeof(text), "%.40s:%.40s:%.40s:import:completed:%d-%d", job, source, rm.GetMyClusterID(),
             first_slot, first_slot);
    return rm.Replicate(context, "CLUSTER", "Acccc", "SYNCSLOTS", "CONF", "ASM-TASK", text) == RM_OK;
}

/*
 * A Redis replica remembers its primary's last atomic migration, which can lose keys:
 *
 *   1. The shard exports a slot in an atomic migration.
 *   2. A later migration starts to move the slot's keys back, one by one.
 *   3. The replica is promoted. It deletes the keys in the old job's slots, because it does not own those yet.
 *
 * This makes the replicas remember a failed export instead, after which they delete nothing.
 */
void kw_atomic_migration_replace_last_job(rm_context *context) {
    bool has_redis_migration = rm.ClusterEnableTrim != NULL;
    if (!has_redis_migration) return;

    const char *id = rm.GetMyClusterID();
    if (!id || rm.AvoidReplicaTraffic()) return;

    char text[192];
    snprintf(text, sizeof(text), "%.40s:%.40s:%.40s:migrate:failed:0-0", id, id, id);
    rm.Replicate(context, "CLUSTER", "Acccc", "SYNCSLOTS", "CONF", "ASM-TASK", text);
}
