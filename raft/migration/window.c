/*
 * MEASURE: selects the slots of the next window. Slots are measured in chunks, because measuring blocks the node. A
 * larger window needs fewer records, but clients are redirected for migrated keys until it completes.
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/events.h"
#include "raft/migration/internal.h"

enum {
    SLOTS_MAX = 256,
    SLOTS_VALKEY = 64, /* Valkey waits for its replicas on each SETSLOT */
    KEYS_MAX = 5000,
    SLOTS_ATOMIC = 1024, /* each window costs a fork and a bulk deletion on the source */
    KEYS_ATOMIC = 20000,
    DATABASE_KEYS_MAX = 50000,
    AUTOMATIC_KEYS_MAX = 10000, /* beyond this, migrating costs more than co-location saves */
    CHUNK_SLOTS = 128,
    CHUNK_KEYS = 400,
    KEYS_SIZED_PER_MS = 500, /* a slot's keys cannot be paged, so all are sized in one call */
};

/* Returns true if the window is full or has all remaining slots. */
static bool is_window_complete(const struct kw_migration *mig) {
    unsigned max_slots = mig->atomic ? SLOTS_ATOMIC : kw_migration_is_valkey(mig, &mig->to) ? SLOTS_VALKEY : SLOTS_MAX;
    return kw_slot_set_count(&mig->next_window) >= max_slots ||
           mig->window_keys >= (mig->atomic ? KEYS_ATOMIC : KEYS_MAX) ||
           kw_slot_set_next(&mig->op.transfers[0].slots, mig->measure_cursor) == KW_SLOT_COUNT;
}

/*
 * Adds a slot to the window, or skips it if a key would block the nodes for too long. Also skips large numbered
 * databases, whose scripts must wait during a migration. `row` is from KW_SCRIPT_MEASURE.
 */
static void classify_slot(struct kw_migration *mig, unsigned slot, redisReply *const *row) {
    long long keys = row[1]->integer, bytes = row[2]->integer;
    unsigned database = kw_namespace_database_of(row[4]->str, row[4]->len);
    bool large_database = database && keys > DATABASE_KEYS_MAX;
    if (kw_slot_set_has(&mig->automatic, slot) && (database || keys > AUTOMATIC_KEYS_MAX)) {
        kw_slot_set_add(&mig->skipped, slot);
        snprintf(mig->why, sizeof(mig->why), "slot %u holds too much data to be migrated automatically", slot);
        return;
    }
    if (mig->op.large || mig->atomic || (bytes <= kw_migration_max_bytes(mig) && !large_database)) {
        kw_slot_set_add(&mig->next_window, slot);
        return;
    }
    kw_slot_set_add(&mig->skipped, slot);
    if (large_database)
        snprintf(mig->why, sizeof(mig->why),
                 "slot %u was skipped because it holds database %u with %lld keys, and migrating it would delay "
                 "scripts for seconds",
                 slot, database, keys);
    else
        snprintf(mig->why, sizeof(mig->why),
                 "slot %u was skipped because its key '%.100s' (%lld KB) would block a node for too long", slot,
                 row[3]->str, bytes / 1024);
}

static void on_measured(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = kw_migration_check_reply(mig, reply) && reply->type == REDIS_REPLY_ARRAY;
    for (size_t i = 0; ok && i + 4 < reply->elements; i += 5) {
        redisReply *const *row = reply->element + i;
        mig->measure_cursor = (unsigned)row[0]->integer % KW_SLOT_COUNT + 1;
        mig->window_keys += (unsigned)row[1]->integer;
        classify_slot(mig, mig->measure_cursor - 1, row);
    }
    if (ok) kw_migration_record_work(mig, 0);
    mig->progress.measured = ok && mig->op.transfer_count > 0 && is_window_complete(mig);
    kw_migration_reply_done(mig, ok);
}

/* A node that has just joined rejects commands for a few seconds, including migrated keys. */
static void on_state(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = kw_migration_check_reply(mig, reply) && reply->type == REDIS_REPLY_STRING;
    mig->progress.ready = ok && strstr(reply->str, "cluster_state:ok");
    kw_migration_reply_done(mig, ok);
}

static void on_subscribers(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    mig->atomic_state.subscribed = reply && reply->elements == 2 && reply->element[1]->integer > 0;
    kw_migration_reply_done(mig, reply != NULL);
}

static void on_event_classes(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    if (mig->atomic_state.subscribed && reply && reply->elements == 2 && reply->element[1]->len > 0)
        mig->atomic = false;
    kw_migration_reply_done(mig, reply != NULL);
}

/*
 * The target of an atomic migration emits notifications for the imported writes, and nothing in its stream shows where
 * they end and the clients' writes begin. So keys are migrated individually while clients receive notifications.
 */
static void check_subscribers(struct kw_migration *mig) {
    kw_migration_command(mig, &mig->to, on_subscribers, "PUBSUB NUMSUB %s", KW_EVENTS_CHANNEL);
    kw_migration_command(mig, &mig->to, on_event_classes, "CONFIG GET notify-keyspace-events");
}

static void begin(struct kw_migration *mig) {
    mig->next_window = mig->skipped = (struct kw_slot_set){0};
    mig->measure_cursor = mig->window_keys = 0;
    mig->atomic = kw_migration_can_be_atomic(mig);
    if (mig->atomic) check_subscribers(mig);
    kw_migration_command(mig, &mig->to, on_state, "CLUSTER INFO");
}

/* Measures the next chunk of slots. Skips those that another tool has migrated since planning. */
static void add_slots(struct kw_migration *mig) {
    struct kw_migration_call call = {0};
    const struct kw_map *map = kw_migration_map(mig);
    const struct kw_slot_set *slots = &mig->op.transfers[0].slots;
    int from = kw_map_find(map, mig->from.id);
    unsigned requested = 0;
    kw_migration_start_script(mig, &mig->from, &call, KW_SCRIPT_MEASURE);
    kw_migration_call_number(&call, CHUNK_KEYS);
    kw_migration_call_number(&call, mig->atomic ? 1 : mig->options.limits->max_block_ms * KEYS_SIZED_PER_MS);
    for (unsigned slot = mig->measure_cursor;
         requested < CHUNK_SLOTS && (slot = kw_slot_set_next(slots, slot)) < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] == from) {
            kw_migration_call_number(&call, slot);
            requested++;
        } else {
            kw_slot_set_add(&mig->skipped, slot);
            snprintf(mig->why, sizeof(mig->why), "slot %u now belongs to a different shard", slot);
        }
    }
    if (requested) {
        kw_migration_send_call(mig, &mig->from, &call, on_measured);
    } else {
        kw_migration_call_deinit(&call);
        mig->measure_cursor = KW_SLOT_COUNT;
        mig->progress.measured = true;
    }
}

void kw_migration_measure(struct kw_migration *mig) {
    if (mig->progress.ready) {
        add_slots(mig);
    } else {
        begin(mig);
    }
}
