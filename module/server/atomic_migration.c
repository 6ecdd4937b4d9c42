/* Tracks which slots an atomic migration exports or imports, and tells the proxies about imports. */
#include "module/server/atomic_migration.h"

#include <stdio.h>

#include "cluster/slot_set.h"
#include "module/server/event_markers.h"
#include "module/server/key_index.h"
#include "module/server/stable_slots.h"

static kw_atomic_migration_import_fn *report_import;
static struct kw_slot_set importing; /* Valkey only */
static long long event_count;

/* The phases of a job's events. Both servers have six, in different orders. */
enum { PHASES = 6, REDIS_EXPORT_STARTED = 3, VALKEY_EXPORT_STARTED = 1 };

/*
 * Shows the proxies which keyspace notifications come from an import. Only the server knows the exact point at which it
 * takes over the slots.
 */
static void publish_import(rm_context *context, bool completed, int first_slot, int last_slot) {
    char text[48];
    int length = snprintf(text, sizeof(text), "%s %d-%d", completed ? "imported" : "import", first_slot, last_slot);
    kw_event_markers_publish(context, (struct kw_text){text, (size_t)length});
    if (!completed) report_import(first_slot, last_slot);
    if (completed) kw_key_index_distrust(); /* a scan during the import has skipped its slots */
}

static void on_redis_migration(rm_context *context, rm_event event KW_UNUSED, uint64_t phase, void *data) {
    const rm_redis_migration_info *info = data;
    if (phase >= PHASES || info->slots->count == 0) return;
    event_count++;

    struct kw_slot_set slots = {0};
    for (int32_t i = 0; i < info->slots->count; i++)
        kw_slot_set_add_range(&slots, info->slots->ranges[i].first, info->slots->ranges[i].last);
    kw_stable_slots_on_job(&slots, phase == REDIS_EXPORT_STARTED);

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
    const rm_migration_info *info = data;
    if (phase >= PHASES || info->range_count == 0) return;
    event_count++;

    struct kw_slot_set slots = {0};
    for (uint32_t i = 0; i < info->range_count; i++)
        kw_slot_set_add_range(&slots, info->ranges[i].first, info->ranges[i].last);

    kw_stable_slots_on_job(&slots, phase == VALKEY_EXPORT_STARTED);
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

int kw_atomic_migration_init(rm_context *context, kw_atomic_migration_import_fn *on_import) {
    report_import = on_import;
    if (subscribe_on_valkey(context)) return RM_OPTION_VALKEY_MIGRATION;

    bool has_redis_migration = rm.ClusterCanAccessKeysInSlot != NULL;
    if (has_redis_migration)
        rm.SubscribeToServerEvent(context, (rm_event){RM_EVENT_REDIS_MIGRATION, 1}, on_redis_migration);
    return 0;
}

bool kw_atomic_migration_slot_is_served(int slot) {
    if (rm.ClusterCanAccessKeysInSlot) return rm.ClusterCanAccessKeysInSlot(slot);
    return !kw_slot_set_has(&importing, (unsigned)slot);
}

long long kw_atomic_migration_count_events(void) {
    return event_count;
}

bool kw_atomic_migration_is_importing(void) {
    return !kw_slot_set_is_empty(&importing);
}

void kw_atomic_migration_on_role_change(void) {
    importing = (struct kw_slot_set){0};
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
