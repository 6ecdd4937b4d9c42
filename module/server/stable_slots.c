/* Reads the node table between commands, and only when no command that could change it is still waiting to run. */
#include "module/server/stable_slots.h"

#include "module/server/atomic_migration.h"
#include "module/server/calls.h"
#include "module/server/clients.h"
#include "module/server/clock.h"
#include "module/server/node_table.h"

enum {
    REFRESH_US = 700 * 1000,
    MAX_AGE_US = 1000 * 1000,
    MIN_LOOKUPS = 128, /* between two snapshots; one costs about as much as asking for that many slots */
};

static kw_slot_set stable, exporting, settled;
static bool is_settled;       /* `settled` is valid */
static bool is_valid;         /* `stable` is */
static bool may_have_pending; /* a command that changes slots has passed the filter, and may not have run */
static uint64_t refreshed_us;
static uint64_t lookups; /* since then */

bool kw_slot_is_stable(int slot) {
    lookups++;
    return is_valid && kw_slots_contain(&stable, slot);
}

void kw_stable_slots_expire(void) {
    is_valid = is_valid && kw_server_clock_us() - refreshed_us < MAX_AGE_US;
}

void kw_stable_slots_forget(void) {
    is_valid = is_settled = false;
}

void kw_stable_slots_on_command(kw_text subcommand) {
    static const char *const harmless[] = {
        "bumpepoch", "countkeysinslot", "forget", "getkeysinslot", "getslotmigrations", "info",
        "keyslot",   "links",           "meet",   "myid",          "myshardid",         "nodes",
        "replicas",  "saveconfig",      "shards", "slaves",        "slot-stats",        "slots"};
    for (size_t i = 0; i < KW_ARRAY_LEN(harmless); i++)
        if (kw_text_is(subcommand, harmless[i])) return;
    is_valid = is_settled = false;
    may_have_pending = true;
}

void kw_stable_slots_on_job(const kw_slot_set *slots, bool is_exporting) {
    is_valid = is_settled = false;
    for (size_t i = 0; i < sizeof slots->bits; i++)
        exporting.bits[i] =
            (uint8_t)(is_exporting ? exporting.bits[i] | slots->bits[i] : exporting.bits[i] & ~slots->bits[i]);
}

static bool take_snapshot(void) {
    kw_node_table table;
    if (!(rm.GetContextFlags(kw_context) & RM_IS_CLUSTER) || kw_server_is_replica()) return false;
    may_have_pending = may_have_pending && kw_client_list_may_delay_cluster_command(true);
    if (may_have_pending || !kw_node_table_read(&table, 0, NULL)) return false;
    for (size_t i = 0; i < sizeof stable.bits; i++)
        stable.bits[i] =
            table.own.bits[i] & (uint8_t) ~(table.migrating.bits[i] | table.importing.bits[i] | exporting.bits[i]);
    return true;
}

const kw_slot_set *kw_settled_slots(void) {
    return is_settled ? &settled : NULL;
}

void kw_settled_slots_update(void) {
    kw_node_table table;
    if (is_settled || !kw_slots_are_empty(&exporting) || kw_atomic_is_importing() ||
        !kw_node_table_read(&table, 0, NULL))
        return;
    settled = table.own;
    is_settled = kw_slots_are_empty(&table.migrating) && kw_slots_are_empty(&table.importing) &&
                 !kw_client_list_may_delay_cluster_command(false); /* a busy node may never lack a MULTI */
}

static void on_wakeup(void *data KW_UNUSED) {
    bool was_calling = kw_is_calling;
    kw_is_calling = true;
    kw_settled_slots_update();
    kw_is_calling = was_calling;
}

void kw_settled_slots_update_soon(void) {
    rm.EventLoopAddOneShot(on_wakeup, NULL);
}

void kw_stable_slots_tick(void) {
    uint64_t now_us = kw_server_clock_us();
    if (lookups < MIN_LOOKUPS || now_us - refreshed_us < REFRESH_US || kw_server_is_busy()) return;
    is_valid = take_snapshot();
    refreshed_us = now_us;
    lookups = 0;
}
