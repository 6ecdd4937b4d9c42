/* Reads the node table outside of scripts, and only when no command that could change it is still waiting to run. */
#include "module/server/stable_slots.h"

#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/node_table.h"

enum {
    REFRESH_US = 700 * 1000,
    MAX_AGE_US = 1000 * 1000,
    RETRY_US = 100 * 1000,
    QUIET_US = 1000 * 1000,
    MIN_LOOKUPS = 128, /* between two snapshots; one costs about as much as asking for that many slots */
};

static struct kw_slot_set stable, exporting, settled;
static bool is_settled;       /* `settled` is valid */
static bool is_valid;         /* `stable` is */
static bool may_have_pending; /* a command that changes slots has passed the filter, and may not have run */
/* A migration keeps sending SETSLOT, and a snapshot after each would scan all clients. */
static uint64_t quiet_until_us;
static uint64_t refreshed_us;
static uint64_t lookups; /* since then */

bool kw_stable_slots_contain(int slot) {
    lookups++;
    return is_valid && kw_slot_set_has(&stable, (unsigned)slot);
}

bool kw_stable_slots_is_exporting(int slot) {
    return kw_slot_set_has(&exporting, (unsigned)slot);
}

void kw_stable_slots_expire(void) {
    is_valid = is_valid && kw_server_clock_us() - refreshed_us < MAX_AGE_US;
}

void kw_stable_slots_forget(void) {
    is_valid = is_settled = false;
}

void kw_stable_slots_on_command(struct kw_text subcommand) {
    static const char *const harmless[] = {
        "bumpepoch", "countkeysinslot", "forget", "getkeysinslot", "getslotmigrations", "info",
        "keyslot",   "links",           "meet",   "myid",          "myshardid",         "nodes",
        "replicas",  "saveconfig",      "shards", "slaves",        "slot-stats",        "slots"};
    for (size_t i = 0; i < KW_ARRAY_LEN(harmless); i++)
        if (kw_text_is(subcommand, harmless[i])) return;
    is_valid = is_settled = false;
    may_have_pending = true;
    if (kw_text_is(subcommand, "setslot")) quiet_until_us = kw_server_clock_us() + QUIET_US;
}

void kw_stable_slots_on_job(const struct kw_slot_set *slots, bool is_exporting) {
    is_valid = is_settled = false;
    if (is_exporting)
        kw_slot_set_add_all(&exporting, slots);
    else
        kw_slot_set_subtract(&exporting, slots);
}

static bool take_snapshot(void) {
    struct kw_node_table table;
    if (!(rm.GetContextFlags(kw_context) & RM_IS_CLUSTER) || kw_context_is_replica()) return false;
    may_have_pending = may_have_pending && kw_server_client_list_may_delay_cluster_command(true);
    if (may_have_pending || !kw_node_table_read(&table, 0, NULL)) return false;
    stable = table.own;
    kw_slot_set_subtract(&stable, &table.migrating);
    kw_slot_set_subtract(&stable, &table.importing);
    kw_slot_set_subtract(&stable, &exporting);
    return true;
}

const struct kw_slot_set *kw_stable_slots_settled(void) {
    return is_settled ? &settled : NULL;
}

void kw_stable_slots_update_settled(void) {
    struct kw_node_table table;
    if (is_settled || !kw_slot_set_is_empty(&exporting) || kw_atomic_migration_is_importing() ||
        !kw_node_table_read(&table, 0, NULL))
        return;
    settled = table.own;
    is_settled = kw_slot_set_is_empty(&table.migrating) && kw_slot_set_is_empty(&table.importing) &&
                 !kw_server_client_list_may_delay_cluster_command(false); /* a busy node may never lack a MULTI */
}

static void on_wakeup(void *data KW_UNUSED) {
    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running = true;
    kw_stable_slots_update_settled();
    kw_server_call_is_running = was_calling;
}

void kw_stable_slots_update_settled_soon(void) {
    rm.EventLoopAddOneShot(on_wakeup, NULL);
}

static void refresh_after(uint64_t interval_us) {
    uint64_t now_us = kw_server_clock_us();
    if (now_us - refreshed_us < interval_us || now_us < quiet_until_us || kw_context_is_busy()) return;
    is_valid = take_snapshot();
    refreshed_us = now_us;
    lookups = 0;
}

void kw_stable_slots_require(void) {
    kw_stable_slots_expire();
    if (!is_valid) refresh_after(RETRY_US);
}

void kw_stable_slots_tick(void) {
    if (lookups >= MIN_LOOKUPS) refresh_after(REFRESH_US);
}
